//! Tracks a declared rollback until the other datacenters have returned what it lost.

use std::{collections::BTreeSet, sync::Arc};

use super::RecoveryState;
use crate::{
    federation::Table,
    id::Revision,
    outcome::WatchKey,
    recovery::{history::LogPosition, switchover::SwitchoverPhase, takeover::Rollback},
    roots::root::Ca,
    spiffe::Name,
    state::{ApplyContext, ClusterState, FederationState},
};

impl RecoveryState {
    /// Returns this datacenter's latest declared rollback, which may be long over.
    pub fn rollback(&self) -> Option<&Rollback> {
        self.rollback.as_deref()
    }

    /// Returns the rollback if the awaited handback of `datacenter` is due only to it.
    pub fn rollback_awaiting(&self, datacenter: &Name) -> Option<&Rollback> {
        self.rollback().filter(|rollback| rollback.secondaries.contains(datacenter))
    }

    /// Records a rollback to `position`, and awaits the handback of `secondaries`. Those that an unfinished takeover
    /// already awaits keep their complete handback.
    pub(in crate::state) fn put_rollback(
        &mut self,
        change: &mut ApplyContext,
        mut position: Option<LogPosition>,
        secondaries: impl IntoIterator<Item = Name>,
    ) {
        let mut awaited = BTreeSet::new();

        // A secondary that missed the previous rollback still has the changes that it lost.
        if let Some(unfinished) = self.rollback.as_ref().filter(|_| !self.awaited_handbacks.is_empty()) {
            awaited.clone_from(&unfinished.secondaries);
            position = unfinished.position.clone().or(position);
        }

        // The restored tables continue the branch of the previous rollback, which a successor may have missed too.
        if let Some(position) = &mut position {
            position.branch.rolled_back_at = self.rollback.as_ref().map(|previous| previous.at);
        }

        for name in secondaries {
            if self.awaited_handbacks.insert(name.clone()).is_none() {
                awaited.insert(name);
            }
        }

        self.rollback =
            Some(Arc::new(Rollback { at: change.now, revision: change.revision(), position, secondaries: awaited }));
        change.touch(WatchKey::Datacenters);
    }

    /// Makes a promoted datacenter, which awaits every secondary, accept only the limited handbacks of a rollback.
    /// It may have lost all that it wrote when it last was the primary.
    pub(in crate::state) fn limit_handbacks(&mut self, change: &mut ApplyContext, cluster: &ClusterState) {
        let position = cluster.identity().map(|own| LogPosition::new(own.id, |_| Revision(0)));
        let secondaries = std::mem::take(&mut self.awaited_handbacks);
        self.put_rollback(change, position, secondaries);
    }

    /// Starts the hold. It is released at the end of this log entry if there is nothing to wait for.
    pub(in crate::state) fn start_handback_hold(&mut self, change: &mut ApplyContext) {
        self.has_handback_hold = true;
        change.touch(WatchKey::Cluster);
        change.touch(WatchKey::Roots(Ca::Mesh));
    }

    /// Drops a switchover that has not fenced the primary. Its target may lack writes that it had replicated.
    pub(in crate::state) fn drop_unfenced_switchover(&mut self) {
        self.switchover.take_if(|switchover| switchover.phase < SwitchoverPhase::Fenced);
    }

    pub(super) fn is_waiting_after_rollback(&self, cluster: &ClusterState, federation: &FederationState) -> bool {
        let Some(rollback) = &self.rollback else { return false };
        if cluster.primary().is_none() {
            return !rollback.secondaries.is_empty();
        }

        Table::ALL.into_iter().any(|table| federation.replication_progress(table).last_contact < rollback.at)
    }
}
