//! The status that a replica reports: role, leader, membership and replication progress.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use carrack_authority::id::NodeId;
use openraft::{Instant as _, ServerState};

use crate::{
    leader_clock::ClockStatus,
    network::Transfer,
    type_config::{LogId, StoredMembership, TypeConfig},
};

/// A server's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Replicates the log but does not vote.
    Learner,
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests votes in an election.
    Candidate,
    Leader,
    /// Raft has shut down or failed.
    Stopped,
}

/// One server's view of the current leader and membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// This server's node ID.
    pub node: NodeId,
    /// This server's Raft role.
    pub role: Role,
    /// The current term, as known to this server.
    pub term: u64,
    /// The current leader, if this server knows one.
    pub leader: Option<NodeId>,
    pub membership: MembershipView,
    /// The status of the leader clock. It is meaningful only on the leader.
    pub clock: ClockStatus,
}

impl Leadership {
    /// Returns `true` if this server is the leader and accepts commands.
    pub fn is_ready_leader(&self) -> bool {
        self.role == Role::Leader && self.clock.is_ready
    }

    /// Returns `true` if this view of the leader and membership still matches openraft's `metrics` and the leader
    /// clock's status. The metrics change with every entry, but leader and membership rarely do. Memberships are
    /// compared by ID.
    pub(crate) fn matches_metrics(&self, metrics: &Metrics, clock: ClockStatus) -> bool {
        self.role == role_from_metrics(metrics)
            && self.term == metrics.current_term
            && self.leader == metrics.current_leader.map(NodeId)
            && self.membership.id.0 == *metrics.membership_config.log_id()
            && self.clock == clock
    }

    /// Returns the leader's node ID and address, if another server is the leader.
    pub(crate) fn leader_and_address(&self) -> Option<(u64, String)> {
        let leader = self.leader.filter(|leader| *leader != self.node)?;
        Some((leader.0, self.membership.addresses.get(&leader)?.clone()))
    }
}

/// The ID of the log entry that set a membership. Later memberships have greater IDs. A membership change names the ID
/// that it expects, so it never applies to a membership that the caller has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MembershipId(pub(crate) Option<LogId>);

impl MembershipId {
    /// Returns the index of the log entry that set the membership, or `None` before the first membership.
    pub fn index(&self) -> Option<u64> {
        self.0.map(|id| id.index)
    }
}

/// The Raft membership of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipView {
    pub id: MembershipId,
    /// The voting members. During joint consensus, this is the union of both voter sets.
    pub voters: BTreeSet<NodeId>,
    /// The non-voting members.
    pub learners: BTreeSet<NodeId>,
    /// Each member's address, as recorded in the Raft log.
    pub addresses: BTreeMap<NodeId, String>,
    /// Whether the cluster is in joint consensus, meaning that a change of voters still has to be completed.
    pub is_joint: bool,
}

impl MembershipView {
    pub(crate) fn new(stored: &StoredMembership) -> Self {
        let membership = stored.membership();
        Self {
            id: MembershipId(*stored.log_id()),
            voters: membership.voter_ids().map(NodeId).collect(),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            addresses: membership.nodes().map(|(id, node)| (NodeId(*id), node.addr.clone())).collect(),
            is_joint: membership.get_joint_config().len() > 1,
        }
    }
}

/// A follower's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replication {
    /// Index of the last entry known to be replicated to the follower.
    pub matched: Option<u64>,
    /// Number of entries that the follower lacks.
    pub behind: u64,
    /// Time since the leader sent the last message that the follower acknowledged.
    pub since_last_ack: Option<Duration>,
}

impl Replication {
    /// Returns the number of entries that the follower lacks, or `None` if its log position is not known yet.
    pub fn lag(&self) -> Option<u64> {
        self.matched.map(|_| self.behind)
    }
}

/// The status of a replica at one point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub leadership: Leadership,
    /// Index of the last log entry.
    pub last_log: Option<u64>,
    /// Index of the last entry known to be committed.
    pub committed: Option<u64>,
    /// Index of the last entry in the published state.
    pub applied: u64,
    /// Index of the last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// Index of the last entry purged from the start of the log.
    pub purged: Option<u64>,
    /// The replication progress of each other member. Empty unless this server is the leader.
    pub replication: BTreeMap<NodeId, Replication>,
    /// The leader, if it has contacted this server recently. On the leader, its own ID if a quorum has responded
    /// recently.
    pub reachable_leader: Option<NodeId>,
    /// Size of the log on disk, as last measured.
    pub log_bytes_on_disk: u64,
    /// Total size of the commands held in memory.
    pub log_bytes_in_memory: usize,
    /// Number of readers that are waiting for a state change.
    pub watchers: usize,
    /// Outgoing snapshot transfers, by peer.
    pub sending: BTreeMap<NodeId, Transfer>,
    /// Incoming snapshot transfers, by peer.
    pub receiving: BTreeMap<NodeId, Transfer>,
    /// The error that stopped Raft, if it failed.
    pub failure: Option<String>,
}

pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

fn role_from_metrics(metrics: &Metrics) -> Role {
    match metrics.state {
        _ if metrics.running_state.is_err() => Role::Stopped,
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopped,
    }
}

pub(crate) fn leadership_from_metrics(metrics: &Metrics, clock: ClockStatus) -> Leadership {
    Leadership {
        node: NodeId(metrics.id),
        role: role_from_metrics(metrics),
        term: metrics.current_term,
        leader: metrics.current_leader.map(NodeId),
        membership: MembershipView::new(&metrics.membership_config),
        clock,
    }
}

pub(crate) fn replication_from_metrics(metrics: &Metrics) -> BTreeMap<NodeId, Replication> {
    let last = metrics.last_log_index.map_or(0, |index| index + 1);
    let followers = metrics.replication.iter().flatten().filter(|(node, _)| **node != metrics.id);
    let replication = followers.map(|(node, matched)| {
        let matched = matched.as_ref().map(|matched| matched.index);
        let behind = last.saturating_sub(matched.map_or(0, |index| index + 1));
        let since_last_ack =
            metrics.heartbeat.as_ref().and_then(|acks| acks.get(node)?.as_ref().map(|at| at.elapsed()));
        (NodeId(*node), Replication { matched, behind, since_last_ack })
    });
    replication.collect()
}
