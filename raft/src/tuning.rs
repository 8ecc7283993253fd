//! Raft timeouts and size limits. The defaults suit servers with two busy cores, where a one-second pause must not
//! trigger an election.

use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy, StepDownPolicy};

use crate::{log_store::LogRetention, network::PeerTimeouts, proposer::InFlightLimits};

/// How long a leader that has lost its quorum suppresses heartbeats, in multiples of the maximum election timeout.
/// openraft requires at least two: one for a follower's leader lease to expire, and one for a candidate to request
/// votes.
const QUORUM_LOSS_PAUSE_FACTOR: u32 = 4;

/// Raft timeouts and size limits that an operator or a test may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// Interval between heartbeats from an idle leader.
    pub heartbeat: Duration,
    /// Minimum election timeout: the shortest time without leader contact before a follower starts an election.
    pub election_min: Duration,
    /// Maximum election timeout.
    pub election_max: Duration,
    /// Number of log entries between snapshots.
    pub entries_per_snapshot: u64,
    /// A snapshot is taken early when the commands applied since the last snapshot exceed this size, and also a
    /// quarter of the size of that snapshot.
    pub snapshot_at_bytes: usize,
    /// A log that exceeds `snapshot_at_bytes`, and has grown by less than a sixteenth of that size for this long, is
    /// compacted to that sixteenth.
    pub quiet_period: Duration,
    /// Number of entries retained after a snapshot covers them, for followers that lag slightly.
    pub entries_kept: u64,
    /// Maximum bytes of commands in the retained entries.
    pub bytes_kept: usize,
    /// Maximum bytes of commands retained for a responsive follower that has not caught up. On a slow link, it first
    /// receives a snapshot and then needs the entries written in the meantime.
    pub bytes_kept_for_slow: usize,
    /// Maximum time that a snapshot transfer may make no progress. The transfer has no overall deadline.
    pub snapshot_silence: Duration,
    /// Maximum number of entries that the leader has proposed but not yet applied.
    pub entries_in_flight: usize,
    /// Maximum number of forwarded batches that await the leader's response.
    pub forwards_in_flight: usize,
    /// Timeout for the leader's response to a forwarded batch.
    pub forward_timeout: Duration,
    /// Interval at which the leader polls the voters' clocks.
    pub clock_poll_interval: Duration,
    /// Interval at which servers exchange incarnations and compare state digests. It must be the same on every server.
    pub announcement_interval: Duration,
    /// Minimum time that a server stays leader before it transfers leadership because of clock skew. It must be longer
    /// than an election.
    pub clock_transfer_delay: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_min: Duration::from_millis(1000),
            election_max: Duration::from_millis(2000),
            entries_per_snapshot: 5000,
            snapshot_at_bytes: 16 << 20,
            quiet_period: Duration::from_secs(30),
            entries_kept: 1000,
            bytes_kept: 32 << 20,
            bytes_kept_for_slow: 256 << 20,
            snapshot_silence: Duration::from_secs(60),
            // Commands that arrive during a commit are batched into the next one. With 64 clients, more entries in
            // flight cost 6 % more CPU per certificate.
            entries_in_flight: 1,
            forwards_in_flight: 2,
            forward_timeout: Duration::from_secs(5),
            clock_poll_interval: Duration::from_secs(5),
            announcement_interval: Duration::from_secs(60),
            clock_transfer_delay: Duration::from_secs(15),
        }
    }
}

impl Tuning {
    pub(crate) fn config(&self) -> Result<Config, ConfigError> {
        let config = Config {
            cluster_name: "carrack".to_owned(),
            // `send_heartbeats` determines the actual heartbeat interval. openraft uses this value as the timeout of a
            // heartbeat.
            heartbeat_interval: millis(self.heartbeat_timeout()),
            enable_heartbeat: false,
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.entries_per_snapshot),
            // Disable openraft's purging. `LogCompactor` purges the log, and also takes entry sizes into account.
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: 64,
            enable_pre_vote: Some(true),
            // A restarted leader would otherwise campaign immediately, without a pre-vote, and depose its successor.
            enable_leader_restore: Some(false),
            removed_leader_step_down: StepDownPolicy::After(millis(self.heartbeat)),
            // A leader without a quorum alternately suppresses and sends heartbeats for this long. During the pause, a
            // follower that it can still reach is free to vote. One pause allows for a split vote and for a candidate
            // whose log is too short.
            quorum_loss_probe_interval: Some(millis(self.election_max * QUORUM_LOSS_PAUSE_FACTOR)),
            ..Config::default()
        };
        config.validate()
    }

    /// Returns the longest heartbeat timeout that openraft accepts: just below the minimum election timeout, which is
    /// also the timeout of a vote.
    fn heartbeat_timeout(&self) -> Duration {
        self.election_min.saturating_sub(Duration::from_millis(1)).max(self.heartbeat)
    }

    /// Returns the longest round-trip time between servers that these timeouts support, with a margin for jitter and
    /// disk writes.
    ///
    /// A vote or a heartbeat must complete within `election_min`. The leader's lease lasts `election_max`, and must
    /// cover one heartbeat interval and two round trips.
    pub(crate) fn round_trip_max(&self) -> Duration {
        (self.election_min / 2).min(self.election_max.saturating_sub(self.heartbeat) * 2 / 5)
    }

    pub(crate) fn log_retention(&self) -> LogRetention {
        LogRetention { entries: self.entries_kept, bytes: self.bytes_kept, bytes_for_slow: self.bytes_kept_for_slow }
    }

    pub(crate) fn peer_timeouts(&self) -> PeerTimeouts {
        PeerTimeouts {
            // This includes the TLS handshake. If it were too short for a busy machine, every connection attempt would
            // time out and no leader could be elected.
            connect: self.election_min * CONNECT_TIMEOUT_FACTOR,
            keep_alive: self.election_max,
            call: self.election_max,
            snapshot_silence: self.snapshot_silence,
        }
    }

    pub(crate) fn in_flight_limits(&self) -> InFlightLimits {
        InFlightLimits {
            entries: self.entries_in_flight.max(1),
            forwards: self.forwards_in_flight.max(1),
            forward_timeout: self.forward_timeout,
        }
    }
}

/// Timeout for connecting, including the TLS handshake, in multiples of the minimum election timeout.
const CONNECT_TIMEOUT_FACTOR: u32 = 5;

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
