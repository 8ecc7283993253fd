//! Lists the changes that a datacenter loses when it adopts the tables of a primary that lacks them.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::{
    federation::{Cursor, ReplicationUpdate, Table},
    id::Revision,
    issuance::{service_names::ServiceNamesKey, trust::FederatedBundle},
    outcome::{Outcome, Rejection, WatchKey},
    recovery::{
        history::{LogBranch, LogPosition},
        lost_changes::{Inheritance, LostChange, LostEffect, LostKind, REWRITTEN_MAX},
        takeover::{LostServers, ReplicaPosition},
    },
    spiffe::Name,
    state::{ApplyContext, RecordChange, State, StateRecord, check, replay::PRIMARY_HISTORY},
};

/// The tables that a resynchronization overwrites. Revocations are merged instead.
pub(super) const OVERWRITTEN_TABLES: [Table; 5] =
    [Table::Ca, Table::Datacenters, Table::Policies, Table::Tokens, Table::Intentions];
/// The position of a table with changes that no other datacenter can have.
const UNREPLICATED: Revision = Revision(u64::MAX);

impl State {
    /// Describes the state from which this primary has continued, for a secondary that is about to hand back.
    pub fn inheritance(&self) -> Inheritance {
        let Some(own) = self.cluster.identity().map(|own| own.id) else { return Inheritance::default() };

        // Without a declared rollback, a secondary is beyond this position only after an undeclared one.
        let mut own_position =
            self.restored_position().unwrap_or_else(|| LogPosition::new(own, |_| Revision(self.index)));
        let epoch = self.recovery.branch_of(own).epoch;
        own_position.branch.epoch = epoch;

        let mut positions = vec![own_position];
        positions.extend(self.recovery.history().inherited_positions().cloned());

        let takeover_log = self.recovery.takeover().map(|takeover| match takeover.lost {
            LostServers::Own(_) => own,
            LostServers::Primary(_, cluster) => cluster,
        });

        // Every takeover and rollback empties the change histories.
        let histories = self.revisions.histories();
        let changes = [&histories.policies, &histories.tokens, &histories.intentions].map(|history| history.entries());
        let changes = BTreeSet::from_iter(changes.into_iter().flatten());
        let rewritten = changes.into_iter().rev().take(REWRITTEN_MAX).map(|(_, key)| key).collect();

        let branch = LogBranch { epoch, rolled_back_at: self.recovery.rollback().map(|rollback| rollback.at) };
        Inheritance { positions, rewritten, takeover_log, branch }
    }

    /// Returns how much of this primary's own log has survived its latest rollback or recovery.
    pub(in crate::state) fn restored_position(&self) -> Option<LogPosition> {
        let own = self.cluster.identity()?.id;
        let rollback = self.recovery.rollback()?;

        // A datacenter that was rolled back to a secondary may have lost all that it wrote as a primary.
        let mut position = rollback.position.clone().unwrap_or_else(|| LogPosition::new(own, |_| Revision(0)));
        position.branch.epoch = self.recovery.branch_of(own).epoch;
        Some(position)
    }

    /// Returns the position of this datacenter's copies of the global tables, as `successor` must interpret it.
    pub(super) fn position_of_tables(&self, successor: &Name) -> Option<LogPosition> {
        let Some(primary) = self.cluster.primary() else {
            let own = self.cluster.identity()?.id;
            let position = LogPosition::new(own, |table| self.last_own_change(table, successor));

            // `last_own_change` describes the restored tables, which are on the branch from before the rollback.
            let restored = self.recovery.rollback().and_then(|rollback| rollback.position.as_ref());
            let rolled_back_at = restored.and_then(|restored| restored.branch.rolled_back_at);
            let branch = LogBranch { rolled_back_at, ..self.recovery.branch_of(own) };
            return Some(LogPosition { branch, ..position });
        };
        if let Some(copy) = self.recovery.former_copy() {
            return Some(copy.clone());
        }

        let primary = self.federation.datacenter(primary)?.cluster;
        let position = LogPosition::new(primary, |table| self.federation.replication_progress(table).cursor.revision);
        Some(LogPosition { branch: self.recovery.branch_of(primary), ..position })
    }

    /// Returns the revision of a primary's last change to a table.
    fn last_own_change(&self, table: Table, successor: &Name) -> Revision {
        let revision = match table {
            // The table's own revision also advances with the fencing.
            Table::Ca => self.modified(&WatchKey::CaConfig),
            _ => self.revisions.table_revision(table),
        };
        let Some(rollback) = self.recovery.rollback() else { return revision };

        // A rollback marks every table as changed, and a primary changes its list of datacenters without an operator.
        if revision <= rollback.revision || table == Table::Datacenters {
            return rollback.position.as_ref().map_or(revision, |position| position.revision(table).min(revision));
        }

        // A successor that has missed the rollback has none of the later changes, whatever revisions they reuse.
        let has_replicated =
            self.federation.datacenter(successor).is_some() && !self.recovery.awaits_handback(successor);
        if has_replicated { revision } else { UNREPLICATED }
    }

    /// Notes the tables in which this secondary may be ahead of its primary, and restarts their replication. The
    /// cursors may point into a part of the log that the primary has written again.
    pub(super) fn prepare_resync(
        &mut self,
        change: &mut ApplyContext,
        primary: &Uuid,
        inheritance: &Inheritance,
    ) -> Result<Outcome, Rejection> {
        self.federation.check_primary_cluster(&self.cluster, primary)?;
        check::at_most("rewritten records", inheritance.rewritten.len(), REWRITTEN_MAX)?;
        let copy = self.cluster.primary().and_then(|name| self.position_of_tables(name)).unwrap_or_default();

        let inherited = self.find_comparable(&copy, &inheritance.positions);
        self.expect_losses_beyond(&copy, inherited, &inheritance.rewritten);
        self.mark_compared_copy_unverified(*primary, inheritance.branch);

        // The primary deletes the tokens and roots that a newer copy lacks. A revision of another log or another branch
        // could rank an older copy as newer.
        let is_other_branch =
            inherited.is_none() && inheritance.positions.iter().any(|position| position.cluster == copy.cluster);
        let is_inherited_log = inheritance.takeover_log == Some(copy.cluster) && !is_other_branch;
        let can_rank = if copy.cluster == *primary { inheritance.can_rank_own_copy(&copy) } else { is_inherited_log };

        let position =
            if can_rank { self.recovery.replica_position(&self.federation) } else { ReplicaPosition::default() };

        self.recovery.keep_positions(position, copy);
        self.recovery.end_replication_hold();
        self.recovery.drop_unfenced_switchover();
        self.federation.restart_replication();
        change.touch(WatchKey::Replication);
        Ok(Outcome::Done)
    }

    /// Notes the tables in which this secondary may be ahead of the primary that it has just followed. That primary
    /// requests no handback if it does not know that the secondary has replicated from another one.
    pub(super) fn expect_losses_after_following(&mut self, primary: Uuid) {
        let Some(copy) = self.recovery.former_copy().cloned() else { return };
        if copy.cluster == primary {
            return;
        }

        let positions = Vec::from_iter(self.recovery.history().inherited_positions().cloned());
        let inherited = self.find_comparable(&copy, &positions);
        self.expect_losses_beyond(&copy, inherited, &BTreeSet::new());
    }

    /// Returns the first of the primary's `positions` whose revisions are comparable with those of `copy`.
    pub(super) fn find_comparable<'a>(
        &self,
        copy: &LogPosition,
        positions: &'a [LogPosition],
    ) -> Option<&'a LogPosition> {
        let mut in_same_log = positions.iter().filter(|position| position.cluster == copy.cluster);

        // A copy from before the history has no known branch.
        if copy.branch.epoch.is_none() {
            return in_same_log.next();
        }

        // The position of a former primary's own tables is valid both before and after its latest rollback.
        let mut later_branch = copy.branch;
        if self.cluster.identity().is_some_and(|own| own.id == copy.cluster) {
            later_branch.rolled_back_at = self.recovery.rollback().map(|rollback| rollback.at);
        }
        in_same_log.find(|position| position.branch == copy.branch || position.branch == later_branch)
    }

    /// Notes the tables in which `copy` is ahead of the position that the primary has `inherited`.
    fn expect_losses_beyond(
        &mut self,
        copy: &LogPosition,
        inherited: Option<&LogPosition>,
        rewritten: &BTreeSet<Uuid>,
    ) {
        for table in OVERWRITTEN_TABLES {
            if is_beyond(copy, inherited, table) {
                self.recovery.expect_losses(table, rewritten);
            }
        }
    }

    /// Returns a copy of this state if `update` may overwrite changes that only this secondary has.
    pub(super) fn state_before_losses(&mut self, update: &ReplicationUpdate) -> Option<Self> {
        let table = update.table;
        let is_expected = self.recovery.lossy_resync_of(table).is_some();

        if !is_expected && self.cluster.supports(PRIMARY_HISTORY) && reveals_rollback(update) {
            self.recovery.expect_losses(table, &BTreeSet::new());
        }

        let may_lose_changes = self.recovery.lossy_resync_of(table).is_some() || self.recovery.is_unverified(table);
        may_lose_changes.then(|| self.clone())
    }

    pub(super) fn record_losses(&mut self, before: &Self, update: &ReplicationUpdate) {
        for difference in before.differences(self) {
            let Some((lost, key)) = before.describe_loss(&difference) else { continue };

            let Some(resync) = before.recovery.lossy_resync_of(update.table) else {
                self.recovery.add_possible_loss(update.table, lost);
                continue;
            };
            if key.is_none_or(|key| !resync.rewritten.contains(&key)) {
                self.recovery.add_lost_change(lost);
            }
        }

        if update.is_all {
            self.recovery.finish_resync(update.table);
        }
    }

    /// Returns the loss of an operator's change with its record's key, or `None` for a routine difference.
    fn describe_loss(&self, difference: &RecordChange) -> Option<(LostChange, Option<Uuid>)> {
        let (record, effect) = match difference {
            (Some(old), Some(_)) => (old, LostEffect::Overwritten),
            (Some(old), None) => (old, LostEffect::Deleted),
            (None, new) => (new.as_ref()?, LostEffect::Recreated),
        };
        let existed = effect != LostEffect::Recreated;
        let names =
            |service: &Name| (LostKind::ServiceNames, service.to_string(), Some(ServiceNamesKey::new(service).0));

        let (kind, name, key) = match record {
            StateRecord::Policy(policy) => (LostKind::Policy, policy.name.clone(), Some(policy.id.0)),
            StateRecord::Role(role) => (LostKind::Role, role.name.clone(), Some(role.id.0)),
            StateRecord::Intention(intention) => {
                let name = format!("{} -> {}", intention.source, intention.destination);
                (LostKind::Intention, name, Some(intention.key().0))
            }
            // A workload whose login token is lost logs in again.
            StateRecord::Token(token) if !token.is_local && token.auth_method.is_none() => {
                (LostKind::Token, token.accessor.to_string(), Some(token.accessor.0))
            }
            StateRecord::ServiceNames(record) => names(&record.service),
            StateRecord::AssignedNames(record) => names(&record.service),
            // The primary refreshes an outdated bundle automatically.
            StateRecord::FederatedBundle(bundle) if effect != LostEffect::Overwritten => {
                let key = FederatedBundle::key_of(&bundle.trust_domain);
                (LostKind::FederatedBundle, bundle.trust_domain.to_string(), Some(key))
            }
            StateRecord::Head(_) | StateRecord::RotationPeriod(_) | StateRecord::LeafLifetimes(_) if existed => {
                let lost =
                    LostChange { kind: LostKind::CaConfig, name: String::new(), effect: LostEffect::Overwritten };
                return Some((lost, None));
            }
            StateRecord::PrimaryHalted(true) => (LostKind::Halt, String::new(), None),
            // The promotion of the primary itself is a later decision.
            StateRecord::ForbiddenPromotion(name) if existed && self.cluster.primary() != Some(name) => {
                (LostKind::ForbiddenPromotion, name.to_string(), None)
            }
            StateRecord::Datacenter(member) if !existed && self.was_removed(member.cluster) => {
                (LostKind::Datacenter, member.name.to_string(), None)
            }
            _ => return None,
        };

        Some((LostChange { kind, name, effect }, key))
    }

    fn was_removed(&self, cluster: Uuid) -> bool {
        self.revocation.shared_removals().iter().any(|removed| removed.cluster == Some(cluster))
    }
}

/// Returns whether a table of `copy` may have changes after the position that the primary has `inherited`.
pub(super) fn is_beyond(copy: &LogPosition, inherited: Option<&LogPosition>, table: Table) -> bool {
    let revision = copy.revision(table);
    revision == UNREPLICATED || inherited.is_none_or(|position| revision > position.revision(table))
}

/// Returns whether an update shows that the primary has returned to an older state without declaring it.
fn reveals_rollback(ReplicationUpdate { table, from, to, .. }: &ReplicationUpdate) -> bool {
    match table {
        Table::Ca | Table::Datacenters => to.revision < from.revision,
        // The cursor is reset if it is ahead of the primary's log, or if the digests differ.
        Table::Policies | Table::Tokens | Table::Intentions => *to == Cursor::default() && from != to,
        Table::Revocations | Table::RevokedIssuers => false,
    }
}
