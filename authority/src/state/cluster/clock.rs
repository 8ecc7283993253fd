//! Advances cluster time, records how far it is ahead of the servers' clocks, and sets it back.

use std::{sync::Arc, time::Duration};

use super::ClusterState;
use crate::{
    Command,
    cluster::clock::{AHEAD_MIN, ClusterClock, matches_recorded_skew},
    outcome::{Outcome, Rejection, WatchKey},
    state::{ApplyContext, check, replay::CLOCKS},
    time::Timestamp,
};

/// The threshold for a jump in cluster time. A leader commits a timestamp at least every 10 s, so a larger gap means
/// that the cluster was down. A jump wakes the tasks that are waiting for a renewal.
const CLOCK_JUMP: Duration = Duration::from_secs(60);

impl ClusterState {
    /// Returns the time before which expired records are deleted. It is behind cluster time while that is unreliable.
    pub fn expiry_cutoff(&self) -> Timestamp {
        self.clock.expiry_cutoff(self.now)
    }

    /// Returns the recorded clock skew and time jumps.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// Returns the cluster time of the last applied entry.
    pub(in crate::state) const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the command that records how far cluster time is ahead of the servers' clocks. Returns `None` if the
    /// recorded skew is up to date, or if the feature level is too low.
    pub fn clock_skew_update(&self, ahead: Duration) -> Option<Command> {
        let ahead = if ahead > AHEAD_MIN { ahead } else { Duration::ZERO };
        let recorded = self.clock.ahead;
        let differs = ahead.is_zero() != recorded.is_zero() || ahead.abs_diff(recorded) > AHEAD_MIN;
        (self.supports(CLOCKS) && differs).then_some(Command::RecordClocks { ahead })
    }

    pub(in crate::state) fn record_clocks(&mut self, change: &mut ApplyContext, ahead: Duration) -> Outcome {
        if self.clock.ahead != ahead {
            Arc::make_mut(&mut self.clock).ahead = ahead;
            change.touch(WatchKey::Cluster);
        }
        Outcome::Done
    }

    /// Advances cluster time to the timestamp of the log entry `index`, and returns the context for that entry.
    pub(in crate::state) fn advance_time(&mut self, index: u64, stamp: Timestamp) -> ApplyContext {
        let now = self.clock.to_cluster_time(stamp).max(self.now);
        let has_jumped = self.identity.is_some() && now.since(self.now) > CLOCK_JUMP;
        if has_jumped && self.supports(CLOCKS) {
            Arc::make_mut(&mut self.clock).record_jump(self.now, now);
        }
        self.now = now;

        let mut change = ApplyContext::new(index, now, self.expiry_cutoff());
        if has_jumped {
            change.touch(WatchKey::Cluster);
        }
        change
    }

    /// Returns the time to which cluster time may be set back, if the servers' clocks show `clocks`.
    pub(in crate::state) fn set_back_target(&self, clocks: Timestamp) -> Result<Timestamp, Rejection> {
        let refused = |reason: &str| check::invalid(format!("setting cluster time back to {clocks}"), reason);

        if clocks >= self.now {
            return Err(refused("cluster time is not ahead of the servers' clocks"));
        }
        if !matches_recorded_skew(&self.clock, self.now, clocks) {
            return Err(refused(
                "the requested time does not match the servers' clocks as recorded by the leader; try again in a \
                 few seconds",
            ));
        }

        self.clock.set_back_target(clocks).filter(|target| *target < self.now).ok_or_else(|| {
            refused(
                "cluster time did not jump ahead of the servers' clocks; cluster time runs slower until the clocks \
                 catch up",
            )
        })
    }

    pub(in crate::state) fn rewind_clock(&mut self, change: &mut ApplyContext, target: Timestamp) {
        Arc::make_mut(&mut self.clock).set_back(self.now, target);
        self.now = target;

        change.now = target;
        change.touch(WatchKey::Cluster);
    }
}
