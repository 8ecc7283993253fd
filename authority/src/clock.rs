//! The log's time beside the servers' clocks. It never goes back by itself: where the clocks of a majority were wrong for a while, it
//! stays ahead of them, and certificates are dated by the clocks until both agree again.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Command, State, levels::CLOCKS, parameters::Parameters, time::Timestamp};

/// A gap up to this is none: clocks are read over a network.
pub const AHEAD_MIN: Duration = Duration::from_secs(5);
/// Up to this gap certificates are dated by the clocks, and are valid at once. Beyond it none is issued.
pub const AHEAD_MAX: Duration = Duration::from_secs(86_400);
/// How many jumps are kept: the longest, which a majority may set back.
const JUMPS_MAX: usize = 16;
/// How far what an operator's command names may be from what the leader has recorded.
const SET_BACK_TOLERANCE: Duration = Duration::from_secs(60);

/// What the state keeps of clocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogClock {
    /// How far the log's time is ahead of the lower median of a majority's clocks, as a leader has recorded it; zero: they agree.
    pub ahead: Duration,
    /// How far the stamps of entries are ahead of the log's time, since it was set back.
    pub set_back_by: Duration,
    /// Where time moved on by more than a minute at once, the latest last.
    pub jumps: Vec<Jump>,
}

/// Time moved on from one point to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jump {
    /// Where it stood.
    pub from: Timestamp,
    /// Where it stood after the next entry.
    pub to: Timestamp,
}

impl LogClock {
    /// The log's time of a stamp.
    pub fn time_of(&self, stamp: Timestamp) -> Timestamp {
        stamp.minus(self.set_back_by)
    }

    /// The stamp that gives this time.
    pub fn stamp_of(&self, time: Timestamp) -> Timestamp {
        time.plus(self.set_back_by)
    }

    /// The time by the servers' clocks when the log's is `now`.
    pub fn by_clocks(&self, now: Timestamp) -> Timestamp {
        now.minus(self.ahead)
    }

    /// From when, and for how long, a CA certificate is signed that shall live for `ttl` from the log's time `now` on. It begins by the clocks,
    /// as the leaves under it do: one that lives for hours begins only minutes early, and the log's time may be a day ahead. Beyond a day no
    /// leaf is issued, and its life does not grow by a gap that may be years.
    pub fn life_of_ca(&self, now: Timestamp, ttl: Duration) -> (Timestamp, Duration) {
        let clocks = if self.is_too_far_ahead() { now } else { self.by_clocks(now) };
        (clocks, ttl.saturating_add(now.since(clocks)))
    }

    /// The time by which other servers' certificates are judged when the log's is `now`: without the jumps that the clocks have taken back.
    /// By the log's time those would have ended, and nobody would be heard whose word the way back needs. Clocks that merely went back take
    /// nothing away.
    pub fn without_wrong_jumps(&self, now: Timestamp) -> Timestamp {
        let jumps = self.jumps.iter().filter(|jump| jump.from > Timestamp::EPOCH);
        now.minus(self.ahead.min(jumps.map(|jump| jump.to.since(jump.from)).sum()))
    }

    /// Whether so much is wrong that nothing is issued.
    pub fn is_too_far_ahead(&self) -> bool {
        self.ahead > AHEAD_MAX
    }

    /// Whether what has ended by the log's time may not have ended.
    pub fn is_in_doubt(&self, now: Timestamp) -> bool {
        self.is_too_far_ahead() || self.recent_jumps(now).any(|length| length > AHEAD_MAX)
    }

    /// What has ended by this time has ended for sure when the log's is `now`: all servers may have started with wrong clocks, which are set
    /// right soon, and what was deleted meanwhile would be missing then: a revocation, or the root of leaves that live.
    pub(crate) fn surely(&self, now: Timestamp) -> Timestamp {
        if self.is_in_doubt(now) {
            return Timestamp::EPOCH;
        }
        now.minus(self.ahead.max(self.recent_jumps(now).sum()))
    }

    /// How far the log's time moved on at once within the last hour, each time. While the datacenter sleeps nobody sets clocks right: what
    /// it jumped over since does not count.
    fn recent_jumps(&self, now: Timestamp) -> impl Iterator<Item = Duration> {
        let slept_since = |jump: &Jump| -> Duration {
            let later = self.jumps.iter().filter(|later| later.from >= jump.to);
            later.map(|later| later.to.since(later.from)).sum()
        };
        let grace = Parameters::current().clock_jump_grace;
        let is_recent = move |jump: &&Jump| now.since(jump.to).saturating_sub(slept_since(jump)) <= grace;
        // A datacenter begins with a jump from the epoch, before which there was nothing.
        let recent = self.jumps.iter().filter(|jump| jump.from > Timestamp::EPOCH).filter(is_recent);
        recent.map(|jump| jump.to.since(jump.from))
    }

    /// Time moves on by more than a minute at once.
    pub(crate) fn move_on(&mut self, from: Timestamp, to: Timestamp) {
        self.jumps.push(Jump { from, to });
        let length = |(_, jump): &(usize, &Jump)| jump.to.since(jump.from);
        if self.jumps.len() > JUMPS_MAX
            && let Some((shortest, _)) = self.jumps.iter().enumerate().min_by_key(length)
        {
            self.jumps.remove(shortest);
        }
    }

    /// Where the log's time may be set back to when the clocks show `clocks`: never below where it stood before it jumped past them.
    pub(crate) fn earliest(&self, clocks: Timestamp) -> Option<Timestamp> {
        Some(clocks.max(self.jump_past(clocks)?.from))
    }

    /// The first jump that led past what the clocks show.
    pub(crate) fn jump_past(&self, clocks: Timestamp) -> Option<Jump> {
        self.jumps.iter().find(|jump| jump.to > clocks).copied()
    }

    pub(crate) fn set_back(&mut self, from: Timestamp, to: Timestamp) {
        self.set_back_by += from.since(to);
        self.ahead = Duration::ZERO;
        self.jumps.retain(|jump| jump.to <= to);
    }
}

/// Whether `clocks`, which an operator's command names, are those of which the leader has recorded how far they are behind `now`.
pub fn is_as_recorded(clock: &LogClock, now: Timestamp, clocks: Timestamp) -> bool {
    let recorded = clock.by_clocks(now);
    clocks.since(recorded).max(recorded.since(clocks)) <= SET_BACK_TOLERANCE
}

impl State {
    /// What is known of the log's time beside the servers' clocks.
    pub fn clock(&self) -> &LogClock {
        &self.clock
    }

    /// The command that records how far the log's time is ahead of the clocks; `None`: it is recorded so, or cannot be yet.
    pub fn news_of_clocks(&self, ahead: Duration) -> Option<Command> {
        let (ahead, recorded) = (if ahead > AHEAD_MIN { ahead } else { Duration::ZERO }, self.clock.ahead);
        let differs = ahead.is_zero() != recorded.is_zero() || ahead.abs_diff(recorded) > AHEAD_MIN;
        (self.supports(CLOCKS) && differs).then_some(Command::RecordClocks { ahead })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOUBT: Duration = Parameters::DEFAULT.clock_jump_grace;
    const DAY: Duration = Duration::from_secs(86_400);
    const START: Timestamp = Timestamp(1_000_000_000_000);

    /// A year's run, then ten years at once.
    fn jumped() -> LogClock {
        let mut clock = LogClock::default();
        clock.move_on(Timestamp::EPOCH, START);
        clock.move_on(START.plus(DAY * 365), START.plus(DAY * 4015));
        clock
    }

    #[test]
    fn time_is_set_back_to_the_clocks_but_not_below_where_it_jumped() {
        let clock = jumped();
        assert_eq!(clock.earliest(START.plus(DAY * 366)), Some(START.plus(DAY * 366)));
        assert_eq!(clock.earliest(START.plus(DAY * 300)), Some(START.plus(DAY * 365)));
        assert_eq!(clock.earliest(START.plus(DAY * 4015)), None);
        // The datacenter began too late.
        assert_eq!(clock.earliest(START.minus(DAY)), Some(START.minus(DAY)));
    }

    #[test]
    fn stamps_go_on_after_time_was_set_back() {
        let mut clock = jumped();
        let (from, to) = (START.plus(DAY * 4015), START.plus(DAY * 366));
        clock.ahead = from.since(to);
        assert!(clock.is_too_far_ahead() && clock.is_in_doubt(from));
        clock.set_back(from, to);
        assert_eq!((clock.time_of(from), clock.stamp_of(to), clock.ahead), (to, from, Duration::ZERO));
        assert!(!clock.is_in_doubt(to));
        assert_eq!(clock.earliest(to), None);
    }

    #[test]
    fn certificates_are_judged_without_a_jump_that_the_clocks_have_taken_back() {
        let mut clock = jumped();
        let now = START.plus(DAY * 4015);
        assert_eq!(clock.without_wrong_jumps(now), now, "a datacenter that was off for ten years");
        clock.ahead = DAY * 3650;
        assert_eq!(clock.without_wrong_jumps(now), START.plus(DAY * 365));
        clock.jumps.clear();
        assert_eq!(clock.without_wrong_jumps(now), now, "the clocks went back, the log's time had not jumped");
    }

    #[test]
    fn a_ca_certificate_begins_by_the_clocks_and_ends_by_the_log_s_time() {
        let (mut clock, hour) = (LogClock::default(), Duration::from_secs(3600));
        assert_eq!(clock.life_of_ca(START, hour), (START, hour));
        clock.ahead = hour * 20;
        assert_eq!(clock.life_of_ca(START, hour), (START.minus(hour * 20), hour * 21));
        clock.ahead = DAY * 365;
        assert_eq!(
            clock.life_of_ca(START, hour),
            (START, hour),
            "it is not valid for a year when the time is set back"
        );
    }

    #[test]
    fn nothing_ends_for_an_hour_after_a_long_jump() {
        let clock = jumped();
        let at = START.plus(DAY * 4015);
        assert!(clock.is_in_doubt(at.plus(DOUBT)));
        assert!(!clock.is_in_doubt(at.plus(DOUBT + Duration::from_millis(1))));
        let mut asleep = jumped();
        asleep.move_on(at.plus(DOUBT / 2), at.plus(DOUBT * 3));
        assert!(asleep.is_in_doubt(at.plus(DOUBT * 3)), "nobody has looked at the clocks in a sleep");
        assert!(!asleep.is_in_doubt(at.plus(DOUBT * 4)));
        let mut young = LogClock::default();
        young.move_on(Timestamp::EPOCH, START);
        assert!(!young.is_in_doubt(START));
    }

    #[test]
    fn what_a_short_jump_ends_has_not_ended_for_sure_before_an_hour_is_over() {
        let mut clock = LogClock::default();
        clock.move_on(Timestamp::EPOCH, START);
        let (before, hours) = (START.plus(DAY), Duration::from_secs(20 * 3600));
        let at = before.plus(hours);
        assert_eq!(clock.surely(before), before);
        clock.move_on(before, at);
        assert_eq!(clock.surely(at.plus(DOUBT)), before.plus(DOUBT));
        assert_eq!(clock.surely(at.plus(DOUBT * 2)), at.plus(DOUBT * 2), "it was a sleep");
        clock.ahead = hours;
        assert_eq!(clock.surely(at.plus(DOUBT * 2)), before.plus(DOUBT * 2), "the clocks say that it was none");
    }

    #[test]
    fn only_the_latest_jumps_are_kept() {
        let mut clock = LogClock::default();
        (0..100).for_each(|day| clock.move_on(START.plus(DAY * day), START.plus(DAY * (day + 1))));
        assert_eq!(clock.jumps.len(), JUMPS_MAX);
        assert_eq!(clock.earliest(START), Some(START.plus(DAY * 84)));
        clock.move_on(START.plus(DAY * 100), START.plus(DAY * 100 + DOUBT));
        assert_eq!(clock.earliest(START), Some(START.plus(DAY * 84)), "a short one takes no place of theirs");
    }
}
