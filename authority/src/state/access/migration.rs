//! Tracks the objects that were imported from Consul, and how long Consul's certificates may be in use.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::{
        acl::annotations::AclObjectId,
        import::{IMPORTED_MAX, ImportKey, ImportStatus, Migration},
    },
    outcome::{Rejection, WatchKey},
    roots::{
        root::{ROOTS_MAX, Root},
        rotation::CLOCK_SKEW,
    },
    state::{ApplyContext, RootDependency, RootsState, check, roots::banned_keys::root_key_id},
    time::Timestamp,
};

impl AccessState {
    pub const fn migration(&self) -> Option<&Arc<Migration>> {
        self.migration.as_ref()
    }

    pub fn import_status(&self, key: &ImportKey) -> Option<ImportStatus> {
        self.imported.get(key).copied()
    }

    pub fn imported_keys(&self) -> impl Iterator<Item = &ImportKey> {
        self.imported.keys()
    }

    pub(crate) fn count_imported(&self) -> usize {
        self.imported.len()
    }

    /// Returns a dependency if Consul may still have unexpired certificates under a root.
    pub(crate) fn consul_dependency(&self, root: &Root, now: Timestamp) -> Option<RootDependency> {
        let migration =
            self.migration.as_ref().filter(|migration| migration.roots.contains(&root_key_id(&root.material)))?;
        let until = migration.finished_at.map(|stopped| stopped.plus(migration.leaf_ttl).plus(CLOCK_SKEW));
        until.is_none_or(|until| until >= now).then_some(RootDependency::Consul { until })
    }

    /// Prevents later imports from creating a deleted object again.
    pub(super) fn revoke_import(&mut self, id: AclObjectId) {
        if let Some(status) = self.imported.get_mut(&ImportKey::Acl(id)) {
            *status = ImportStatus::Revoked;
        }
    }

    /// Starts an import. It keeps the roots and limits of earlier imports, whose certificates may still be in use.
    pub(in crate::state) fn begin_migration(
        &mut self,
        roots: &RootsState,
        migration: &Migration,
    ) -> Result<(), Rejection> {
        check::at_most("imported roots", migration.roots.len(), ROOTS_MAX)?;

        let mut next = Migration { finished_at: None, ..migration.clone() };
        if let Some(former) = &self.migration {
            next.roots.extend(former.roots.iter().filter(|key| roots.root_with_key(key).is_some()));
            next.leaf_ttl = next.leaf_ttl.max(former.leaf_ttl);
            next.consul_index = next.consul_index.max(former.consul_index);
        }

        self.migration = Some(Arc::new(next));
        Ok(())
    }

    pub(in crate::state) fn finish_migration(&mut self, change: &mut ApplyContext) -> Result<(), Rejection> {
        let migration = self.migration.as_mut().ok_or_else(|| check::not_found("an import from Consul"))?;

        Arc::make_mut(migration).finished_at.get_or_insert(change.now);
        change.touch(WatchKey::Rotation);
        Ok(())
    }

    /// Records that an object came from Consul. The caller must discard the state if this fails.
    pub(in crate::state) fn track_import(&mut self, key: ImportKey) -> Result<(), Rejection> {
        self.imported.insert(key, ImportStatus::Tracked);
        check::at_most("imported objects", self.imported.len(), IMPORTED_MAX)
    }

    pub(in crate::state) fn untrack_import(&mut self, key: &ImportKey) -> Option<ImportStatus> {
        self.imported.remove(key)
    }
}
