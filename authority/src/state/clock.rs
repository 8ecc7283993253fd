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
    rotation::ReportedStanding,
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
        let refused = |reason: &str| Err(check::invalid(format!("setting cluster time back to {clocks}"), reason));
        if clocks >= self.now {
            return refused("cluster time is not ahead of the servers' clocks");
        }
        if !matches_recorded_skew(&self.clock, self.now, clocks) {
            return refused(
                "the requested time does not match the servers' clocks as recorded by the leader; try again in a \
                 few seconds",
            );
        }
        let Some(to) = self.clock.set_back_target(clocks).filter(|to| *to < self.now) else {
            return refused(
                "cluster time did not jump ahead of the servers' clocks; cluster time runs slower until the clocks \
             catch up",
            );
        };
        if let Some(jump) = self.clock.jump_past(clocks) {
            self.shift_token_expiries(change, jump.to, self.now.since(to));
        }
        Arc::make_mut(&mut self.clock).set_back(self.now, to);
        (self.now, change.now) = (to, to);
        self.clamp_receive_times(to);
        self.restart_partner_wait(change);
        change.touch(WatchKey::Cluster);
        Ok(Outcome::Done)
    }

    /// Clamps the times at which reports were received to `now`. A timestamp in the future would make a report look
    /// fresh until cluster time reached it.
    fn clamp_receive_times(&mut self, now: Timestamp) {
        let followed = self.followed.iter().map(|(table, progress)| {
            let heard_at = progress.heard_at.min(now);
            (*table, ReplicationProgress { heard_at, ..*progress })
        });
        self.followed = followed.collect();
        let standings = self.standings.iter().map(|(name, heard)| {
            let heard_at = heard.heard_at.min(now);
            (name.clone(), Arc::new(ReportedStanding { heard_at, ..ReportedStanding::clone(heard) }))
        });
        self.standings = standings.collect();
        let acknowledgements = self.acknowledgements.iter().map(|(node, told)| {
            let told_at = told.told_at.min(now);
            (*node, Acknowledgement { told_at, ..told.clone() })
        });
        self.acknowledgements = acknowledgements.collect();
    }
}
