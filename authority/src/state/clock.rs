//! Records how far cluster time is ahead of the servers' clocks, and applies the command that sets cluster time back.

use std::{sync::Arc, time::Duration};

use super::{ApplyContext, State, check};
use crate::{
    Command,
    agent::Acknowledgement,
    clock::{AHEAD_MIN, ClusterClock, matches_recorded_skew},
    federation::ReplicationProgress,
    levels::CLOCKS,
    outcome::{Outcome, Rejection, WatchKey},
    time::Timestamp,
};

impl State {
    /// Returns the recorded clock skew and time jumps.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// Returns the command that records how far cluster time is ahead of the servers' clocks. Returns `None` if the
    /// recorded skew is up to date, or if the feature level is too low.
    pub fn clock_skew_update(&self, ahead: Duration) -> Option<Command> {
        let (ahead, recorded) = (if ahead > AHEAD_MIN { ahead } else { Duration::ZERO }, self.clock.ahead);
        let differs = ahead.is_zero() != recorded.is_zero() || ahead.abs_diff(recorded) > AHEAD_MIN;
        (self.supports(CLOCKS) && differs).then_some(Command::RecordClocks { ahead })
    }

    pub(super) fn record_clocks(&mut self, change: &mut ApplyContext, ahead: Duration) -> Outcome {
        if self.clock.ahead != ahead {
            Arc::make_mut(&mut self.clock).ahead = ahead;
            change.touch(WatchKey::Cluster);
        }
        Outcome::Done
    }

    /// Sets cluster time back after an erroneous forward jump. `clocks` is the time on the clocks of a majority of all
    /// voters.
    pub(super) fn set_time_back(&mut self, change: &mut ApplyContext, clocks: Timestamp) -> Result<Outcome, Rejection> {
        let target = self.set_back_target(clocks)?;

        if let Some(jump) = self.clock().jump_past(clocks) {
            let gap = self.now().since(target);
            self.shift_token_expiries(change, jump.to, gap);
            self.shift_federation_token_expiries(change, jump.to, gap);
        }

        self.rewind_clock(change, target);

        // A timestamp in the future would make a report look fresh until cluster time reached it.
        self.clamp_sync_times(target);
        self.clamp_report_times(target);
        self.restart_partner_wait(change);
        Ok(Outcome::Done)
    }

    /// Returns the time to which cluster time may be set back, if the servers' clocks show `clocks`.
    fn set_back_target(&self, clocks: Timestamp) -> Result<Timestamp, Rejection> {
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

    fn rewind_clock(&mut self, change: &mut ApplyContext, target: Timestamp) {
        Arc::make_mut(&mut self.clock).set_back(self.now, target);
        self.now = target;

        change.now = target;
        change.touch(WatchKey::Cluster);
    }

    /// Limits the time of each table's last synchronization to `now`.
    fn clamp_sync_times(&mut self, now: Timestamp) {
        for (table, progress) in self.followed.clone() {
            self.followed.insert(table, ReplicationProgress { heard_at: progress.heard_at.min(now), ..progress });
        }
    }

    /// Limits the times at which the reports of datacenters and servers were received to `now`.
    fn clamp_report_times(&mut self, now: Timestamp) {
        for (name, mut report) in self.standings.clone() {
            Arc::make_mut(&mut report).heard_at = report.heard_at.min(now);
            self.standings.insert(name, report);
        }

        for (node, report) in self.acknowledgements.clone() {
            self.acknowledgements.insert(node, Acknowledgement { told_at: report.told_at.min(now), ..report });
        }
    }
}
