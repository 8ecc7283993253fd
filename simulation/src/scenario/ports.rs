//! The scenario in which agents and datacenters of two releases enforce changing intentions for ports.

use std::{ops::Range, time::Duration};

use super::{FederationScenario, Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{
    faults::{end_of, plan_for_script},
    random::Seed,
    world::PRIMARY,
};

pub(crate) const SEEDS: Range<u64> = 32 * SEEDS_PER_BLOCK..33 * SEEDS_PER_BLOCK;
pub(crate) const SECONDARY: usize = 1;

/// The duration of the phase in which random faults start.
const RANDOM_PHASE: Duration = Duration::from_secs(25);

impl Scenario {
    pub(super) fn with_ports(mut self) -> Self {
        self.has_ports = true;
        self.configure_for_catalog(vec![PRIMARY, PRIMARY, SECONDARY, SECONDARY]);
        self.federation = FederationScenario {
            secondaries: vec![1],
            wan_latency: Duration::from_millis(20),
            ..FederationScenario::default()
        };

        self.chaos = RANDOM_PHASE;
        self.plan = plan_for_script(&self, Seed(self.seed));
        self.chaos = end_of(&self.plan);
        self
    }

    /// Returns whether the agent with this name runs an older release. Each datacenter has one that does.
    pub(crate) fn is_older_agent(&self, name: &str) -> bool {
        self.has_ports && ["agent2", "agent4"].contains(&name)
    }

    /// Returns whether the secondary runs an older release, as it does in every fourth run.
    pub(crate) const fn has_older_secondary(&self) -> bool {
        self.has_ports && self.seed % 4 == 3
    }
}
