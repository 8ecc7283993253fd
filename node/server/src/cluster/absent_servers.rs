//! Tracks, on the leader, the servers of the datacenter that have not responded for a while. Steps that need every
//! server stop waiting for them. When such a server returns, it gets the trust bundle and an issuer before it serves
//! requests.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{id::NodeId, plan::waits::Presence};
use carrack_raft::Replica;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A server that has not responded for this long is no longer waited for. This is longer than a restart takes.
pub(crate) const ABSENT_AFTER: Duration = Duration::from_secs(60);

/// The leader's view of which other servers are reachable.
#[derive(Default)]
pub struct ServerPresence {
    /// The term in which this server is the leader, and the time at which that was first observed.
    leader_since: Mutex<Option<(u64, Instant)>>,
}

impl ServerPresence {
    pub fn observe(&self, replica: &Replica, refresh_hint: Option<Duration>) -> Presence {
        let leader = replica.status().leadership.leader;
        Presence { absent_servers: self.absent(replica), leader, refresh_hint, ..Presence::default() }
    }

    /// Returns whether this server has been the leader for a minute.
    pub fn is_established_leader(&self, replica: &Replica) -> bool {
        let leadership = replica.status().leadership;
        let mut leader_since = self.leader_since.lock();
        if !leadership.is_ready_leader() {
            *leader_since = None;
            return false;
        }

        let since = match *leader_since {
            Some((term, since)) if term == leadership.term => since,
            _ => leader_since.insert((leadership.term, Instant::now())).1,
        };
        since.elapsed() >= ABSENT_AFTER
    }

    /// Returns the servers that have not responded for [`ABSENT_AFTER`]. The set is empty unless this server has been
    /// the leader for at least that long, because it cannot know otherwise.
    pub fn absent(&self, replica: &Replica) -> BTreeSet<NodeId> {
        if !self.is_established_leader(replica) {
            return BTreeSet::new();
        }

        let status = replica.status();
        let leadership = &status.leadership;
        let state = &replica.state().state;
        let others = state.cluster().members().map(|member| member.node).filter(|node| *node != leadership.node);
        let since_last_ack =
            |node: &NodeId| status.replication.get(node).and_then(|replication| replication.since_last_ack);
        let absent: BTreeSet<_> =
            others.filter(|node| since_last_ack(node).is_none_or(|ago| ago >= ABSENT_AFTER)).collect();

        let voters = &leadership.membership.voters;
        let has_majority = voters.iter().filter(|voter| !absent.contains(voter)).count() > voters.len() / 2;
        // Without a majority, this server is the one that is partitioned, so its view of the others is unreliable.
        if has_majority { absent } else { BTreeSet::new() }
    }
}
