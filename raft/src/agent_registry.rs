//! What the servers of a datacenter tell each other of the agents that follow them.

use std::sync::Arc;

use carrack_proto::raft::AgentsHere;
use futures::future::join_all;

use crate::replica::Replica;

/// Knows the agents that follow this server.
pub trait AgentRegistry: Send + Sync {
    /// Hears which agents follow another server; answers which of them follow this one too, by another process.
    fn meet(&self, told: AgentsHere) -> AgentsHere;
}

impl Replica {
    /// Says who answers the other servers about agents: once, before this server is reached.
    pub fn know_agents(&self, registry: Arc<dyn AgentRegistry>) {
        // A second one would be a mistake of this program's, and the first one still answers.
        drop(self.core.agents.set(registry));
    }

    /// Tells all other servers of agents that follow this one; the answers of those that are there.
    pub async fn tell_of_agents(&self, here: &AgentsHere) -> Vec<AgentsHere> {
        let membership = self.subscribe().borrow().membership.clone();
        let others = membership.addresses.iter().filter(|(node, _)| **node != self.node());
        let told = others.map(|(node, address)| self.core.links.meet_agents(node.0, address, here.clone()));
        join_all(told).await.into_iter().flatten().collect()
    }
}
