//! The scenario in which the operator combines switchovers, promotions and rollbacks.

use std::{ops::Range, time::Duration};

use carrack_authority::key::KeyKind;
use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::{FederationScenario, ROOT_TTL, Scenario, takeover::SEEDS_PER_BLOCK};
use crate::{faults::plan_for_script, random::Seed};

/// The seeds of composed runs. Unlike the other kinds of scenario, they have only one block.
pub const SEEDS: Range<u64> = 8 * SEEDS_PER_BLOCK..9 * SEEDS_PER_BLOCK;
/// The seeds of the composed runs in which the operator offboards a person.
pub const OFFBOARDING_SEEDS: Range<u64> = 16 * SEEDS_PER_BLOCK..17 * SEEDS_PER_BLOCK;

/// The seeds of a block below this number have no token with a dead address, because CI and the mutants depend on
/// their traces.
const DEAD_TOKEN_ADDRESS_FROM: u64 = 300;

/// A run lasts for minutes and is mostly idle, so its cost depends on the number of steps and heartbeats.
const TICK: Duration = Duration::from_millis(40);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);

/// The script of a composed run, and the datacenters that differ from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Composition {
    /// The datacenter whose servers run the previous release.
    pub older: Option<usize>,
    /// The secondary whose credentials an attacker uses. The operator never makes it the primary.
    pub liar: Option<usize>,
    /// Whether the operator offboards a person. Older scenario files omit this field.
    #[serde(default)]
    pub has_offboarding: bool,
    /// Whether the first address of each federation token drops all packets. Older scenario files omit this field.
    #[serde(default)]
    pub has_dead_token_address: bool,
}

impl Scenario {
    pub(super) fn with_composition(mut self) -> Self {
        let random = &mut Seed(self.seed).stream("composed scenario");
        let has_offboarding = OFFBOARDING_SEEDS.contains(&self.seed);

        // A liar needs a third datacenter that could follow it.
        let has_liar = !has_offboarding && random.random_ratio(1, 5);
        let datacenters = if has_liar || random.random_ratio(1, 2) { 3 } else { 2 };
        let has_older = !has_offboarding && random.random_ratio(1, 6);
        let older = has_older.then(|| random.random_range(0..datacenters));
        let liar = has_liar.then_some(datacenters - 1);
        let has_dead_token_address = self.seed % SEEDS_PER_BLOCK >= DEAD_TOKEN_ADDRESS_FROM && self.seed % 2 == 1;
        self.composition = Some(Composition { older, liar, has_offboarding, has_dead_token_address });

        // Only a datacenter with three servers can lose its quorum, and one such datacenter doubles the cost of a run.
        let mut sizes = vec![1; datacenters];
        match random.random_range(0..6) {
            0..3 => sizes[0] = 3,
            3 => sizes[1] = 3,
            _ => {}
        }
        self.servers = sizes.remove(0);
        self.federation = FederationScenario {
            secondaries: sizes,
            wan_latency: Duration::from_millis(random.random_range(5..=80)),
            followed_records: if random.random_ratio(1, 3) { random.random_range(1..=12) } else { 0 },
            ..FederationScenario::default()
        };

        self.tick = TICK;
        self.raft.heartbeat_interval = HEARTBEAT_INTERVAL;
        self.raft.election_timeout_min = HEARTBEAT_INTERVAL * 4;
        self.raft.election_timeout_max = HEARTBEAT_INTERVAL * 8;
        self.ca.root_ttl = ROOT_TTL;
        self.ca.key_kind = KeyKind::Ed25519;
        self.ca.csr_max_per_second = 0;
        self.clients = 0;
        self.identities = 0;
        self.has_crl_subscribers = false;
        self.has_key_encryption = false;

        // The faults of an offboarding run must outlast the creation of its credentials.
        let (one_in, seconds) = if has_offboarding { (2, 60..=120) } else { (4, 20..=60) };
        if random.random_ratio(1, one_in) {
            self.chaos = Duration::from_secs(random.random_range(seconds));
            self.plan = plan_for_script(&self, Seed(self.seed));
        }
        self
    }

    /// Returns whether the operator combines recovery procedures.
    pub const fn is_composed(&self) -> bool {
        self.composition.is_some()
    }
}
