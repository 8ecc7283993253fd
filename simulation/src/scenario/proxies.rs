//! The scenario in which Linkerd and Istio proxies keep connecting while an operator rotates and revokes roots.

use std::time::Duration;

use rand::RngExt;

use super::{FederationScenario, ROOT_TTL, Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{faults::plan_for_script, random::Seed};

/// Returns whether a seed runs Linkerd and Istio proxies. Every eighth block of 1,000,000 seeds does, starting at seed
/// 2,000,000.
pub(super) const fn is_proxy_seed(seed: u64) -> bool {
    seed / SEEDS_PER_BLOCK % 8 == 2
}

impl Scenario {
    pub(super) fn with_proxies(mut self) -> Self {
        let random = &mut Seed(self.seed).stream("proxy scenario");
        self.servers = if random.random_ratio(1, 2) { 3 } else { 1 };
        self.federation = FederationScenario {
            secondaries: [vec![], vec![1], vec![3]][random.random_range(0..3)].clone(),
            wan_latency: Duration::from_millis(random.random_range(5..=120)),
            ..FederationScenario::default()
        };

        self.ca.root_ttl = ROOT_TTL;
        self.ca.csr_max_per_second = 0;
        self.tick *= 2;
        self.chaos = Duration::from_secs(random.random_range(20..=150));
        self.has_proxies = true;
        self.clients = 0;
        self.identities = 1;
        self.has_crl_subscribers = false;

        self.plan = plan_for_script(&self, Seed(self.seed));
        self
    }
}
