//! Responds to an operator's declaration that this datacenter has returned to an older Raft log.

use crate::{
    id::Revision,
    levels::readers::Reader,
    outcome::Outcome,
    recovery::history::LogPosition,
    state::{ApplyContext, State, replay::TAKEOVER},
};

impl State {
    /// Returns whether a rollback was recorded after a log that ended at `last_index`.
    pub fn has_rollback_after(&self, last_index: Revision) -> bool {
        self.recovery.rollback().is_some_and(|rollback| rollback.revision > last_index)
    }

    /// Holds this datacenter until the others have returned the withdrawals that it may have lost. The lost servers are
    /// not recorded: the operator has stopped them, or they run again from their copies.
    pub(super) fn record_rollback(&mut self, change: &mut ApplyContext, last_index: Revision) -> Outcome {
        // Each restored server declares the same rollback.
        if self.has_rollback_after(last_index) {
            return Outcome::Done;
        }

        let secondaries = self.federation.datacenters().filter(|other| {
            let level = self.cluster.level_of(&Reader::Datacenter(other.name.clone(), other.cluster));
            self.cluster.primary().is_none() && level >= TAKEOVER
        });
        let secondaries = Vec::from_iter(secondaries.map(|secondary| secondary.name.clone()));
        let position = self.own_log_position(last_index);

        self.recovery.put_rollback(change, position, secondaries);
        self.recovery.start_handback_hold(change);
        self.recovery.drop_unfenced_switchover();
        self.federation.delete_unused_federation_tokens(change);

        self.mark_restored_copy_unverified();
        if self.cluster.primary().is_none() {
            self.reset_change_histories(change);
        }
        Outcome::Done
    }

    /// Returns the position of a primary's tables in its own log, ignoring the entries after `last_index`.
    pub(super) fn own_log_position(&self, last_index: Revision) -> Option<LogPosition> {
        let own = self.cluster.identity().filter(|_| self.cluster.primary().is_none())?;

        // A survivor appends its new membership first, at the index of the first lost entry.
        let last_shared = Revision(last_index.0.saturating_sub(1));
        Some(LogPosition::new(own.id, |table| {
            let revision = self.revisions.table_revision(table);
            if revision <= last_index { revision } else { last_shared }
        }))
    }
}
