//! The scenario in which whole datacenters are lost, and then recovered or replaced by a promoted secondary.

use std::time::Duration;

use carrack_keys::sealing::{Sealer, SealingIdentity};
use rand::RngExt;

use super::{FederationScenario, MeshScenario, ROOT_TTL, Scenario};
use crate::{
    crypto::{entropy::ProcessIncarnation, registry::KeyRegistry, sealer::SeededSealer},
    faults::plan_for_script,
    random::Seed,
};

/// The number of consecutive seeds that share a kind of scenario, such as takeovers or mesh proxies.
pub const SEEDS_PER_BLOCK: u64 = 1_000_000;

/// Returns whether a seed loses and replaces a whole datacenter (a takeover). Every eighth block of 1,000,000 seeds
/// does, starting at seed 1,000,000.
pub const fn is_takeover_seed(seed: u64) -> bool {
    seed / SEEDS_PER_BLOCK % 8 == 1
}

impl Scenario {
    pub(super) fn with_takeover(mut self) -> Self {
        let random = &mut Seed(self.seed).stream("takeover scenario");
        let secondaries = [0, 1, 1, 2, 2, 2][random.random_range(0..6)].max(usize::from(self.has_switchover()));
        let mut size = || if random.random_ratio(1, 2) { 3 } else { 1 };
        self.servers = size();
        let secondaries = Vec::from_iter((0..secondaries).map(|number| if number == 0 { size() } else { 1 }));
        self.federation = FederationScenario {
            secondaries,
            wan_latency: Duration::from_millis(random.random_range(5..=120)),
            followed_records: if random.random_ratio(1, 2) { random.random_range(1..=12) } else { 0 },
            ..FederationScenario::default()
        };
        self.mesh = MeshScenario { agents: (0..self.datacenters()).collect(), allows_by_default: true };

        self.ca.root_ttl = ROOT_TTL;
        self.ca.csr_max_per_second = 0;
        self.tick *= 2;
        self.chaos = Duration::from_secs(random.random_range(20..=150));
        self.has_takeover = true;
        self.clients = 0;
        self.identities = 1;

        self.plan = plan_for_script(&self, Seed(self.seed));
        self
    }

    /// Returns whether the takeovers are planned switchovers. Every eighth block of 1,000,000 seeds has those, starting
    /// at seed 4,000,000.
    pub const fn has_switchover(&self) -> bool {
        self.seed / SEEDS_PER_BLOCK % 8 == 4
    }

    /// Returns whether the primary's servers form their datacenter with `bootstrap_expect`.
    pub const fn forms_by_join_secret(&self) -> bool {
        self.has_takeover && self.seed.is_multiple_of(2)
    }

    /// Returns the operator's recovery key, which decrypts the backups of every datacenter.
    pub fn recovery_key(&self) -> SealingIdentity {
        let sealer =
            SeededSealer::new(Seed(self.seed), &ProcessIncarnation::new("operator", 0), KeyRegistry::default());
        sealer.generate().expect("failed to generate the operator's recovery key")
    }
}
