//! Checks which voters are reachable from this server. It works on any server, with or without a leader.

use std::collections::BTreeSet;

use carrack_authority::id::NodeId;
use futures::future::join_all;

use crate::replica::Replica;

impl Replica {
    /// Returns the voters that respond to this server now, including this server if it is a voter. Takes up to the
    /// maximum election timeout if a voter is unreachable.
    pub async fn reachable_voters(&self) -> BTreeSet<NodeId> {
        let membership = self.subscribe().borrow().membership.clone();
        let probes = membership.voters.iter().map(|voter| {
            let address = membership.addresses.get(voter).cloned().unwrap_or_default();
            async move { self.is_reachable(*voter, &address).await.then_some(*voter) }
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Returns whether the server `node` responds at its Raft address now.
    pub async fn is_reachable(&self, node: NodeId, address: &str) -> bool {
        node == self.node() || self.core.channels.read_clock(node.0, address).await.is_ok()
    }
}
