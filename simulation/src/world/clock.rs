//! Simulated time: the true time of the run, and each host's wall clock, which can drift and jump.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::time::Timestamp;
use carrack_ports::WallClock;

/// The true time at the start of every run: 2026-01-01 00:00:00 UTC, in milliseconds.
pub const BEGIN: Timestamp = Timestamp(1_767_225_600_000);

/// The true time of a simulation run. Clones share the same clock.
#[derive(Clone, Debug, Default)]
pub struct SimulationClock {
    elapsed_micros: Arc<AtomicU64>,
    /// The total time that all clocks have skipped to simulate long outages, in milliseconds.
    skipped_millis: Arc<AtomicU64>,
}

impl SimulationClock {
    /// Records the elapsed simulated time. The driver calls this after each step.
    pub fn set(&self, elapsed: Duration) {
        self.elapsed_micros.store(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the elapsed simulated time: the calling host's, or outside a host, the time of the last step.
    pub fn micros(&self) -> u64 {
        let of_host = turmoil::sim_elapsed().map(|elapsed| u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX));
        of_host.unwrap_or_else(|| self.elapsed_micros.load(Ordering::Relaxed))
    }

    /// Advances all clocks at once, as if every host had been off for this long.
    pub fn skip(&self, by: Duration) {
        self.skipped_millis.fetch_add(u64::try_from(by.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the total time that [`Self::skip`] has added to all clocks.
    pub fn skipped(&self) -> Duration {
        Duration::from_millis(self.skipped_millis.load(Ordering::Relaxed))
    }

    /// Returns the true time, which clock faults do not affect.
    pub fn now(&self) -> Timestamp {
        Timestamp(BEGIN.0 + self.skipped_millis.load(Ordering::Relaxed) + self.micros() / 1000)
    }
}

/// A host's wall clock, which may differ from the true time.
#[derive(Clone, Debug)]
pub struct HostClock {
    world: SimulationClock,
    /// The offset from the true time in milliseconds. Negative if the clock is behind.
    ahead: Arc<AtomicI64>,
    /// The drift rate in parts per million. Negative if the clock runs slow.
    drift: Arc<AtomicI64>,
    /// When the drift rate was last set, in simulated microseconds.
    drifts_since: Arc<AtomicU64>,
    /// When the clock was last adjusted while it was more than 30 minutes behind, in simulated microseconds. Zero if
    /// that never happened.
    left_far_behind_at: Arc<AtomicU64>,
    /// The largest error that the clock had before any adjustment, in milliseconds.
    max_error: Arc<AtomicU64>,
}

/// A clock that is further behind than this may produce leaves that have already expired. The minimum leaf TTL is an
/// hour.
const FAR_BEHIND_MS: i64 = 3_600_000 / 2;

impl HostClock {
    /// Creates a clock that shows the true time.
    pub fn new(world: SimulationClock) -> Self {
        Self {
            world,
            ahead: Arc::default(),
            drift: Arc::default(),
            drifts_since: Arc::default(),
            left_far_behind_at: Arc::default(),
            max_error: Arc::default(),
        }
    }

    /// Moves the clock by this many milliseconds.
    pub fn step(&self, milliseconds: i64) {
        self.record_error();
        self.ahead.fetch_add(milliseconds, Ordering::Relaxed);
    }

    /// Sets the drift rate from now on, in parts per million.
    pub fn set_drift(&self, parts_per_million: i64) {
        self.ahead.fetch_add(self.drifted(), Ordering::Relaxed);
        self.drifts_since.store(self.world.micros(), Ordering::Relaxed);
        self.drift.store(parts_per_million, Ordering::Relaxed);
    }

    /// Resets the clock to the true time and stops its drift.
    pub fn heal(&self) {
        self.record_error();
        self.drift.store(0, Ordering::Relaxed);
        self.ahead.store(0, Ordering::Relaxed);
    }

    /// Returns the total time that all clocks of the run have skipped.
    pub fn skipped(&self) -> Duration {
        self.world.skipped()
    }

    /// Returns how many milliseconds the clock is ahead of the true time.
    pub fn ahead(&self) -> i64 {
        self.ahead.load(Ordering::Relaxed) + self.drifted()
    }

    /// Whether the clock was more than 30 minutes behind at any time in the last `within`.
    pub fn was_far_behind(&self, within: Duration) -> bool {
        let left_at = self.left_far_behind_at.load(Ordering::Relaxed);
        let since = Duration::from_micros(self.world.micros().saturating_sub(left_at));
        self.ahead() < -FAR_BEHIND_MS || (left_at > 0 && since <= within)
    }

    /// Returns the largest error that the clock has ever had, in either direction.
    pub fn max_error(&self) -> Duration {
        Duration::from_millis(self.max_error.load(Ordering::Relaxed).max(self.ahead().unsigned_abs()))
    }

    fn record_error(&self) {
        self.max_error.fetch_max(self.ahead().unsigned_abs(), Ordering::Relaxed);
        if self.ahead() < -FAR_BEHIND_MS {
            self.left_far_behind_at.store(self.world.micros(), Ordering::Relaxed);
        }
    }

    fn drifted(&self) -> i64 {
        let micros = self.world.micros().saturating_sub(self.drifts_since.load(Ordering::Relaxed));
        let millis = i64::try_from(micros / 1000).unwrap_or(i64::MAX);
        millis.saturating_mul(self.drift.load(Ordering::Relaxed)) / 1_000_000
    }
}

impl WallClock for HostClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.world.now().0.saturating_add_signed(self.ahead()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_and_drift_add_up_until_the_clock_is_healed() {
        let world = SimulationClock::default();
        let clock = HostClock::new(world.clone());

        clock.step(-5000);
        clock.set_drift(1000);
        world.set(Duration::from_secs(1000));
        assert_eq!(world.now().0 - BEGIN.0, 1_000_000);
        assert_eq!(clock.now().0, world.now().0 - 5000 + 1000);

        clock.set_drift(0);
        world.set(Duration::from_secs(2000));
        assert_eq!(clock.ahead(), -4000);

        clock.heal();
        assert_eq!((clock.now(), clock.max_error()), (world.now(), Duration::from_secs(4)));

        world.skip(Duration::from_secs(86_400));
        assert_eq!(clock.now().0, BEGIN.0 + 2_000_000 + 86_400_000);
    }
}
