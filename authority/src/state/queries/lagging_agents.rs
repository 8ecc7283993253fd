//! Determines which agents lack the latest trust bundle, from the reports of their servers.

use crate::{cluster::agent::LaggingAgents, id::NodeId, roots::party::PartyId, state::State};

impl State {
    /// Returns the lagging agents that a server has reported, except the named ones that were removed or dismissed
    /// since.
    ///
    /// A stored report can be outdated, because reports are rate limited and a server that is down sends none.
    pub fn lagging_agents(&self, server: NodeId) -> LaggingAgents {
        let Some(report) = self.roots.acknowledgement(server) else { return LaggingAgents::default() };

        let mut named = report.lagging.named.clone();
        named.retain(|agent| {
            self.cluster.agent(agent).is_some() && !self.roots.parties().is_dismissed(&PartyId::Agent(agent.clone()))
        });

        let removed_count = (report.lagging.named.len() - named.len()) as u64;
        LaggingAgents { count: report.lagging.count.saturating_sub(removed_count), named }
    }
}
