//! Tracks how cluster time (the time in the replicated log) relates to the servers' clocks. Cluster time never moves
//! backward automatically. If a majority of clocks were temporarily ahead, cluster time stays ahead after they are
//! corrected, and certificates are dated by the servers' clocks until the two agree again.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{parameters::Parameters, time::Timestamp};

/// The largest skew that is ignored, because clocks are compared over a network.
pub const AHEAD_MIN: Duration = Duration::from_secs(5);
/// How far cluster time may be ahead of the servers' clocks before issuance stops. Up to this skew, certificates are
/// dated by the servers' clocks and are valid immediately.
pub const AHEAD_MAX: Duration = Duration::from_secs(86_400);
/// Maximum number of recorded time jumps. The longest jumps are kept, so that a majority can set them back.
const JUMPS_MAX: usize = 16;
/// The allowed difference between the time in an operator's set-back command and the clock time that the leader
/// recorded.
const SET_BACK_TOLERANCE: Duration = Duration::from_secs(60);

/// The replicated record of clock skew and of jumps in cluster time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "LogClock")]
pub struct ClusterClock {
    /// How far cluster time is ahead of the lower median of a majority's clocks, as recorded by a leader. Zero if they
    /// agree.
    pub ahead: Duration,
    /// The offset of log entry timestamps from cluster time. It grows each time that cluster time is set back.
    pub set_back_by: Duration,
    /// Forward jumps of more than a minute in cluster time, oldest first.
    pub jumps: Vec<TimeJump>,
}

/// A forward jump in cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Jump")]
pub struct TimeJump {
    /// Cluster time before the jump.
    pub from: Timestamp,
    /// Cluster time after the log entry that caused the jump.
    pub to: Timestamp,
}

impl ClusterClock {
    /// Converts a log entry's timestamp to cluster time.
    pub fn to_cluster_time(&self, stamp: Timestamp) -> Timestamp {
        stamp.minus(self.set_back_by)
    }

    /// Converts cluster time to a log entry's timestamp.
    pub fn to_entry_stamp(&self, time: Timestamp) -> Timestamp {
        time.plus(self.set_back_by)
    }

    /// Converts the cluster time `now` to the time on the servers' clocks.
    pub fn to_wall_time(&self, now: Timestamp) -> Timestamp {
        now.minus(self.ahead)
    }

    /// Returns whether a certificate is not valid yet by the servers' clocks, at cluster time `now`. Such a certificate
    /// was issued while the clocks were ahead.
    pub fn is_postdated(&self, not_before: Timestamp, now: Timestamp) -> bool {
        not_before > self.to_wall_time(now)
    }

    /// Returns the start time and TTL with which to sign a CA certificate that must be valid for `ttl` after cluster
    /// time `now`.
    ///
    /// Like its leaves, the certificate is dated by the servers' clocks. Backdating alone is not enough: a certificate
    /// with a TTL of hours is backdated by only minutes, while cluster time may be a day ahead. If the skew exceeds a
    /// day, no leaves are issued, and the TTL is not extended by a skew that could be years.
    pub fn ca_validity(&self, now: Timestamp, ttl: Duration) -> (Timestamp, Duration) {
        let clocks = if self.is_too_far_ahead() { now } else { self.to_wall_time(now) };
        (clocks, ttl.saturating_add(now.since(clocks)))
    }

    /// Returns the time at which to validate other servers' certificates: cluster time `now`, minus the jumps that the
    /// servers' clocks have since undone.
    ///
    /// By cluster time those certificates could appear expired, which would lock out the servers that are needed to set
    /// the time back. Clocks that moved backward without an earlier jump have no effect on the result.
    pub fn without_wrong_jumps(&self, now: Timestamp, local_time: Timestamp) -> Timestamp {
        let jumps = self.jumps.iter().filter(|jump| jump.from > Timestamp::EPOCH);
        let length = |jump: &TimeJump| jump.to.since(jump.from);
        let recorded = self.ahead.min(jumps.clone().map(length).sum());

        // A server that was down, or that joins with an older snapshot, has not applied the correction yet. Only its
        // own clock shows that a jump was wrong.
        let in_future = jumps.filter(|jump| jump.to > local_time).map(length).sum();

        now.minus(recorded.max(in_future))
    }

    /// Returns whether cluster time is so far ahead of the servers' clocks that issuance stops.
    pub fn is_too_far_ahead(&self) -> bool {
        self.ahead > AHEAD_MAX
    }

    /// Returns whether cluster time is too unreliable to decide that anything has expired.
    pub fn is_unreliable(&self, now: Timestamp) -> bool {
        self.is_too_far_ahead() || self.recent_jumps(now).any(|length| length > AHEAD_MAX)
    }

    /// Returns a conservative expiry cutoff for cluster time `now`. Anything that expired by the cutoff is safe to
    /// delete.
    ///
    /// All servers may have started with wrong clocks that will soon be corrected. Deleting by cluster time could then
    /// lose a revocation, or the root of certificates that are still valid.
    pub(crate) fn expiry_cutoff(&self, now: Timestamp) -> Timestamp {
        if self.is_unreliable(now) {
            return Timestamp::EPOCH;
        }
        now.minus(self.ahead.max(self.recent_jumps(now).sum()))
    }

    /// Returns the length of each jump in cluster time within the last hour. Time skipped by later jumps does not count
    /// toward the hour, because clocks cannot be corrected while the datacenter is down.
    fn recent_jumps(&self, now: Timestamp) -> impl Iterator<Item = Duration> {
        let skipped_since = |jump: &TimeJump| -> Duration {
            let later = self.jumps.iter().filter(|later| later.from >= jump.to);
            later.map(|later| later.to.since(later.from)).sum()
        };
        let grace = Parameters::current().clock_jump_grace;
        let is_recent = move |jump: &&TimeJump| now.since(jump.to).saturating_sub(skipped_since(jump)) <= grace;

        // Ignore the initial jump from the epoch when the datacenter is bootstrapped. No records existed before it.
        let recent = self.jumps.iter().filter(|jump| jump.from > Timestamp::EPOCH).filter(is_recent);
        recent.map(|jump| jump.to.since(jump.from))
    }

    /// Records that cluster time jumped forward by more than a minute.
    pub(crate) fn record_jump(&mut self, from: Timestamp, to: Timestamp) {
        self.jumps.push(TimeJump { from, to });

        let length = |(_, jump): &(usize, &TimeJump)| jump.to.since(jump.from);
        if self.jumps.len() > JUMPS_MAX
            && let Some((shortest, _)) = self.jumps.iter().enumerate().min_by_key(length)
        {
            self.jumps.remove(shortest);
        }
    }

    /// Returns the time to which cluster time may be set back when the servers' clocks read `clocks`. The result is
    /// never earlier than the start of the jump that overtook the clocks.
    pub(crate) fn set_back_target(&self, clocks: Timestamp) -> Option<Timestamp> {
        Some(clocks.max(self.jump_past(clocks)?.from))
    }

    /// Returns the first recorded jump that moved cluster time past `clocks`, the time on the servers' clocks.
    pub(crate) fn jump_past(&self, clocks: Timestamp) -> Option<TimeJump> {
        self.jumps.iter().find(|jump| jump.to > clocks).copied()
    }

    pub(crate) fn set_back(&mut self, from: Timestamp, to: Timestamp) {
        self.set_back_by += from.since(to);
        self.ahead = Duration::ZERO;
        self.jumps.retain(|jump| jump.to <= to);
    }
}

/// Returns whether `clocks`, the time in an operator's set-back command, is consistent with the skew that the leader
/// recorded at cluster time `now`.
pub fn matches_recorded_skew(clock: &ClusterClock, now: Timestamp, clocks: Timestamp) -> bool {
    let recorded = clock.to_wall_time(now);
    clocks.since(recorded).max(recorded.since(clocks)) <= SET_BACK_TOLERANCE
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Parameters::DEFAULT.clock_jump_grace;
    const DAY: Duration = Duration::from_secs(86_400);
    const START: Timestamp = Timestamp(1_000_000_000_000);

    /// Returns a clock that ran for a year and then jumped by ten years.
    fn jumped() -> ClusterClock {
        let mut clock = ClusterClock::default();
        clock.record_jump(Timestamp::EPOCH, START);
        clock.record_jump(START.plus(DAY * 365), START.plus(DAY * 4015));
        clock
    }

    #[test]
    fn set_back_target_is_never_before_the_start_of_the_jump() {
        let clock = jumped();
        assert_eq!(clock.set_back_target(START.plus(DAY * 366)), Some(START.plus(DAY * 366)));
        assert_eq!(clock.set_back_target(START.plus(DAY * 300)), Some(START.plus(DAY * 365)));
        assert_eq!(clock.set_back_target(START.plus(DAY * 4015)), None);

        // The datacenter was bootstrapped with clocks that were ahead.
        assert_eq!(clock.set_back_target(START.minus(DAY)), Some(START.minus(DAY)));
    }

    #[test]
    fn peers_are_validated_without_a_jump_that_the_local_clock_has_not_reached() {
        let clock = jumped();
        let now = START.plus(DAY * 4016);

        assert_eq!(clock.without_wrong_jumps(now, START.plus(DAY * 366)), START.plus(DAY * 366));
        assert_eq!(clock.without_wrong_jumps(now, START.plus(DAY * 4015)), now);

        // A slow clock cannot undo more than the jump.
        assert_eq!(clock.without_wrong_jumps(now, Timestamp::EPOCH), START.plus(DAY * 366));
    }

    #[test]
    fn entry_timestamps_stay_continuous_after_a_set_back() {
        let mut clock = jumped();
        let from = START.plus(DAY * 4015);
        let to = START.plus(DAY * 366);
        clock.ahead = from.since(to);
        assert!(clock.is_too_far_ahead() && clock.is_unreliable(from));

        clock.set_back(from, to);
        assert_eq!((clock.to_cluster_time(from), clock.to_entry_stamp(to), clock.ahead), (to, from, Duration::ZERO));
        assert!(!clock.is_unreliable(to));
        assert_eq!(clock.set_back_target(to), None);
    }

    #[test]
    fn certificate_validation_ignores_a_jump_that_the_clocks_have_undone() {
        let mut clock = jumped();
        let now = START.plus(DAY * 4015);
        assert_eq!(clock.without_wrong_jumps(now, now), now, "the datacenter was down for ten years");

        clock.ahead = DAY * 3650;
        assert_eq!(clock.without_wrong_jumps(now, now), START.plus(DAY * 365));

        clock.jumps.clear();
        assert_eq!(
            clock.without_wrong_jumps(now, now),
            now,
            "the clocks moved backward without a jump in cluster time"
        );
    }

    #[test]
    fn ca_certificate_starts_by_wall_time_and_expires_by_cluster_time() {
        let mut clock = ClusterClock::default();
        let hour = Duration::from_secs(3600);
        assert_eq!(clock.ca_validity(START, hour), (START, hour));

        clock.ahead = hour * 20;
        assert_eq!(clock.ca_validity(START, hour), (START.minus(hour * 20), hour * 21));

        clock.ahead = DAY * 365;
        assert_eq!(clock.ca_validity(START, hour), (START, hour), "a skew of a year must not extend the TTL");
    }

    #[test]
    fn cluster_time_is_unreliable_for_an_hour_after_a_long_jump() {
        let clock = jumped();
        let at = START.plus(DAY * 4015);
        assert!(clock.is_unreliable(at.plus(GRACE)));
        assert!(!clock.is_unreliable(at.plus(GRACE + Duration::from_millis(1))));

        let mut suspended = jumped();
        suspended.record_jump(at.plus(GRACE / 2), at.plus(GRACE * 3));
        assert!(
            suspended.is_unreliable(at.plus(GRACE * 3)),
            "time skipped by a later jump does not count toward the grace period"
        );
        assert!(!suspended.is_unreliable(at.plus(GRACE * 4)));

        let mut bootstrapped = ClusterClock::default();
        bootstrapped.record_jump(Timestamp::EPOCH, START);
        assert!(!bootstrapped.is_unreliable(START));
    }

    #[test]
    fn expiry_cutoff_excludes_a_short_jump_for_an_hour() {
        let mut clock = ClusterClock::default();
        clock.record_jump(Timestamp::EPOCH, START);
        let before = START.plus(DAY);
        let hours = Duration::from_secs(20 * 3600);
        let at = before.plus(hours);
        assert_eq!(clock.expiry_cutoff(before), before);

        clock.record_jump(before, at);
        assert_eq!(clock.expiry_cutoff(at.plus(GRACE)), before.plus(GRACE));
        assert_eq!(clock.expiry_cutoff(at.plus(GRACE * 2)), at.plus(GRACE * 2), "the clocks confirm the jump");

        clock.ahead = hours;
        assert_eq!(clock.expiry_cutoff(at.plus(GRACE * 2)), before.plus(GRACE * 2), "the clocks contradict the jump");
    }

    #[test]
    fn only_the_latest_jumps_are_kept() {
        let mut clock = ClusterClock::default();
        (0..100).for_each(|day| clock.record_jump(START.plus(DAY * day), START.plus(DAY * (day + 1))));
        assert_eq!(clock.jumps.len(), JUMPS_MAX);
        assert_eq!(clock.set_back_target(START), Some(START.plus(DAY * 84)));

        clock.record_jump(START.plus(DAY * 100), START.plus(DAY * 100 + GRACE));
        assert_eq!(
            clock.set_back_target(START),
            Some(START.plus(DAY * 84)),
            "a short jump must not evict a longer one"
        );
    }
}
