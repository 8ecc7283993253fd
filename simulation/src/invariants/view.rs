//! Captures the Raft status of a running server, for comparison by the invariants.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::State;
use carrack_raft::{MembershipId, Replica, Role};

use super::log_model::{LogModels, Voters};

/// The Raft status and replicated state of one server at one point in time.
#[derive(Clone, Debug)]
pub struct ServerView {
    /// The incarnation of the server's process.
    pub start: u32,
    /// The server's node ID.
    pub node: u64,
    /// The server's Raft role.
    pub role: Role,
    /// The server's current term.
    pub term: u64,
    /// The index of the last log entry.
    pub last_log: Option<u64>,
    /// The commit index.
    pub committed: Option<u64>,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The index of the last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// The index of the last purged entry.
    pub purged: Option<u64>,
    /// The ID of the server's current membership, or `None` in a synthetic view.
    pub membership: Option<MembershipId>,
    /// The voters. During joint consensus, this is the union of both voter sets.
    pub voters: BTreeSet<u64>,
    /// Whether the membership is in joint consensus.
    pub is_joint: bool,
    /// The size of the in-memory log, in bytes.
    pub log_bytes_in_memory: usize,
    /// The number of watchers that are waiting for a state change.
    pub watchers: usize,
    /// The replicated state. It is in an `Arc` because each `ServerView` is stored in three places, and cloning a state
    /// clones many tables.
    pub state: Arc<State>,
}

impl ServerView {
    /// Captures a replica's status. It must not read a clock, because the simulation driver has none.
    pub fn capture(replica: &Replica, start: u32) -> Self {
        let status = replica.status();
        let leadership = status.leadership;
        Self {
            start,
            node: leadership.node.0,
            role: leadership.role,
            term: leadership.term,
            last_log: status.last_log,
            committed: status.committed,
            applied: status.applied,
            snapshot: status.snapshot,
            purged: status.purged,
            membership: Some(leadership.membership.id),
            voters: leadership.membership.voters.iter().map(|voter| voter.0).collect(),
            is_joint: leadership.membership.is_joint,
            log_bytes_in_memory: status.log_bytes_in_memory,
            watchers: status.watchers,
            state: Arc::new(replica.state().state.clone()),
        }
    }

    /// Returns the memberships that the server may currently be acting under: the last two in its written log, and the
    /// one in its memory, which may not be written yet. The voter sets of an unwritten joint membership are taken from
    /// another server's log.
    pub fn memberships(&self, host: &str, stores: &LogModels) -> Vec<Voters> {
        let own = stores.for_host(host).into_iter().flat_map(|store| store.memberships().take(2).cloned());
        let others = stores.all().filter_map(|(_, store)| store.memberships().next().cloned());
        let others = others.filter(|voters| voters.iter().flatten().copied().collect::<BTreeSet<_>>() == self.voters);
        let in_memory = (!self.is_joint).then(|| Arc::new(vec![self.voters.clone()]));
        own.chain(others).chain(in_memory).collect()
    }

    /// Returns whether the server considers itself the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
}
