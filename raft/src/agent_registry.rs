//! Lets the servers of a datacenter exchange their lists of connected agents, to detect cloned agents.

use std::sync::Arc;

use carrack_proto::raft::AgentsHere;
use futures::future::join_all;

use crate::replica::Replica;

/// The registry of the agents that are connected to this server.
pub trait AgentRegistry: Send + Sync {
    /// Receives the list of agents connected to another server. Returns those that are also connected to this server
    /// from a different process, and answers the query about the agents' trust bundles.
    fn find_cloned_agents(&self, peer_agents: AgentsHere) -> AgentsHere;
}

impl Replica {
    /// Sets the registry that handles other servers' requests about agents. Call it once, before this server accepts
    /// connections.
    pub fn set_agent_registry(&self, registry: Arc<dyn AgentRegistry>) {
        // A second call would be a bug. It is ignored, and the first registry stays in use.
        drop(self.core.agents.set(registry));
    }

    /// Sends the list of agents connected to this server to all other servers. Returns the responses of the reachable
    /// ones.
    pub async fn broadcast_agents(&self, local_agents: &AgentsHere) -> Vec<AgentsHere> {
        let membership = self.subscribe().borrow().membership.clone();
        let others = membership.addresses.iter().filter(|(node, _)| **node != self.node());
        let exchanges =
            others.map(|(node, address)| self.core.channels.exchange_agents(node.0, address, local_agents.clone()));
        join_all(exchanges).await.into_iter().flatten().collect()
    }
}
