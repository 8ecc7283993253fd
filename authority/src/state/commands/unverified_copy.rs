//! Detects that the primary lacks a secondary's copy of the tables, when neither a handback nor a cursor reveals it.
//!
//! The evidence is the primary's history, which arrives with the list of datacenters. The other tables do not wait for
//! it, because that would delay halts and token deletions. Their changes are kept until it arrives.

use uuid::Uuid;

use super::lost_changes::{OVERWRITTEN_TABLES, is_beyond};
use crate::{
    federation::{Change, ReplicationUpdate, Table},
    recovery::history::{LogBranch, LogPosition, Succession},
    state::State,
};

impl State {
    /// Marks the tables of a secondary that has returned to an older state. The primary may have left their branch
    /// since, and it requests only one handback for that.
    pub(super) fn mark_restored_copy_unverified(&mut self) {
        // An interrupted reattachment has already compared the copy, or has marked it.
        if self.recovery.former_copy().is_none() {
            self.mark_copy_unverified();
        }
    }

    /// Marks the tables of a secondary that has switched to the cluster `primary` without a token. It has no cursors
    /// yet, which would otherwise reveal an undeclared rollback of that primary.
    pub(super) fn mark_former_copy_unverified(&mut self, primary: Uuid) {
        if self.recovery.former_copy().is_some_and(|copy| copy.cluster != primary) {
            self.mark_copy_unverified();
        }
    }

    /// Marks the tables of a secondary that has compared them with `branch` of the cluster `primary` for a handback.
    /// That resets the cursors, and the primary may leave the branch before replication starts.
    pub(super) fn mark_compared_copy_unverified(&mut self, primary: Uuid, branch: LogBranch) {
        // The handback's comparison is more exact than the one that an earlier mark awaits.
        self.recovery.take_unverified_copy();

        if branch.epoch.is_some() {
            let position = LogPosition { cluster: primary, branch, ..LogPosition::default() };
            self.recovery.keep_unverified_copy(position, OVERWRITTEN_TABLES.into());
        }
    }

    fn mark_copy_unverified(&mut self) {
        // Without a history, the branches are unknown.
        if self.recovery.history().is_empty() {
            return;
        }

        let Some(primary) = self.cluster.primary() else { return };
        let Some(position) = self.position_of_tables(primary) else { return };
        self.recovery.keep_unverified_copy(position, OVERWRITTEN_TABLES.into());
    }

    /// Compares an unverified copy with the primary's history, if `update` has the list of datacenters.
    pub(super) fn verify_copy(&mut self, update: &ReplicationUpdate) {
        if update.table != Table::Datacenters {
            return;
        }
        let Some(copy) = self.recovery.take_unverified_copy() else { return };

        let lossy_tables = match &update.change {
            Change::DatacentersAndSuccession(_, _, succession) => {
                self.tables_ahead_of_primary(&copy.position, update.primary, succession)
            }
            // A heartbeat confirms the history that this secondary already has.
            Change::Nothing => Vec::new(),
            // The primary has returned to a state from before the history.
            _ => OVERWRITTEN_TABLES.into(),
        };
        for table in lossy_tables {
            self.recovery.confirm_losses(&copy, table);
        }
    }

    /// Returns the tables in which `copy` may have changes that the cluster `primary` lacks.
    fn tables_ahead_of_primary(&self, copy: &LogPosition, primary: Uuid, succession: &Succession) -> Vec<Table> {
        let epoch = succession.history.accession_of(primary).map(|epoch| epoch.id);
        let current_branch = LogBranch { epoch, rolled_back_at: succession.rolled_back_at };
        if copy.cluster == primary && copy.branch == current_branch {
            return Vec::new();
        }

        let positions =
            Vec::from_iter(succession.restored.iter().chain(succession.history.inherited_positions()).cloned());
        let inherited = self.find_comparable(copy, &positions);
        OVERWRITTEN_TABLES.into_iter().filter(|table| is_beyond(copy, inherited, *table)).collect()
    }
}
