//! The scenario in which people sign in through an OpenID provider while servers fail.

use std::time::Duration;

use super::{Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{
    faults::{end_of, plan_for_script},
    random::Seed,
};

/// The duration of the phase in which random faults start.
const RANDOM_PHASE: Duration = Duration::from_secs(25);

/// Returns whether a seed tests sign-ins. Every eighth block of 1,000,000 seeds does, starting at seed 7,000,000.
pub(super) const fn is_sign_in_seed(seed: u64) -> bool {
    seed / SEEDS_PER_BLOCK % 8 == 7
}

impl Scenario {
    pub(super) fn with_sign_ins(mut self) -> Self {
        self.has_sign_ins = true;
        self.configure_for_catalog(Vec::new());

        self.chaos = RANDOM_PHASE;
        self.plan = plan_for_script(&self, Seed(self.seed));
        self.chaos = end_of(&self.plan);
        self
    }
}
