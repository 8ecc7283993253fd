//! Computes the time that a majority of the voters' wall clocks agrees on.

use std::time::Duration;

use carrack_authority::{id::NodeId, time::Timestamp};

use super::CLOCK_SKEW_MAX;

/// A summary of the voters' wall clock readings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterClocks {
    /// Total number of voters.
    pub voters: usize,
    /// Number of voters that responded.
    pub responding: usize,
    /// The lower median of the readings, if the clocks of a majority of all voters are within 5 s of it.
    pub agreed: Option<Timestamp>,
    /// The clock reading of each voter that responded.
    pub read: Vec<(NodeId, Timestamp)>,
}

impl VoterClocks {
    /// Returns the servers whose clocks are more than 5 s from the agreed time. Each comes with its offset in
    /// milliseconds, which is positive if the clock is ahead.
    pub fn skewed(&self) -> impl Iterator<Item = (NodeId, i64)> + '_ {
        let agreed = self.agreed.into_iter();
        let ahead =
            agreed.flat_map(|agreed| self.read.iter().map(move |(node, clock)| (*node, offset_ms(*clock, agreed))));
        ahead.filter(|(_, ahead)| u128::from(ahead.unsigned_abs()) > CLOCK_SKEW_MAX.as_millis())
    }
}

/// Returns how far `clock` is ahead of `other`, in milliseconds.
fn offset_ms(clock: Timestamp, other: Timestamp) -> i64 {
    i64::try_from(clock.0).unwrap_or(i64::MAX).saturating_sub(i64::try_from(other.0).unwrap_or(i64::MAX))
}

/// The clock readings of the voters that responded, adjusted to the same instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockReadings {
    /// Total number of voters, including those that did not respond.
    pub(super) voters: usize,
    /// The node ID and clock reading of each voter that responded.
    pub(super) responses: Vec<(u64, Timestamp)>,
}

impl ClockReadings {
    /// Returns the lower median of the voters' clock readings, or `None` unless a majority responded. With three
    /// readings, a single wrong clock cannot determine the result. With two, the earlier one is used.
    pub(super) fn lower_median(&self) -> Option<Timestamp> {
        if !self.is_majority(self.responses.len()) {
            return None;
        }

        let mut clocks: Vec<Timestamp> = self.responses.iter().map(|(_, clock)| *clock).collect();
        clocks.sort();
        clocks.get((clocks.len() - 1) / 2).copied()
    }

    /// Returns `true` if the clocks of a majority are within `distance` of `stamp`.
    pub(super) fn has_majority_near(&self, stamp: Timestamp, distance: Duration) -> bool {
        let near = self.responses.iter().filter(|(_, clock)| time_difference(*clock, stamp) <= distance);
        self.is_majority(near.count())
    }

    /// Returns the voters whose clocks are within `distance` of `stamp`.
    pub(super) fn near(&self, stamp: Timestamp, distance: Duration) -> impl Iterator<Item = u64> + '_ {
        let near = self.responses.iter().filter(move |(_, clock)| time_difference(*clock, stamp) <= distance);
        near.map(|(node, _)| *node)
    }

    /// Applies the conversion `to` to every voter's clock reading.
    pub(super) fn map(self, to: impl Fn(Timestamp) -> Timestamp) -> Self {
        Self { responses: self.responses.into_iter().map(|(node, clock)| (node, to(clock))).collect(), ..self }
    }

    /// Summarizes the readings for operators, including whether a majority of all voters agrees on the time.
    pub(crate) fn summary(&self) -> VoterClocks {
        let agreed = self.lower_median().filter(|median| self.has_majority_near(*median, CLOCK_SKEW_MAX));
        let mut read: Vec<_> = self.responses.iter().map(|(node, clock)| (NodeId(*node), *clock)).collect();
        read.sort();
        VoterClocks { voters: self.voters, responding: self.responses.len(), agreed, read }
    }

    fn is_majority(&self, count: usize) -> bool {
        count * 2 > self.voters
    }
}

/// Returns the absolute difference between two timestamps.
pub(super) fn time_difference(one: Timestamp, other: Timestamp) -> Duration {
    one.since(other).max(other.since(one))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(voters: usize, clocks: &[u64]) -> ClockReadings {
        ClockReadings { voters, responses: (1..).zip(clocks.iter().map(|clock| Timestamp(*clock))).collect() }
    }

    #[test]
    fn lower_median_requires_readings_from_a_majority() {
        let cases: [(usize, &[u64], Option<u64>); 8] = [
            (1, &[7], Some(7)),
            (3, &[5], None),
            (3, &[9, 5], Some(5)),
            (3, &[9, 5, 7], Some(7)),
            (3, &[9, 9, 1], Some(9)),
            (2, &[5], None),
            (5, &[4, 3, 2], Some(3)),
            (4, &[1, 2], None),
        ];
        for (voters, clocks, expected) in cases {
            assert_eq!(readings(voters, clocks).lower_median(), expected.map(Timestamp), "{voters} {clocks:?}");
        }
    }

    #[test]
    fn clocks_agree_when_those_of_a_majority_of_all_voters_are_near() {
        let second = 1000;
        let agreed = |voters, clocks: &[u64]| readings(voters, clocks).summary().agreed;
        assert_eq!(agreed(3, &[100 * second, 104 * second, 900 * second]), Some(Timestamp(104 * second)));
        assert_eq!(agreed(3, &[100 * second, 104 * second]), Some(Timestamp(100 * second)));
        assert_eq!(agreed(3, &[100 * second, 200 * second, 300 * second]), None);
        assert_eq!(agreed(5, &[100 * second, 100 * second]), None);
    }

    #[test]
    fn a_majority_is_counted_among_all_voters() {
        let near =
            |voters, clocks| readings(voters, clocks).has_majority_near(Timestamp(100), Duration::from_millis(5));
        assert!(near(3, &[95, 105, 900]));
        assert!(!near(3, &[94, 100, 106]));
        assert!(!near(5, &[100, 100]));
    }
}
