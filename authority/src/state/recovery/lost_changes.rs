//! Stores which tables may lose changes in their next resynchronization, and the changes that were lost.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::RecoveryState;
use crate::{
    federation::Table,
    outcome::{Outcome, Rejection},
    recovery::{
        history::LogPosition,
        lost_changes::{LOST_CHANGES_MAX, LossyResync, LostChange, UnverifiedCopy},
        takeover::ReplicaPosition,
    },
    state::check,
};

impl RecoveryState {
    /// Returns the lost changes that are listed, starting with the operator's safeguards.
    pub fn lost_changes(&self) -> impl Iterator<Item = &LostChange> {
        self.lost_changes.iter()
    }

    /// Returns the number of lost changes, including those that are not listed.
    pub fn lost_change_count(&self) -> u64 {
        self.lost_changes.len() as u64 + self.unlisted_lost_changes
    }

    pub(in crate::state) fn former_copy(&self) -> Option<&LogPosition> {
        self.former_copy.as_deref()
    }

    /// Keeps the positions of the local tables for the handback, before their cursors are reset.
    pub(in crate::state) fn keep_positions(&mut self, position: ReplicaPosition, copy: LogPosition) {
        self.former_position = Some(position);
        self.former_copy = Some(Arc::new(copy));
    }

    /// Returns the resynchronization if `table` may lose changes in it.
    pub(in crate::state) fn lossy_resync_of(&self, table: Table) -> Option<&Arc<LossyResync>> {
        self.lossy_resync.as_ref().filter(|resync| resync.tables.contains(&table))
    }

    pub(in crate::state) fn expect_losses(&mut self, table: Table, rewritten: &BTreeSet<Uuid>) {
        let resync = Arc::make_mut(self.lossy_resync.get_or_insert_default());
        resync.tables.insert(table);
        resync.rewritten.clone_from(rewritten);
    }

    pub(in crate::state) fn finish_resync(&mut self, table: Table) {
        if let Some(resync) = &mut self.lossy_resync {
            Arc::make_mut(resync).tables.remove(&table);
        }
        self.lossy_resync.take_if(|resync| resync.tables.is_empty());

        if let Some(copy) = &mut self.unverified_copy {
            Arc::make_mut(copy).tables.remove(&table);
        }
    }

    /// Starts to keep the changes to `tables`. An earlier unverified copy stays, because its changes may be losses too.
    pub(in crate::state) fn keep_unverified_copy(&mut self, position: LogPosition, tables: BTreeSet<Table>) {
        self.unverified_copy
            .get_or_insert_with(|| Arc::new(UnverifiedCopy { position, tables, ..UnverifiedCopy::default() }));
    }

    pub(in crate::state) fn take_unverified_copy(&mut self) -> Option<Arc<UnverifiedCopy>> {
        self.unverified_copy.take()
    }

    pub(in crate::state) fn is_unverified(&self, table: Table) -> bool {
        self.unverified_copy.as_ref().is_some_and(|copy| copy.tables.contains(&table))
    }

    pub(in crate::state) fn add_possible_loss(&mut self, table: Table, lost: LostChange) {
        let Some(copy) = self.unverified_copy.as_mut().map(Arc::make_mut) else { return };
        copy.possible_losses.insert(lost, table);

        if copy.possible_losses.len() > LOST_CHANGES_MAX
            && let Some((_, unlisted_table)) = copy.possible_losses.pop_last()
        {
            *copy.unlisted_losses.entry(unlisted_table).or_default() += 1;
        }
    }

    /// Lists the possible losses of a `table` that was ahead of the primary, and expects more until it is up to date.
    pub(in crate::state) fn confirm_losses(&mut self, copy: &UnverifiedCopy, table: Table) {
        for (lost, _) in copy.possible_losses.iter().filter(|(_, changed_table)| **changed_table == table) {
            self.add_lost_change(lost.clone());
        }
        self.unlisted_lost_changes += copy.unlisted_losses.get(&table).copied().unwrap_or_default();

        if copy.tables.contains(&table) {
            self.expect_losses(table, &BTreeSet::new());
        }
    }

    pub(in crate::state) fn add_lost_change(&mut self, lost: LostChange) {
        self.lost_changes.insert(lost);

        // The safeguards sort first, so they stay listed.
        if self.lost_changes.len() > LOST_CHANGES_MAX {
            self.lost_changes.remove_max();
            self.unlisted_lost_changes += 1;
        }
    }

    pub(in crate::state) fn dismiss_lost_changes(&mut self, count: u64) -> Result<Outcome, Rejection> {
        // Tables resynchronize one at a time, so the list can grow after it was read.
        if self.lost_change_count() > count {
            let reason = "more changes were lost while the list was being dismissed; repeat the command";
            return Err(check::invalid("the dismissal of the lost changes", reason));
        }

        self.lost_changes.clear();
        self.unlisted_lost_changes = 0;
        Ok(Outcome::Done)
    }
}
