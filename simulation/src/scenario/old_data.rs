//! The scenario in which three servers write data below the oldest feature level, and are then upgraded.

use std::{ops::Range, time::Duration};

use carrack_authority::id::FeatureLevel;

use super::{FederationScenario, Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{
    faults::{end_of, plan_for_script},
    random::Seed,
};

pub(crate) const SEEDS: Range<u64> = 56 * SEEDS_PER_BLOCK..57 * SEEDS_PER_BLOCK;

/// The duration of the phase in which random faults start.
const RANDOM_PHASE: Duration = Duration::from_secs(30);
const UPGRADE_PATHS: [UpgradePath; 4] =
    [UpgradePath::Offline, UpgradePath::OneServerLost, UpgradePath::OneAtATime, UpgradePath::ThroughPreviousRelease];

/// The order in which the operator installs the current release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpgradePath {
    Offline,
    /// Like `Offline`, but one server stays down until the others serve.
    OneServerLost,
    OneAtATime,
    /// The servers run the previous release first, without `carrack upgrade finish`.
    ThroughPreviousRelease,
}

impl Scenario {
    pub(super) fn with_old_data(mut self) -> Self {
        self.configure_for_catalog(Vec::new());
        self.federation = FederationScenario::default();

        self.chaos = RANDOM_PHASE;
        self.plan = plan_for_script(&self, Seed(self.seed));
        self.chaos = end_of(&self.plan);
        self
    }

    /// Returns the level at which the datacenter forms, if that is below the oldest level that a server serves.
    pub const fn old_level(&self) -> Option<FeatureLevel> {
        if self.seed < SEEDS.start || self.seed >= SEEDS.end {
            return None;
        }
        Some(FeatureLevel(1 + (self.seed % 5) as u32))
    }

    pub(crate) fn upgrade_path(&self) -> UpgradePath {
        UPGRADE_PATHS[usize::try_from(self.seed % 4).expect("the remainder is small")]
    }
}
