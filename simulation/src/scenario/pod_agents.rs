//! The scenario in which pods with their own agents start and end, while servers and the Kubernetes API server fail.

use std::time::Duration;

use super::{Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{
    faults::{AgentFault, Fault, end_of, plan_for_script},
    random::Seed,
    world::{PRIMARY, injected_pod::POD_COUNT},
};

/// The duration of the phase in which random faults start. Pods usually end shortly before it is over.
const RANDOM_PHASE: Duration = Duration::from_secs(90);

/// Returns whether a seed tests pod agents. Every eighth block of 1,000,000 seeds does, starting at seed 6,000,000.
pub(super) const fn is_pod_agent_seed(seed: u64) -> bool {
    seed / SEEDS_PER_BLOCK % 8 == 6
}

impl Scenario {
    pub(super) fn with_pod_agents(mut self) -> Self {
        self.has_pod_agents = true;
        self.configure_for_catalog(vec![PRIMARY; POD_COUNT]);

        // Only the script kills agents, because the end of that fault would restart a pod that has terminated.
        self.chaos = RANDOM_PHASE;
        self.plan = plan_for_script(&self, Seed(self.seed));
        self.plan.retain(|planned| !matches!(planned.fault, Fault::Agent(_, AgentFault::Kill)));

        self.chaos = end_of(&self.plan);
        self
    }
}
