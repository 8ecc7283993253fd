//! The numbers of consensus. The defaults suit servers with two busy cores: a pause of a second is no reason for an election.

use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy, StepDownPolicy};

use crate::{log_store::Keep, network::LinkTimings, proposer::InFlight};

/// How many of the longest election timeouts a leader without a majority is silent: openraft wants two at least, until its follower
/// has given it up and until a candidate has asked.
const QUIET_ELECTIONS: u32 = 4;

/// Times and sizes that an operator or a test may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// How often a leader that has nothing to say says so.
    pub heartbeat: Duration,
    /// The shortest silence after which a follower asks for votes.
    pub election_min: Duration,
    /// The longest.
    pub election_max: Duration,
    /// Entries between two snapshots.
    pub entries_per_snapshot: u64,
    /// Bytes of commands since the last snapshot at which one is made early.
    pub snapshot_at_bytes: usize,
    /// Entries that stay in the log behind a snapshot, for followers that are a little behind.
    pub entries_kept: u64,
    /// The most bytes of commands in them.
    pub bytes_kept: usize,
    /// The most bytes of commands that stay for a follower that answers and has not caught up: on a slow link it takes a snapshot, and then
    /// what was written meanwhile.
    pub bytes_kept_for_slow: usize,
    /// The longest that nothing of a snapshot moves on its way to another server. All of it may take any time.
    pub snapshot_silence: Duration,
    /// Entries of this leader that may be in flight.
    pub entries_in_flight: usize,
    /// Messages with forwarded commands that may be in flight.
    pub forwards_in_flight: usize,
    /// The longest that a message with forwarded commands waits for its answer.
    pub forward_timeout: Duration,
    /// How often the leader asks the others for their clocks.
    pub clock_asked_every: Duration,
    /// How often servers tell each other which starts of all servers they know, and compare their states: the same on every server.
    pub told_every: Duration,
    /// The shortest time that a leader whose stamps are not those of a majority leads before it hands over: longer than an election.
    pub clock_handed_over_after: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_min: Duration::from_millis(1000),
            election_max: Duration::from_millis(2000),
            entries_per_snapshot: 5000,
            snapshot_at_bytes: 64 << 20,
            entries_kept: 1000,
            bytes_kept: 32 << 20,
            bytes_kept_for_slow: 256 << 20,
            snapshot_silence: Duration::from_secs(60),
            // Whatever arrives during a commit shares the next one: with 64 clients, more in flight costs 6 % more CPU for each leaf.
            entries_in_flight: 1,
            forwards_in_flight: 2,
            forward_timeout: Duration::from_secs(5),
            clock_asked_every: Duration::from_secs(5),
            told_every: Duration::from_secs(60),
            clock_handed_over_after: Duration::from_secs(15),
        }
    }
}

impl Tuning {
    pub(crate) fn config(&self) -> Result<Config, ConfigError> {
        let config = Config {
            cluster_name: "carrack".to_owned(),
            // `send_heartbeats` sets the pace. openraft uses this value as the timeout of a heartbeat, and a fifth of it as the resolution
            // of the election timer.
            heartbeat_interval: millis(self.heartbeat_timeout()),
            enable_heartbeat: false,
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.entries_per_snapshot),
            // The log is cut by `House`, which counts bytes too.
            max_in_snapshot_log_to_keep: u64::MAX,
            // A follower that lacks more than this gets a snapshot; less is in the log.
            replication_lag_threshold: self.entries_per_snapshot + self.entries_kept,
            max_payload_entries: 64,
            enable_pre_vote: Some(true),
            // A restarted leader asks for votes again: its state is younger than its term, and its clock is not started.
            enable_leader_restore: Some(false),
            removed_leader_step_down: StepDownPolicy::After(millis(self.heartbeat)),
            // A leader that no majority answers is silent for so long, then speaks for as long: a follower that it alone still reaches may
            // vote meanwhile. One silence has room for a vote that ties and for a candidate whose log is too short.
            quorum_loss_probe_interval: Some(millis(self.election_max * QUIET_ELECTIONS)),
            ..Config::default()
        };
        config.validate()
    }

    /// The longest timeout that openraft accepts: just below the minimum election timeout, which is also the timeout of a vote.
    fn heartbeat_timeout(&self) -> Duration {
        self.election_min.saturating_sub(Duration::from_millis(1)).max(self.heartbeat)
    }

    /// The longest round-trip time between servers that these timeouts support, with a margin for jitter and disk writes.
    ///
    /// A vote or a heartbeat must complete within `election_min`. The leader's lease lasts `election_max`, and must cover one heartbeat
    /// interval and two round trips.
    pub(crate) fn round_trip_max(&self) -> Duration {
        (self.election_min / 2).min(self.election_max.saturating_sub(self.heartbeat) * 2 / 5)
    }

    pub(crate) fn keep(&self) -> Keep {
        Keep { entries: self.entries_kept, bytes: self.bytes_kept, bytes_for_slow: self.bytes_kept_for_slow }
    }

    pub(crate) fn links(&self) -> LinkTimings {
        LinkTimings {
            // With the handshake: on a busy machine one that is given up too soon begins anew for ever, and nobody is elected.
            connect: self.election_min * HANDSHAKE_ELECTIONS,
            keep_alive: self.election_max,
            call: self.election_max,
            snapshot_silence: self.snapshot_silence,
        }
    }

    pub(crate) fn in_flight(&self) -> InFlight {
        InFlight {
            entries: self.entries_in_flight.max(1),
            forwards: self.forwards_in_flight.max(1),
            forward_timeout: self.forward_timeout,
        }
    }
}

/// How many of the shortest election timeouts a connection may take, with its handshake.
const HANDSHAKE_ELECTIONS: u32 = 5;

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
