//! The numbers of one pair in one period.

use std::time::Duration;

use carrack_proto::traffic::{self as wire, Cause};

const CAUSE_COUNT: usize = Cause::Reset as usize + 1;
/// The upper bounds of the latency buckets, in microseconds. The last bucket also has every longer time.
const LATENCY_BOUNDS_US: [u32; 16] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000, 30_000_000,
];

/// It has a fixed size, and every sum saturates. `traffic.proto` describes the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub connections: u32,
    pub requests: u32,
    pub unobserved: u32,
    pub open: u32,
    pub gap_seconds: u32,
    failures: [u32; CAUSE_COUNT],
    latencies: [u32; LATENCY_BOUNDS_US.len()],
}

impl Counts {
    /// Returns the replacement for counts that could not be delivered during `period`.
    pub fn for_gap(period: Duration) -> Self {
        Self { gap_seconds: u32::try_from(period.as_secs()).unwrap_or(u32::MAX).max(1), ..Self::default() }
    }

    pub fn for_open(open: u32) -> Self {
        Self { open, ..Self::default() }
    }

    /// Returns the counts of one request or one connection.
    pub fn for_attempt(is_request: bool) -> Self {
        Self { connections: (!is_request).into(), requests: is_request.into(), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub const fn has_gap(&self) -> bool {
        self.gap_seconds > 0
    }

    pub fn add(&mut self, other: &Self) {
        let own = [&mut self.connections, &mut self.requests, &mut self.unobserved, &mut self.open];
        let own = own.into_iter().chain(&mut self.failures).chain(&mut self.latencies);
        let added = [other.connections, other.requests, other.unobserved, other.open];
        let added = added.into_iter().chain(other.failures).chain(other.latencies);

        for (count, increment) in own.zip(added) {
            *count = count.saturating_add(increment);
        }
        self.gap_seconds = self.gap_seconds.max(other.gap_seconds);
    }

    pub const fn add_failure(&mut self, cause: Cause) {
        self.failures[cause as usize] = self.failures[cause as usize].saturating_add(1);
    }

    pub fn add_latency(&mut self, latency: Duration) {
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| u128::from(*bound) < latency.as_micros());
        let count = &mut self.latencies[bucket.min(LATENCY_BOUNDS_US.len() - 1)];
        *count = count.saturating_add(1);
    }

    pub fn without_latencies(self) -> Self {
        Self { latencies: Default::default(), ..self }
    }

    /// Returns each cause with its number of failures.
    pub fn failures(&self) -> impl Iterator<Item = (Cause, u32)> + use<> {
        (0..).map_while(|number| Cause::try_from(number).ok()).zip(self.failures)
    }

    pub const fn failures_of(&self, cause: Cause) -> u32 {
        self.failures[cause as usize]
    }

    /// Estimates a quantile in milliseconds, by interpolating within its bucket.
    pub fn latency_ms(&self, quantile: f64) -> Option<f64> {
        let rank = quantile * self.latencies.iter().copied().map(f64::from).sum::<f64>();
        let mut below = 0.0;
        let mut lower_bound = 0.0;

        for (count, upper_bound) in self.latencies.map(f64::from).into_iter().zip(LATENCY_BOUNDS_US.map(f64::from)) {
            if count > 0.0 && below + count >= rank {
                let microseconds = lower_bound + (upper_bound - lower_bound) * (rank - below) / count;
                return Some(microseconds.round() / 1000.0);
            }
            below += count;
            lower_bound = upper_bound;
        }
        None
    }

    pub fn to_wire(&self) -> wire::Counts {
        let Self { connections, requests, unobserved, open, gap_seconds, failures, latencies } = *self;
        let failures = without_trailing_zeros(&failures);
        let latencies = without_trailing_zeros(&latencies);
        wire::Counts { connections, requests, unobserved, open, gap_seconds, failures, latencies }
    }

    pub fn from_wire(counts: &wire::Counts) -> Self {
        let wire::Counts { connections, requests, unobserved, open, gap_seconds, .. } = *counts;
        let failures = padded(&counts.failures);
        let latencies = padded(&counts.latencies);
        Self { connections, requests, unobserved, open, gap_seconds, failures, latencies }
    }
}

fn without_trailing_zeros(counts: &[u32]) -> Vec<u32> {
    let length = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
    counts[..length].to_vec()
}

fn padded<const LENGTH: usize>(counts: &[u32]) -> [u32; LENGTH] {
    std::array::from_fn(|index| counts.get(index).copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_in_the_bucket_of_their_rank() {
        let mut counts = Counts::default();
        assert_eq!(counts.latency_ms(0.5), None);

        (0..98).for_each(|_| counts.add_latency(Duration::from_millis(3)));
        (0..2).for_each(|_| counts.add_latency(Duration::from_secs(3600)));

        assert!((2.5..=5.0).contains(&counts.latency_ms(0.5).unwrap()));
        assert!(counts.latency_ms(0.99).unwrap() > 10_000.0);
    }

    #[test]
    fn every_cause_has_a_counter_that_survives_encoding_and_saturates() {
        assert!(Cause::try_from(i32::try_from(CAUSE_COUNT).unwrap()).is_err());

        let mut counts = Counts { requests: u32::MAX, ..Counts::default() };
        counts.add_failure(Cause::Reset);
        counts.add(&Counts::from_wire(&counts.to_wire()));

        assert_eq!(counts.requests, u32::MAX);
        assert_eq!(counts.failures().last(), Some((Cause::Reset, 2)));
    }
}
