//! Stores this datacenter's phase of a switchover.

use std::sync::Arc;

use super::RecoveryState;
use crate::{
    outcome::WatchKey,
    recovery::switchover::{Switchover, SwitchoverId, SwitchoverPhase},
    state::ApplyContext,
};

impl RecoveryState {
    /// Returns the latest switchover, which may be finished.
    pub fn switchover(&self) -> Option<&Switchover> {
        self.switchover.as_deref()
    }

    /// Returns the switchover if this datacenter is in this phase.
    pub fn switchover_in(&self, phase: SwitchoverPhase) -> Option<&SwitchoverId> {
        self.switchover().filter(|switchover| switchover.phase == phase).map(|switchover| &switchover.id)
    }

    /// Returns the switchover for which this primary rejects writes to global data.
    pub fn frozen_by(&self) -> Option<&SwitchoverId> {
        self.switchover_in(SwitchoverPhase::Frozen).or_else(|| self.switchover_in(SwitchoverPhase::Fenced))
    }

    /// Returns the last switchover to this datacenter that it has declined.
    pub const fn declined_switchover(&self) -> Option<&SwitchoverId> {
        self.declined_switchover.as_ref()
    }

    pub(in crate::state) fn decline_switchover(&mut self, change: &mut ApplyContext, id: &SwitchoverId) {
        self.declined_switchover = Some(id.clone());
        self.forget_switchover(change, id);
    }

    pub(in crate::state) fn forget_switchover(&mut self, change: &mut ApplyContext, id: &SwitchoverId) {
        self.switchover.take_if(|switchover| switchover.id == *id);
        change.touch(WatchKey::Cluster);
    }

    pub(in crate::state) fn enter_switchover_phase(
        &mut self,
        change: &mut ApplyContext,
        id: &SwitchoverId,
        phase: SwitchoverPhase,
    ) {
        self.switchover = Some(Arc::new(Switchover { id: id.clone(), phase, since: change.now }));
        change.touch(WatchKey::Cluster);
    }

    pub(in crate::state) fn lift_freeze(&mut self, change: &mut ApplyContext) {
        if self.switchover.take_if(|switchover| switchover.phase == SwitchoverPhase::Frozen).is_some() {
            change.touch(WatchKey::Cluster);
        }
    }

    pub(in crate::state) fn expire_freeze(&mut self, change: &mut ApplyContext) {
        if self.switchover().and_then(Switchover::freeze_deadline).is_some_and(|deadline| deadline <= change.now) {
            self.lift_freeze(change);
        }
    }

    /// Dismisses only the current takeover. The lost servers of earlier ones must still be fenced.
    pub(in crate::state) fn dismiss_current_takeover(&mut self) {
        if let Some(takeover) = &mut self.takeover {
            Arc::make_mut(takeover).is_dismissed = true;
        }
    }
}
