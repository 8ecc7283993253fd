//! The scenario in which proxies enforce changing HTTP rules, while servers and their agent fail.

use std::{ops::Range, time::Duration};

use super::{Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{
    faults::{end_of, plan_for_script},
    random::Seed,
    world::PRIMARY,
};

pub(crate) const SEEDS: Range<u64> = 24 * SEEDS_PER_BLOCK..25 * SEEDS_PER_BLOCK;

/// The duration of the phase in which random faults start.
const RANDOM_PHASE: Duration = Duration::from_secs(25);

impl Scenario {
    pub(super) fn with_http(mut self) -> Self {
        self.has_http = true;
        self.configure_for_catalog(vec![PRIMARY]);
        self.mesh.allows_by_default = false;

        self.chaos = RANDOM_PHASE;
        self.plan = plan_for_script(&self, Seed(self.seed));
        self.chaos = end_of(&self.plan);
        self
    }
}
