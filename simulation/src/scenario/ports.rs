//! The scenario in which agents and datacenters of different releases enforce changing intentions for ports.

use std::{ops::Range, time::Duration};

use carrack_authority::id::FeatureLevel;

use super::{FederationScenario, Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{
    faults::{end_of, plan_for_script},
    invariants::federation::outdated_peer_is_refused::OUTDATED_LEVEL,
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

    /// Returns the feature level of the release with which an agent first starts.
    pub(crate) fn agent_release(&self, name: &str) -> FeatureLevel {
        match name {
            "agent2" if self.has_ports => OUTDATED_LEVEL,
            "agent4" if self.has_ports => FeatureLevel::OLDEST,
            _ => FeatureLevel::SUPPORTED,
        }
    }

    /// Returns whether the secondary runs the previous release, as it does in every fourth run.
    pub(super) const fn has_older_secondary(&self) -> bool {
        self.has_ports && self.seed % 4 == 3
    }
}
