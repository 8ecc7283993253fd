//! A summary of the local Raft replica's status, in the form that API responses need.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use carrack_authority::id::NodeId;
use carrack_raft::{Replica, Role, Transfer};

/// A server counts as reachable if it responded within this time. The value allows for several heartbeats and a pause
/// on a busy machine.
const REACHABLE_WITHIN: Duration = Duration::from_secs(2);

/// The status of the local Raft replica at one point in time.
#[derive(Clone, Debug)]
pub struct ReplicaSummary {
    /// This server's node ID.
    pub node: NodeId,
    /// This server's Raft role.
    pub role: Role,
    /// The current term, as known to this server.
    pub term: u64,
    /// The leader, if this server had recent contact with it. A leader that has lost contact with a majority does not
    /// count.
    pub leader: Option<NodeId>,
    pub voters: BTreeSet<NodeId>,
    /// The non-voting members, which only receive the log.
    pub learners: BTreeSet<NodeId>,
    /// Each server's address, from the Raft membership configuration.
    pub addresses: BTreeMap<NodeId, String>,
    /// Whether the leader has initialized the clock that provides the cluster time. Meaningful only on the leader.
    pub is_clock_ready: bool,
    /// Index of the last entry in the local log.
    pub last_log: u64,
    /// Index of the last entry that is known to be committed.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last entry in the newest snapshot.
    pub snapshot: u64,
    /// On the leader: how many log entries each other server is behind.
    pub lags: BTreeMap<NodeId, u64>,
    /// On the leader: the time since each other server last responded.
    pub last_responses: BTreeMap<NodeId, Option<Duration>>,
    /// Snapshot transfers to other servers.
    pub sending: BTreeMap<NodeId, Transfer>,
    /// Snapshot transfers from other servers.
    pub receiving: BTreeMap<NodeId, Transfer>,
}

impl ReplicaSummary {
    /// Captures the replica's current status.
    pub fn capture(replica: &Replica) -> Self {
        let status = replica.status();
        let leadership = status.leadership;

        Self {
            node: leadership.node,
            role: leadership.role,
            term: leadership.term,
            leader: status.reachable_leader,
            voters: leadership.membership.voters,
            learners: leadership.membership.learners,
            addresses: leadership.membership.addresses,
            is_clock_ready: leadership.clock.is_ready,
            last_log: status.last_log.unwrap_or_default(),
            committed: status.committed.unwrap_or_default(),
            applied: status.applied,
            snapshot: status.snapshot.unwrap_or_default(),
            last_responses: status
                .replication
                .iter()
                .map(|(node, replication)| (*node, replication.since_last_ack))
                .collect(),
            sending: status.sending,
            receiving: status.receiving,
            lags: status.replication.into_iter().filter_map(|(node, progress)| Some((node, progress.lag()?))).collect(),
        }
    }

    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns the name of this server's role.
    pub fn role(&self) -> &'static str {
        match self.role {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
            Role::Stopped => "stopped",
        }
    }

    /// Returns the name of any server's role, as known to this server.
    pub fn role_of(&self, node: NodeId) -> &'static str {
        if self.leader == Some(node) {
            "leader"
        } else if self.voters.contains(&node) {
            "follower"
        } else if self.learners.contains(&node) {
            "learner"
        } else {
            "unknown"
        }
    }

    /// Returns the index of a server's last log entry, if this server knows it.
    pub fn last_index_of(&self, node: NodeId) -> Option<u64> {
        if node == self.node {
            return Some(self.last_log);
        }
        self.lags.get(&node).map(|lag| self.last_log.saturating_sub(*lag))
    }

    /// Returns whether a server is reachable, or `None` if that is unknown. Only the leader knows this for other
    /// servers.
    pub fn is_reachable(&self, node: NodeId) -> Option<bool> {
        if node == self.node {
            return Some(true);
        }
        self.last_responses.get(&node).map(|last| last.is_some_and(|ago| ago <= REACHABLE_WITHIN))
    }

    /// Returns how many log entries a server is behind the leader, if this server knows it.
    pub fn lag_of(&self, node: NodeId) -> Option<u64> {
        if self.is_leader() && node == self.node { Some(0) } else { self.lags.get(&node).copied() }
    }
}
