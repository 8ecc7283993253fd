//! Invariant: cluster time moves backwards only on an operator's command, and then not to before the true time. Cluster
//! time is not ahead of the true time unless the lower median of some majority's clocks is ahead (see the leader clock
//! in `carrack_raft`). The offset left by such a majority may only shrink. A command's timestamp is never older than
//! the log's. Only a new leader's first entry, which has no commands, may be older, because the leader may not have
//! applied its whole log yet. Lag behind the true time depends on commit latency and is not checked.

use std::time::Duration;

use carrack_authority::{Command, time::Timestamp};

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::clock::SimulationClock,
};

const NAME: &str = "cluster_time_monotonic";
/// A clock that is at most this far ahead counts as correct. Faults move clocks by whole seconds, or make them drift.
const CLOCK_TOLERANCE_MS: i64 = 500;
/// How far timestamps may be ahead of the true time while a majority of clocks is correct. It covers the tolerance of
/// correct clocks and the network latency of clock readings.
const AHEAD_MS_MAX: u64 = 1500;
/// How much older than the previous log entry a command's timestamp may be. Entries can be reordered after the leader
/// assigns their timestamps.
const BACK_MS_MAX: u64 = 50;
/// How far before the true time an operator may set cluster time. A majority's clocks agree to within five seconds.
const SET_BACK_TOLERANCE: Duration = Duration::from_secs(10);
/// How long after a clock error is corrected a new leader may still derive cluster time from the wrong readings.
const SKEW_EFFECT_MICROS: u64 = 60 * 1_000_000;

/// How long network faults can delay the commit of a leader's first entry. The delay makes cluster time appear less far
/// ahead of the true time at that entry than at the next one.
const COMMIT_DELAY_MS: u64 = 30_000;

/// Returns how many milliseconds cluster time may be ahead of the true time in later entries, given an entry in which
/// it is `ahead` milliseconds ahead.
const fn allowed_offset(ahead: u64) -> u64 {
    if ahead > AHEAD_MS_MAX { ahead + COMMIT_DELAY_MS } else { 0 }
}

#[derive(Default)]
pub(crate) struct ClusterTimeMonotonic {
    last_wrong_at: Option<u64>,
    /// How many milliseconds cluster time may still be ahead of the true time because a majority of clocks was wrong.
    allowed_offset_ms: u64,
    /// The total time that the run has skipped so far.
    skipped: Duration,
    /// The simulated microsecond of the latest skip, and its length.
    last_skip: Option<(u64, Duration)>,
}

impl ClusterTimeMonotonic {
    /// Returns the true time, less a recent skip. A command from before an outage can commit after it.
    fn proposal_time(&self, clock: &SimulationClock) -> Timestamp {
        match self.last_skip {
            Some((at, length)) if clock.micros() < at + COMMIT_DELAY_MS * 1000 => clock.now().minus(length),
            _ => clock.now(),
        }
    }
}

impl Invariant for ClusterTimeMonotonic {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        // A single server can start with a wrong clock, become the leader and commit within one step.
        self.on_step_end(context);

        let before = applied.before.now();
        let after = applied.after.now();
        let stamp = applied.before.cluster().clock().to_cluster_time(applied.commands.stamp);
        let clock: &SimulationClock = &context.shared.clock;

        // A leader's first entry contains no commands other than `RecordClocks`.
        let has_commands =
            applied.commands.proposals.iter().any(|proposal| !matches!(proposal.command, Command::RecordClocks { .. }));
        let is_stamp_too_old = has_commands && stamp.0 + BACK_MS_MAX < before.0;
        let sets_back = |command: &Command| matches!(command, Command::SetTimeBack { .. });
        let is_set_back = applied.commands.proposals.iter().any(|proposal| sets_back(&proposal.command));
        let lowest = if is_set_back {
            before.min(self.proposal_time(clock)).minus(SET_BACK_TOLERANCE)
        } else {
            before.max(stamp)
        };
        if is_stamp_too_old || after < lowest {
            let index = applied.index;
            let text = format!(
                "entry {index} with timestamp {stamp} moved cluster time from {before} to {after}; expected at least \
                 {lowest}, and a timestamp at most {BACK_MS_MAX} ms before the previous time"
            );
            context.shared.violate(NAME, text);
        }

        let was_wrong = self.last_wrong_at.is_some_and(|at| clock.micros() < at + SKEW_EFFECT_MICROS);
        let ahead = after.since(clock.now());
        let ahead = u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX);
        if !was_wrong && ahead > self.allowed_offset_ms + AHEAD_MS_MAX {
            let text = format!(
                "entry {} moved cluster time to {after}, {ahead} ms ahead of the true time {}; expected at most {} ms",
                applied.index,
                clock.now(),
                self.allowed_offset_ms + AHEAD_MS_MAX
            );
            context.shared.violate(NAME, text);
        }

        self.allowed_offset_ms =
            if was_wrong { allowed_offset(ahead) } else { self.allowed_offset_ms.min(allowed_offset(ahead)) };
    }

    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        let clock = &context.shared.clock;
        if clock.skipped() > self.skipped {
            self.last_skip = Some((clock.micros(), clock.skipped() - self.skipped));
            self.skipped = clock.skipped();
        }

        let members = context.shared.members(context.datacenter);
        let ahead = members.iter().filter(|server| server.clock.ahead() > CLOCK_TOLERANCE_MS).count();

        // A new leader may get clock readings from only a bare majority. Their lower median is correct as long as it
        // falls on a clock that is not ahead.
        let majority = members.len() / 2 + 1;
        if ahead >= majority - (majority - 1) / 2 {
            self.last_wrong_at = Some(clock.micros());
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

    fn apply(before: u64, stamp: u64, after: u64) -> InvariantFixture {
        apply_commands(&[Command::SetHalt { halted: true }], before, stamp, after)
    }

    fn apply_commands(commands: &[Command], before: u64, stamp: u64, after: u64) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = ClusterTimeMonotonic::default();
        let mut entry = applied("a", 7, commands, &[Outcome::Done]);
        (entry.before, entry.after) = (stamped(6, before), stamped(7, after));
        std::sync::Arc::make_mut(&mut entry.commands).stamp = Timestamp(stamp);

        invariant.on_first_apply(&fixture.context(), &entry);
        fixture
    }

    #[test]
    fn allows_time_that_advances_or_stands_still() {
        apply(5, 5, 5).assert_holds();
        apply(5, 4, 5).assert_holds();
        apply(5, BEGIN.0 + 1000, BEGIN.0 + 1000).assert_holds();
        apply_commands(&[], 6000, 999, 6000).assert_holds();
    }

    #[test]
    fn detects_time_that_moves_backwards_or_is_ahead_of_the_true_time() {
        apply(5, 5, 4).assert_violated(NAME);
        apply(6000, 999, 6000).assert_violated(NAME);
        apply(5, BEGIN.0 + AHEAD_MS_MAX + 1, BEGIN.0 + AHEAD_MS_MAX + 1).assert_violated(NAME);
    }
}
