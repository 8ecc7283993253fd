//! Computes one pair's figures from the counts of its two sides, which have both seen most of the traffic.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::time::Timestamp;
use carrack_base::live_traffic::{Cause, Counts, REPORT_INTERVAL, Role, cause_name};
use carrack_client::live_traffic::{EdgeHealth, LiveEdge, TrafficMinute};
use carrack_proto::traffic::Series;

use super::Gaps;
use crate::agent_feed::live_traffic::{MINUTE, MINUTES, WINDOW};

const HEALTHY_SUCCESS_RATE_MIN: f64 = 0.99;
const FAILING_SUCCESS_RATE_MAX: f64 = 0.5;

/// The counts of one period.
#[derive(Clone, Copy, Default)]
pub(super) struct BothSides {
    source: Counts,
    destination: Counts,
}

impl BothSides {
    fn add(&mut self, role: Role, counts: &Counts) {
        match role {
            Role::Source => self.source.add(counts),
            Role::Destination => self.destination.add(counts),
        }
    }

    fn plus(mut self, other: &Self) -> Self {
        self.source.add(&other.source);
        self.destination.add(&other.destination);
        self
    }

    /// Counts a failure once, although both sides may have reported it.
    pub(super) fn failures_of(&self, cause: Cause) -> u64 {
        let source = self.source.failures_of(cause);
        let destination = self.destination.failures_of(cause);
        if cause != Cause::Reset {
            return source.max(destination).into();
        }

        // The source sees most of the destination's refusals only as a reset.
        let refusals = self.destination.failures().filter(|(cause, _)| !is_of_request(*cause));
        u64::from(source).saturating_sub(refusals.map(|(_, count)| u64::from(count)).sum())
    }

    fn failures(&self) -> impl Iterator<Item = (Cause, u64)> {
        self.source.failures().map(|(cause, _)| (cause, self.failures_of(cause))).filter(|(_, count)| *count > 0)
    }

    /// Returns the attempts and how many of them failed. A refused connection counts as one failed request.
    fn totals(&self, counts_requests: bool) -> (u64, u64) {
        let failed = self.failures().map(|(_, count)| count).sum();
        let refused: u64 = self.failures().filter(|(cause, _)| !is_of_request(*cause)).map(|(_, count)| count).sum();

        let connections = self.source.connections.max(self.destination.connections).into();
        let total = if counts_requests { u64::from(self.destination.requests) + refused } else { connections };
        (total.max(failed), failed)
    }

    /// Like [`Self::totals`], without what the other side has already reported in the `previous` period.
    fn totals_after(&self, previous: &Self, counts_requests: bool) -> (u64, u64) {
        let (total_before, failed_before) = previous.totals(counts_requests);
        let (total, failed) = previous.plus(self).totals(counts_requests);

        let failed = failed.saturating_sub(failed_before);
        (total.saturating_sub(total_before).max(failed), failed)
    }

    const fn has_gap(&self) -> bool {
        self.source.has_gap() || self.destination.has_gap()
    }
}

const fn is_of_request(cause: Cause) -> bool {
    matches!(cause, Cause::DeniedRequest | Cause::ServerError | Cause::InvalidRequest)
}

/// The merged series of one pair.
#[derive(Default)]
pub(super) struct EdgeCounts {
    pub(super) is_plaintext: bool,
    pub(super) window: BothSides,
    /// The ages of the window's reports, in seconds.
    report_ages: BTreeSet<u64>,
    /// The current minute comes first.
    minutes: [BothSides; MINUTES],
    /// The earliest last report of an agent that is disconnected now.
    silent_since: Option<Timestamp>,
}

impl EdgeCounts {
    pub(super) fn add(&mut self, role: Role, series: &Series, silent_since: Option<Timestamp>) {
        self.window.add(role, &series.window.as_ref().map(Counts::from_wire).unwrap_or_default());
        self.report_ages.extend(&series.report_ages);
        self.silent_since = self.silent_since.into_iter().chain(silent_since).min();

        for (distance, counts) in &series.minutes {
            if let Some(minute) = usize::try_from(*distance).ok().and_then(|index| self.minutes.get_mut(index)) {
                minute.add(role, &Counts::from_wire(counts));
            }
        }
    }

    /// Returns an edge without its ends and its verdict.
    pub(super) fn into_edge(self, gaps: &Gaps, now: Timestamp) -> LiveEdge {
        let BothSides { source, destination } = self.window;
        let (connections, _) = self.window.totals(false);

        // A pair can also use a port that is not HTTP, or its destination's reports can lag behind the source's.
        let had_requests = self.minutes.iter().any(|minute| minute.destination.requests > 0);
        let counts_requests = destination.requests > 0 || (had_requests && connections == 0);

        let mut failures = BTreeMap::new();
        for (cause, count) in self.history().failures() {
            failures.insert(cause_name(cause).to_owned(), count);
        }

        let edge = LiveEdge {
            uses_mtls: !self.is_plaintext,
            unit: if counts_requests { "requests" } else { "connections" }.into(),
            failures,
            minutes: self.describe_minutes(counts_requests, gaps, now),
            ..LiveEdge::default()
        };

        let (total, failed) = self.window.totals(counts_requests);
        let is_incomplete = gaps.affects_window || self.window.has_gap() || self.silent_since.is_some();
        if total == 0 && is_incomplete {
            return edge;
        }

        // An agent knows that it has allowed a client of Envoy, but not whether the application then responded.
        let knows_outcomes = destination.unobserved == 0 || (!counts_requests && source.connections > 0);
        let success_rate =
            (total > 0 && (knows_outcomes || failed == total)).then(|| 1.0 - failed as f64 / total as f64);
        let timed = if counts_requests { destination } else { source };

        LiveEdge {
            health: health(total, failed, success_rate.is_some() && !is_incomplete),
            rate: (!is_incomplete).then(|| total as f64 / self.covered_seconds() as f64),
            success_rate,
            latency_p50_ms: timed.latency_ms(0.5),
            latency_p99_ms: timed.latency_ms(0.99),
            open_connections: (destination.unobserved == 0 || source.connections > 0)
                .then(|| source.open.max(destination.open).into()),
            ..edge
        }
    }

    /// Traffic that has started within the window covers only a part of it. Its rate would otherwise be too low.
    fn covered_seconds(&self) -> u64 {
        let interval = REPORT_INTERVAL.as_secs();

        match (self.report_ages.first(), self.report_ages.last()) {
            (Some(newest), Some(oldest)) if *newest < interval => (oldest - newest + interval).min(WINDOW.as_secs()),
            _ => WINDOW.as_secs(),
        }
    }

    fn history(&self) -> BothSides {
        self.minutes.iter().fold(BothSides::default(), BothSides::plus)
    }

    fn describe_minutes(&self, counts_requests: bool, gaps: &Gaps, now: Timestamp) -> Vec<TrafficMinute> {
        let minute_of = |time: Timestamp| time.seconds() / MINUTE.as_secs();
        let mut described = Vec::new();

        for (distance, counts) in self.minutes.iter().enumerate().rev() {
            let minute = minute_of(now).saturating_sub(distance as u64);
            let lacks_server = minute <= minute_of(gaps.complete_since);
            let lacks_agent = self.silent_since.is_some_and(|time| minute >= minute_of(time));

            let previous = self.minutes.get(distance + 1).copied().unwrap_or_default();
            let (total, failed) = counts.totals_after(&previous, counts_requests);
            described.push(TrafficMinute { total, failed, has_gap: counts.has_gap() || lacks_server || lacks_agent });
        }
        described
    }
}

/// Failures count even in incomplete data, but only complete data can show that a pair is healthy.
fn health(total: u64, failed: u64, is_complete: bool) -> EdgeHealth {
    if total == 0 {
        return EdgeHealth::Idle;
    }

    let success_rate = 1.0 - failed as f64 / total as f64;
    if success_rate <= FAILING_SUCCESS_RATE_MAX {
        EdgeHealth::Failing
    } else if success_rate < HEALTHY_SUCCESS_RATE_MIN {
        EdgeHealth::Degraded
    } else if is_complete {
        EdgeHealth::Healthy
    } else {
        EdgeHealth::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_030_000);

    fn counts(connections: u32, requests: u32, failures: &[(Cause, u32)]) -> Counts {
        let mut counts = Counts::default();
        (counts.connections, counts.requests) = (connections, requests);

        for (cause, count) in failures {
            (0..*count).for_each(|_| counts.add_failure(*cause));
        }
        counts
    }

    fn edge(source: Counts, destination: Counts, silent_since: Option<Timestamp>) -> LiveEdge {
        let mut merged = EdgeCounts::default();
        for (role, counts) in [(Role::Source, source), (Role::Destination, destination)] {
            let minutes = [(0, counts.to_wire())].into();
            let series = Series { window: Some(counts.to_wire()), report_ages: vec![4], minutes, ..Series::default() };
            merged.add(role, &series, silent_since);
        }
        merged.into_edge(&Gaps::default(), NOW)
    }

    #[test]
    fn a_denial_that_both_sides_report_counts_once() {
        let edge = edge(counts(20, 0, &[(Cause::Reset, 6)]), counts(20, 0, &[(Cause::Denied, 5)]), None);

        assert_eq!(edge.failures, [("denied".into(), 5), ("reset".into(), 1)].into());
        assert_eq!((edge.rate, edge.success_rate, edge.health), (Some(2.0), Some(0.7), EdgeHealth::Degraded));
    }

    #[test]
    fn denials_that_the_sides_report_in_different_minutes_count_once() {
        let mut merged = EdgeCounts::default();
        for (role, cause, distance) in
            [(Role::Source, Cause::Reset, 3), (Role::Destination, Cause::Denied, 2), (Role::Source, Cause::Reset, 0)]
        {
            let minutes = [(distance, counts(5, 0, &[(cause, 5)]).to_wire())].into();
            merged.add(role, &Series { minutes, ..Series::default() }, None);
        }

        let minutes = merged.into_edge(&Gaps::default(), NOW).minutes;
        let latest = Vec::from_iter(minutes[MINUTES - 4..].iter().map(|minute| (minute.total, minute.failed)));
        assert_eq!(latest, [(5, 5), (0, 0), (0, 0), (5, 5)]);
    }

    #[test]
    fn a_connection_that_never_arrives_counts_as_a_failed_request() {
        let edge = edge(counts(31, 0, &[(Cause::Unreachable, 30)]), counts(1, 10, &[]), None);
        assert_eq!((&*edge.unit, edge.success_rate, edge.health), ("requests", Some(0.25), EdgeHealth::Failing));
    }

    #[test]
    fn the_rate_stays_the_same_when_an_agent_moves_to_another_server() {
        let mut merged = EdgeCounts::default();
        for (requests, report_ages) in [(40, vec![24, 14]), (20, vec![4])] {
            let series = Series { window: Some(counts(0, requests, &[]).to_wire()), report_ages, ..Series::default() };
            merged.add(Role::Destination, &series, None);
        }
        assert_eq!(merged.into_edge(&Gaps::default(), NOW).rate, Some(2.0));
    }

    #[test]
    fn missing_data_is_never_healthy_or_idle() {
        let mut allowed_only = counts(10, 0, &[]);
        allowed_only.unobserved = 10;
        let of_envoy = edge(Counts::default(), allowed_only, None);
        assert_eq!((of_envoy.rate, of_envoy.success_rate, of_envoy.health), (Some(1.0), None, EdgeHealth::Unknown));

        let silent = edge(Counts::default(), Counts::default(), Some(NOW.minus(MINUTE)));
        assert_eq!((silent.rate, silent.health), (None, EdgeHealth::Unknown));
        assert_eq!(silent.minutes.iter().filter(|minute| minute.has_gap).count(), 2);

        assert_eq!(edge(counts(10, 0, &[]), Counts::for_gap(MINUTE), None).health, EdgeHealth::Unknown);
    }
}
