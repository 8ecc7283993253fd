//! Applies the commands that stage and commit a restore from a backup. A restore takes effect completely or not at all.

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use super::{ApplyContext, State, check};
use crate::{
    acl::{Policy, Role, RoleId},
    id::{KeyId, Revision},
    levels::BACKUPS,
    outcome::{Outcome, Rejection, WatchKey},
    restore::{
        FORMER_SERVER_ROOTS_MAX, RESTORE_CHUNKS_MAX, RestoreChange, RestoreChunk, STAGED_RESTORE_TTL, StagedChunk,
    },
    x509::leaf_name::leaf_names,
};

impl State {
    /// Returns the revision of the last change to any table that a restore writes in this datacenter.
    pub fn restorable_revision(&self) -> Revision {
        self.restorable_tables().iter().map(|table| self.modified(table)).max().unwrap_or_default()
    }

    /// Returns the tables that a restore writes. Auth methods and binding rules share the watch key of policies.
    const fn restorable_tables(&self) -> &'static [WatchKey] {
        if self.primary().is_some() {
            &[WatchKey::Policies]
        } else {
            &[WatchKey::Policies, WatchKey::Intentions, WatchKey::ServiceNames]
        }
    }

    /// Returns whether this is the key of a current or former root of this datacenter's server CA, which signs backups.
    pub fn is_backup_signer(&self, key: &KeyId) -> bool {
        self.server.find(key).is_some() || self.former_server_roots.contains(key)
    }

    /// Records the key of a pruned server CA root, so that the backups that it signed can still be restored.
    pub(super) fn remember_server_root(&mut self, key: KeyId) {
        if self.supports(BACKUPS) && self.former_server_roots.len() < FORMER_SERVER_ROOTS_MAX {
            self.former_server_roots.insert(key);
        }
    }

    /// Stages a chunk. The first chunk of a restore discards any other staged restore.
    pub(super) fn stage_restore(
        &mut self,
        change: &ApplyContext,
        chunk: &Arc<RestoreChunk>,
    ) -> Result<Outcome, Rejection> {
        let staged = self.staged_chunks_of(chunk.restore);
        if chunk.number < staged {
            return Ok(Outcome::Done);
        }
        if chunk.number > staged {
            return Err(interrupted());
        }
        if staged == 0 {
            self.staged_restore.clear();
        }
        check::has_capacity("chunks in a restore", self.staged_restore.len(), RESTORE_CHUNKS_MAX)?;
        self.staged_restore.insert(chunk.number, StagedChunk { chunk: chunk.clone(), staged_at: change.now });
        Ok(Outcome::Done)
    }

    fn staged_chunks_of(&self, restore: Uuid) -> u64 {
        let last = self.staged_restore.get_max().filter(|(_, staged)| staged.chunk.restore == restore);
        last.map_or(0, |(number, _)| number.saturating_add(1))
    }

    pub(super) fn expire_staged_restore(&mut self, change: &ApplyContext) {
        if self.staged_restore.get_max().is_some_and(|(_, last)| last.staged_at.plus(STAGED_RESTORE_TTL) < change.now) {
            self.staged_restore.clear();
        }
    }

    pub(super) fn commit_restore(
        &mut self,
        change: &mut ApplyContext,
        restore: Uuid,
        chunks: u64,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        self.check_fully_staged(restore, chunks)?;
        let is_written = self.restorable_tables().iter().any(|table| change.has_touched(table));
        let found = if is_written { change.revision() } else { self.restorable_revision() };
        check::unchanged("the data to restore", expected, found)?;
        // The changes are applied to copies, so that a rejected change discards the earlier ones.
        let (mut restored, mut restoring) = (self.clone(), change.clone());
        let staged = restored.take_staged_restore();
        let changes = || staged.values().flat_map(|staged| &staged.chunk.changes);
        changes().for_each(|next| restored.release_name(next));
        changes().try_for_each(|next| restored.apply_restore_change(&mut restoring, next))?;
        (*self, *change) = (restored, restoring);
        Ok(Outcome::Done)
    }

    /// Gives a policy or role that the restore renames a temporary name, because two records may exchange their names.
    /// No valid name contains `~`.
    fn release_name(&mut self, next: &RestoreChange) {
        match next {
            RestoreChange::PutPolicy(policy) => {
                if let Some(stored) = self.acl.policy(policy.id).filter(|stored| stored.name != policy.name) {
                    let name = format!("{}~", stored.name);
                    self.acl.put_policy(Arc::new(Policy { name, ..Policy::clone(stored) }));
                }
            }
            RestoreChange::PutRole(role) => {
                if let Some(stored) = self.acl.role(role.id).filter(|stored| stored.name != role.name) {
                    let name = format!("{}~", stored.name);
                    self.acl.put_role(Arc::new(Role { name, ..Role::clone(stored) }));
                }
            }
            _ => {}
        }
    }

    pub(super) fn apply_restore_change(
        &mut self,
        change: &mut ApplyContext,
        next: &RestoreChange,
    ) -> Result<(), Rejection> {
        match next {
            RestoreChange::PutPolicy(policy) => {
                let expected = self.acl().policy(policy.id).map(|stored| stored.modified).unwrap_or_default();
                self.put_policy(change, expected, policy).map(drop)
            }
            RestoreChange::DeletePolicy(id) => self.delete_policy(change, *id).map(drop),
            RestoreChange::PutRole(role) => {
                self.check_keeps_namespaces(role.id, Some(role))?;
                let expected = self.acl().role(role.id).map(|stored| stored.modified).unwrap_or_default();
                self.put_role(change, expected, role).map(drop)
            }
            RestoreChange::DeleteRole(id) => {
                self.check_keeps_namespaces(*id, None)?;
                self.delete_role(change, *id).map(drop)
            }
            RestoreChange::PutIntention(intention) => self.restore_intention(change, intention),
            RestoreChange::DeleteIntention(key) => {
                self.require_primary("an intention")?;
                self.remove_intention_and_replicate(change, *key);
                Ok(())
            }
            RestoreChange::SourceOrder(destination, sources) => {
                self.require_primary("an intention")?;
                self.restore_source_order(destination, sources);
                Ok(())
            }
            RestoreChange::PutAuthMethod(method) => {
                let expected = self.logins().method(&method.name).map(|stored| stored.modified).unwrap_or_default();
                self.put_auth_method(change, expected, method).map(drop)
            }
            RestoreChange::DeleteAuthMethod(name) => self.delete_auth_method(change, name).map(drop),
            RestoreChange::PutBindingRule(rule) => {
                let expected = self.logins().rule(&rule.id).map(|stored| stored.modified).unwrap_or_default();
                self.put_binding_rule(change, expected, rule).map(drop)
            }
            RestoreChange::DeleteBindingRule(id) => {
                self.delete_binding_rule(change, id);
                Ok(())
            }
            RestoreChange::PutServiceNames(service, names) => {
                self.restore_service_names(change, service, &leaf_names(names))
            }
            RestoreChange::AssignNames(service, names) => self.restore_service_names(change, service, names),
        }
    }

    /// Rejects a write of a role that would create, delete or revive a namespace. `role` is `None` for a deletion.
    fn check_keeps_namespaces(&self, id: RoleId, role: Option<&Role>) -> Result<(), Rejection> {
        let versions = [self.acl.role(id).map(|stored| &**stored), role];
        let is_namespace = versions.iter().flatten().any(|role| role.of_namespace.is_some());
        if is_namespace && !versions.iter().all(|role| role.is_some_and(Role::is_live_namespace)) {
            return Err(check::invalid("the restore", "a restore cannot create or delete a namespace"));
        }
        Ok(())
    }

    fn check_fully_staged(&self, restore: Uuid, chunks: u64) -> Result<(), Rejection> {
        if chunks > 0 && self.staged_chunks_of(restore) == chunks { Ok(()) } else { Err(interrupted()) }
    }

    fn take_staged_restore(&mut self) -> OrdMap<u64, StagedChunk> {
        std::mem::take(&mut self.staged_restore)
    }
}

fn interrupted() -> Rejection {
    let reason = "its staged changes expired or were replaced by another restore; nothing was changed, so run it again";
    check::invalid("the restore", reason)
}
