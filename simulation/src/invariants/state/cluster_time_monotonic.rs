//! Invariant: cluster time moves backwards only on an operator's command, and then not to before the true time. Cluster
//! time is not ahead of the true time unless the lower median of some majority's clocks is ahead (see the leader clock
//! in `carrack_raft`). The offset left by such a majority may only shrink. A command's timestamp is never older than
//! the log's. Only a new leader's first entry, which has no commands, may be older, because the leader may not have
//! applied its whole log yet. Lag behind the true time depends on commit latency and is not checked.

use std::time::Duration;

use carrack_authority::Command;

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};
use crate::world::clock::SimulationClock;

/// The invariant's name.
const NAME: &str = "cluster_time_monotonic";
/// How far a clock is ahead that is still right. Clocks are moved by seconds, or drift.
const RIGHT_MS: i64 = 500;
/// How far stamps may be ahead of the true time while a majority is right: the error of right clocks, and the way of
/// the answers.
const AHEAD_MS_MAX: u64 = 1500;
/// How far the stamp of a command may be before that of the entry before it: two that were stamped in the other order.
const BACK_MS_MAX: u64 = 50;
/// How far behind the true time an operator's command may lead: clocks of a majority agree within five seconds.
const BEHIND: Duration = Duration::from_secs(10);
/// A new leader begins within this by what it was told of clocks that were wrong.
const TOLD_WITHIN_MICROS: u64 = 60 * 1_000_000;

/// A leader's first entry may be on its way for so long while links fail: it shows less of a jump than the next one.
const ON_ITS_WAY_MS: u64 = 30_000;

/// What may be left of a jump when an entry shows that the log's time is so far ahead.
const fn left_of(ahead: u64) -> u64 {
    if ahead > AHEAD_MS_MAX { ahead + ON_ITS_WAY_MS } else { 0 }
}

#[derive(Default)]
pub(crate) struct ClusterTimeMonotonic {
    last_wrong_at: Option<u64>,
    /// How many milliseconds the log's time may still be ahead, by a majority that was wrong.
    left_ms: u64,
}

impl Invariant for ClusterTimeMonotonic {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        // A single server can start with a wrong clock, become the leader and commit within one step.
        self.stepped(scene);
        let (before, after) = (applied.before.now(), applied.after.now());
        let stamp = applied.before.clock().to_cluster_time(applied.commands.stamp);
        let clock: &SimulationClock = &scene.shared.clock;
        // The leader's first entry has what is to be recorded of clocks, and no other command.
        let has_commands =
            applied.commands.proposals.iter().any(|proposal| !matches!(proposal.command, Command::RecordClocks { .. }));
        let is_back = has_commands && stamp.0 + BACK_MS_MAX < before.0;
        let sets_back = |command: &Command| matches!(command, Command::SetTimeBack { .. });
        let is_set_back = applied.commands.proposals.iter().any(|proposal| sets_back(&proposal.command));
        let lowest = if is_set_back { before.min(clock.now()).minus(BEHIND) } else { before.max(stamp) };
        if is_back || after < lowest {
            let index = applied.index;
            let text = format!("entry {index} with the stamp {stamp} leads from the time {before} to {after}");
            scene.shared.violate(NAME, text);
        }
        let was_wrong = self.last_wrong_at.is_some_and(|at| clock.micros() < at + TOLD_WITHIN_MICROS);
        let ahead = after.since(clock.now());
        let ahead = u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX);
        if !was_wrong && ahead > self.left_ms + AHEAD_MS_MAX {
            let text = format!("entry {} leads to the time {after}, it is {}", applied.index, clock.now());
            scene.shared.violate(NAME, text);
        }
        self.left_ms = if was_wrong { left_of(ahead) } else { self.left_ms.min(left_of(ahead)) };
    }

    fn stepped(&mut self, scene: &InvariantContext<'_>) {
        let members = scene.shared.members(scene.datacenter);
        let ahead = members.iter().filter(|server| server.clock.ahead() > RIGHT_MS).count();
        // As few as a majority may answer a new leader. The lower median is right while it is among those that are not
        // ahead.
        let answers = members.len() / 2 + 1;
        if ahead >= answers - (answers - 1) / 2 {
            self.last_wrong_at = Some(scene.shared.clock.micros());
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{Command, Outcome, time::Timestamp};

    use super::*;
    use crate::{
        invariants::testing::{InvariantFixture, applied, stamped},
        world::clock::BEGIN,
    };

    fn decide(before: u64, stamp: u64, after: u64) -> InvariantFixture {
        decide_of(&[Command::SetHalt { halted: true }], before, stamp, after)
    }

    fn decide_of(commands: &[Command], before: u64, stamp: u64, after: u64) -> InvariantFixture {
        let (trial, mut invariant) = (InvariantFixture::new(), ClusterTimeMonotonic::default());
        let mut entry = applied("a", 7, commands, &[Outcome::Done]);
        (entry.before, entry.after) = (stamped(6, before), stamped(7, after));
        std::sync::Arc::make_mut(&mut entry.commands).stamp = Timestamp(stamp);
        invariant.decided(&trial.scene(), &entry);
        trial
    }

    #[test]
    fn time_that_goes_on_or_stands_still_is_good() {
        decide(5, 5, 5).expect_good();
        decide(5, 4, 5).expect_good();
        decide(5, BEGIN.0 + 1000, BEGIN.0 + 1000).expect_good();
        decide_of(&[], 6000, 999, 6000).expect_good();
    }

    #[test]
    fn time_that_goes_back_or_is_ahead_of_the_true_time_is_found() {
        decide(5, 5, 4).expect_broken(NAME);
        decide(6000, 999, 6000).expect_broken(NAME);
        decide(5, BEGIN.0 + AHEAD_MS_MAX + 1, BEGIN.0 + AHEAD_MS_MAX + 1).expect_broken(NAME);
    }
}
