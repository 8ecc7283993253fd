//! Latency samples, with their rate and percentiles.

use std::time::Duration;

/// Latency samples in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latencies(Vec<Duration>);

impl Latencies {
    /// Sorts the samples.
    pub(crate) fn new(mut latencies: Vec<Duration>) -> Self {
        latencies.sort_unstable();
        Self(latencies)
    }

    /// Returns the number of samples.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the samples per second for a measurement that took `seconds`.
    #[expect(clippy::cast_precision_loss, reason = "an approximate rate is enough")]
    pub(crate) fn rate(&self, seconds: f64) -> f64 {
        self.0.len() as f64 / seconds
    }

    /// Returns a percentile in milliseconds, or 0 if there are no samples.
    pub(crate) fn percentile_ms(&self, percent: usize) -> f64 {
        let position = self.0.len() * percent / 100;
        self.0.get(position).or(self.0.last()).map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
    }
}
