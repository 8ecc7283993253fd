//! The scenario in which proxies register instances and find their upstreams by name, while servers and agents fail.

use std::time::Duration;

use rand::RngExt;

use super::{MeshScenario, ROOT_TTL, Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{
    faults::{end_of, plan_for_discovery},
    random::Seed,
    world::PRIMARY,
};

const DAY: Duration = Duration::from_secs(86_400);

/// Returns whether a seed tests service discovery. Every eighth block of 1,000,000 seeds does, starting at seed
/// 5,000,000.
pub(super) const fn is_discovery_seed(seed: u64) -> bool {
    seed / SEEDS_PER_BLOCK % 8 == 5
}

impl Scenario {
    pub(super) fn with_discovery(mut self) -> Self {
        let random = &mut Seed(self.seed).stream("discovery scenario");
        self.has_discovery = true;
        self.configure_for_catalog(vec![PRIMARY; random.random_range(2..=3)]);

        self.plan = plan_for_discovery(&self, Seed(self.seed));
        self.chaos = end_of(&self.plan);
        self
    }

    /// Configures one datacenter whose only clients are these agents and their proxies.
    pub(super) fn configure_for_catalog(&mut self, agents: Vec<usize>) {
        self.servers = 3;
        self.mesh = MeshScenario { agents, allows_by_default: true };
        self.clients = 0;
        self.identities = 0;
        self.has_crl_subscribers = false;
        self.has_node_pods = false;

        // The certificates outlast the outage in which a disconnected agent's instances expire.
        self.ca.leaf_ttl = DAY * 7;
        self.ca.intermediate_ttl = DAY * 365;
        self.ca.root_ttl = ROOT_TTL;
        self.ca.csr_max_per_second = 0;

        // These runs mostly wait, so long steps and rare heartbeats make them much cheaper.
        self.tick *= 3;
        self.raft.heartbeat_interval = Duration::from_millis(500);
        self.raft.election_timeout_min = Duration::from_millis(1500);
        self.raft.election_timeout_max = Duration::from_millis(3000);
    }
}
