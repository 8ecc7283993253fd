//! The clock that the leader uses to timestamp log entries.
//!
//! A new leader starts the clock at the lower median of a majority's wall clocks, and accepts no commands until it has
//! committed that timestamp. The clock then advances with monotonic time, slews toward the median, and never goes
//! backwards. No single wall clock, not even the leader's, can move cluster time far.

mod median;
mod task;
mod voters;

use std::time::Duration;

use carrack_authority::time::Timestamp;
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

pub use self::median::VoterClocks;
pub(crate) use self::{task::ClockTask, voters::VoterClockPoller};
use crate::type_config::LeaderId;

/// Maximum difference between the leader's timestamps and a majority's clocks. Beyond it, the leader transfers
/// leadership.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5);
/// Limits the slew rate: the leader clock gains or loses at most one second in twenty relative to monotonic time.
const SLEW_DIVISOR: u32 = 20;

/// The status of the leader clock, and its offset from the voters' wall clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockStatus {
    /// Whether this server is the leader and has committed its first timestamp, so that it accepts commands.
    pub is_ready: bool,
    /// Whether a majority of the voters' clocks was within 5 s of the leader clock at the last poll.
    pub has_majority: bool,
    /// How far the lower median of the voters' clocks was ahead of the leader clock at the last poll, in milliseconds.
    pub median_ahead_ms: i64,
}

/// The clock that timestamps log entries. It runs only while this server is the leader.
pub(crate) struct LeaderClock {
    running: Mutex<Option<RunningClock>>,
    status: watch::Sender<ClockStatus>,
}

/// The state of the leader clock while it runs.
#[derive(Clone, Copy, Debug)]
struct RunningClock {
    leader: LeaderId,
    /// The leader clock's reading at the monotonic instant `since`. Later readings are computed from it.
    base: Timestamp,
    since: Instant,
    /// Whether the leader clock is behind the median of the voters' clocks, so that slewing adds `correction`.
    /// Otherwise slewing subtracts it.
    is_behind: bool,
    correction: Duration,
    last: Timestamp,
}

impl RunningClock {
    fn begin(leader: LeaderId, base: Timestamp, since: Instant) -> Self {
        Self { leader, base, since, is_behind: false, correction: Duration::ZERO, last: base }
    }

    /// Returns the clock's reading at `now`.
    fn reading(&self, now: Instant) -> Timestamp {
        let elapsed = now.saturating_duration_since(self.since);
        let slewed = self.correction.min(elapsed / SLEW_DIVISOR);
        let uncorrected = self.base.plus(elapsed);
        let corrected = if self.is_behind { uncorrected.plus(slewed) } else { uncorrected.minus(slewed) };
        corrected.max(self.last)
    }

    /// Starts slewing the leader clock toward `median`, the median of the voters' wall clocks.
    fn slew_toward(&mut self, median: Timestamp, now: Instant) {
        let base = self.reading(now);
        let is_behind = median > base;
        let correction = if is_behind { median.since(base) } else { base.since(median) };
        *self = Self { base, since: now, is_behind, correction, ..*self };
    }
}

impl LeaderClock {
    pub(crate) fn new() -> Self {
        Self { running: Mutex::new(None), status: watch::Sender::new(ClockStatus::default()) }
    }

    /// Returns this leader's ID and the timestamp for a new log entry, or `None` if the clock is not running.
    pub(crate) fn stamp(&self) -> Option<(LeaderId, Timestamp)> {
        let mut running = self.running.lock();
        let running = running.as_mut()?;
        let stamp = running.reading(Instant::now());
        running.last = stamp;
        Some((running.leader, stamp))
    }

    /// Subscribes to the clock's status.
    pub(crate) fn status(&self) -> watch::Receiver<ClockStatus> {
        self.status.subscribe()
    }

    fn start(&self, running: RunningClock) {
        *self.running.lock() = Some(running);
        self.status.send_replace(ClockStatus { is_ready: true, has_majority: true, median_ahead_ms: 0 });
    }

    fn stop(&self) {
        *self.running.lock() = None;
        self.status.send_replace(ClockStatus::default());
    }

    /// Slews the leader clock toward `median`, the median of the voters' wall clocks, and publishes the current offset
    /// in the clock's status.
    fn slew_toward(&self, median: Timestamp, has_majority: bool) {
        let mut running = self.running.lock();
        let Some(running) = running.as_mut() else { return };

        let now = Instant::now();
        let reading = running.reading(now);
        running.slew_toward(median, now);

        let ahead = millis(median.since(reading));
        let behind = millis(reading.since(median));
        self.status.send_replace(ClockStatus { is_ready: true, has_majority, median_ahead_ms: ahead - behind });
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Timestamp = Timestamp(3_600_000);

    fn clock() -> (Instant, RunningClock) {
        let start = Instant::now();
        (start, RunningClock::begin(LeaderId { term: 1, node_id: 1 }, HOUR, start))
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn clock_advances_with_monotonic_time() {
        let (start, clock) = clock();
        assert_eq!(clock.reading(start + seconds(30)), HOUR.plus(seconds(30)));
    }

    #[test]
    fn clock_behind_the_median_speeds_up_until_it_catches_up() {
        let (start, mut clock) = clock();
        clock.slew_toward(HOUR.plus(seconds(2)), start);
        assert_eq!(clock.reading(start + seconds(20)), HOUR.plus(seconds(21)));
        assert_eq!(clock.reading(start + seconds(40)), HOUR.plus(seconds(42)));
        assert_eq!(clock.reading(start + seconds(80)), HOUR.plus(seconds(82)));
    }

    #[test]
    fn clock_ahead_of_the_median_slows_down_but_never_goes_backwards() {
        let (start, mut clock) = clock();
        clock.slew_toward(Timestamp(0), start);
        let readings: Vec<Timestamp> = (0..100).map(|step| clock.reading(start + seconds(step))).collect();
        assert!(readings.is_sorted());
        assert_eq!(readings[20], HOUR.plus(seconds(19)));
    }

    #[test]
    fn reading_is_never_before_the_last_issued_timestamp() {
        let (start, mut clock) = clock();
        clock.last = HOUR.plus(seconds(9));
        assert_eq!(clock.reading(start), HOUR.plus(seconds(9)));
    }
}
