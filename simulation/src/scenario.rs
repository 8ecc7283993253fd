//! Derives a scenario from a seed before the run starts: the size of the deployment, its timings, and the kinds and
//! number of faults.

pub mod absences;
pub mod composed;
pub(crate) mod configuration;
mod discovery;
pub(crate) mod http;
pub(crate) mod old_data;
mod pod_agents;
pub(crate) mod ports;
mod proxies;
mod sign_ins;
pub mod takeover;
pub(crate) mod transparent;
pub mod year;

use std::time::Duration;

use carrack_authority::{key::KeyKind, roots::ca_config::CaConfig};
use carrack_base::config::{RaftSettings, duration, key};
use rand::RngExt;
use serde::{Deserialize, Serialize};

use self::{absences::TrustChange, composed::Composition};
use crate::{
    faults::{PlannedFault, plan},
    random::{Seed, Stream},
};

/// The number of spare hosts that can join the primary as servers during a run.
const SPARES: usize = 2;
/// The number of spare hosts that can join each secondary as servers during a run.
const SPARES_OF_SECONDARY: usize = 1;
/// The maximum number of agents in a run. Each additional host slows down every simulation step.
const AGENTS_MAX: usize = 3;

/// One seed in this many has slow links between the servers of each datacenter.
const SLOW_LINKS_EVERY: u64 = 32;
/// One seed in this many has key encryption. The number is prime, so those seeds combine it with every other feature.
const KEY_ENCRYPTION_EVERY: u64 = 11;
/// One seed in this many stresses deltas, if it has CRL subscribers.
const DELTA_STRESS_EVERY: u64 = 5;
/// The seeds of a block below this number never stress deltas, because CI and the mutants depend on their traces.
const DELTA_STRESS_FROM: u64 = 300;

/// A duration after which every leaf, issuer and server certificate has expired. In generated scenarios, issuers and
/// server certificates have a TTL of at most 30 days.
pub(crate) const PAST_EVERY_CERTIFICATE: Duration = Duration::from_secs(31 * 86_400);

/// The reference duration of a simulation step (tick). [`Scenario::slowness`] scales timeouts relative to it.
const BASELINE_TICK: Duration = Duration::from_millis(10);

/// The trust bundle's refresh hint, which is short enough for several rotations to fit in one run.
const REFRESH_HINT: Duration = Duration::from_secs(2);

/// A root TTL of ten years, so that the root never expires during a run.
const ROOT_TTL: Duration = Duration::from_secs(87_600 * 3600);

/// The complete configuration and fault plan of a simulation run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The seed from which all random streams are derived.
    pub seed: u64,
    /// The initial number of servers in the primary datacenter.
    pub servers: usize,
    /// The number of client hosts.
    pub clients: usize,
    /// The simulated time that passes in one simulation step.
    pub tick: Duration,
    /// The duration of the phase in which faults are injected and workloads run.
    pub chaos: Duration,
    /// The minimum latency between two hosts.
    pub latency_min: Duration,
    /// The maximum latency between two hosts.
    pub latency_max: Duration,
    /// The maximum one-way latency between the servers of a datacenter. `None` means the same as between other hosts.
    #[serde(default)]
    pub server_latency: Option<Duration>,
    /// The Raft settings of all servers.
    #[serde(with = "SavedRaftSettings")]
    pub raft: RaftSettings,
    /// The CA configuration.
    pub ca: CaConfig,
    /// The pause between two requests of one client.
    pub think: Duration,
    /// The number of identities that request leaf certificates.
    pub identities: usize,
    /// The number of registers that clients read and write for the linearizability check.
    pub registers: usize,
    /// The secondary datacenters. Older scenario files omit this field and have no secondaries.
    #[serde(default)]
    pub federation: FederationScenario,
    /// The agents and the default intention policy. Older scenario files omit this field and have no agents.
    #[serde(default)]
    pub mesh: MeshScenario,
    /// Whether the run loses whole datacenters and the operator replaces them, instead of running the usual workloads.
    #[serde(default)]
    pub has_takeover: bool,
    /// Whether the operator rotates and revokes roots while Linkerd and Istio proxies run, instead of the usual
    /// workloads.
    #[serde(default)]
    pub has_proxies: bool,
    /// Whether proxies register instances and find their upstreams in the catalog, instead of the usual workloads.
    #[serde(default)]
    pub has_discovery: bool,
    /// Whether each agent is the sidecar of a pod, instead of running the usual workloads.
    #[serde(default)]
    pub has_pod_agents: bool,
    /// Whether people sign in through an OpenID provider, instead of running the usual workloads.
    #[serde(default)]
    pub has_sign_ins: bool,
    /// Whether proxies enforce changing HTTP rules, instead of running the usual workloads.
    #[serde(default)]
    pub has_http: bool,
    /// Whether agents of different releases enforce intentions for ports, instead of running the usual workloads.
    #[serde(default)]
    pub has_ports: bool,
    /// Whether the operator changes agent settings and WAN latencies, instead of running the usual workloads.
    #[serde(default)]
    pub has_configuration: bool,
    /// Whether the pods of `has_pod_agents` are transparent.
    #[serde(default)]
    pub has_transparent_pods: bool,
    /// The change that the operator makes while parties are absent, instead of running the usual workloads.
    #[serde(default)]
    pub trust_change: Option<TrustChange>,
    /// The special datacenters of a run in which the operator combines recovery procedures, instead of running the
    /// usual workloads.
    #[serde(default)]
    pub composition: Option<Composition>,
    /// Whether a verifier on each agent's host subscribes to CRLs. Older scenario files omit this field.
    #[serde(default)]
    pub has_crl_subscribers: bool,
    /// See [`Self::stresses_deltas`]. Older scenario files omit this field.
    #[serde(default)]
    pub has_delta_stress: bool,
    /// Whether the servers encrypt their keys, and change their wrapping keys when they restart. Older scenario files
    /// omit this field.
    #[serde(default)]
    pub has_key_encryption: bool,
    /// Whether proxies also reach their upstreams by datacenter, through gateways. Older scenario files omit this field.
    #[serde(default)]
    pub has_gateways: bool,
    /// Whether proxies drain and restart repeatedly. Older scenario files omit this field.
    #[serde(default)]
    pub has_proxy_restarts: bool,
    /// Whether agents log in through Kubernetes, and identify the pods on their sockets. Older scenario files omit this
    /// field.
    #[serde(default)]
    pub has_node_pods: bool,
    /// The faults to inject, sorted by start time.
    pub plan: Vec<PlannedFault>,
}

/// The service mesh settings of a scenario: its agents and its default intention policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MeshScenario {
    /// The datacenter of each agent.
    pub agents: Vec<usize>,
    /// Whether a connection that matches no intention is allowed.
    pub allows_by_default: bool,
}

/// The secondary datacenters of a scenario and their WAN and replication settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FederationScenario {
    /// The initial number of servers in each secondary.
    pub secondaries: Vec<usize>,
    /// The latency between datacenters.
    pub wan_latency: Duration,
    /// How long a secondary accepts global tokens without contact with the primary. `None` means no limit.
    pub token_staleness_max: Option<Duration>,
    /// How long a secondary issues certificates without contact with the primary, which may have halted issuance.
    /// `None` means no limit, and is the default for older scenario files.
    #[serde(default)]
    pub halt_staleness_max: Option<Duration>,
    /// The maximum number of records in one replicated change. Zero selects the production limit.
    pub followed_records: usize,
    /// The number of past changes that are retained for replication. Zero selects the production limit.
    pub remembered_changes: usize,
    /// After all faults are healed, the primary goes down and the secondaries are suspended for this long. They must
    /// then work without the primary. `None` skips this phase.
    pub left_alone: Option<Duration>,
}

impl Scenario {
    /// Generates the scenario for `seed`.
    pub fn derive(seed: u64) -> Self {
        let mut random = Seed(seed).stream("scenario");
        let servers = if random.random_ratio(1, 4) { 5 } else { 3 };
        let tick = Duration::from_millis(random.random_range(10..=18));
        let latency_min = Duration::from_millis(random.random_range(1..=4));
        let latency_max = latency_min + Duration::from_millis(random.random_range(1..=30));
        // Many short runs find more bugs than a few long ones, but some faults need a long run.
        let chaos = Duration::from_secs(if random.random_ratio(1, 16) {
            random.random_range(90..=240)
        } else {
            random.random_range(12..=45)
        });

        let mut scenario = Self {
            seed,
            servers,
            clients: random.random_range(1..=3),
            tick,
            chaos,
            latency_min,
            latency_max,
            server_latency: None,
            raft: raft(&mut random),
            ca: ca(&mut random),
            think: Duration::from_millis(random.random_range(40..=600)),
            identities: random.random_range(2..=8),
            registers: random.random_range(1..=4),
            federation: FederationScenario::default(),
            mesh: MeshScenario::default(),
            has_takeover: false,
            has_proxies: false,
            has_discovery: false,
            has_pod_agents: false,
            has_sign_ins: false,
            has_http: false,
            has_ports: false,
            has_configuration: false,
            has_transparent_pods: false,
            trust_change: None,
            composition: None,
            has_crl_subscribers: Seed(seed).stream("CRL subscribers").random_ratio(1, 2),
            has_delta_stress: seed % takeover::SEEDS_PER_BLOCK >= DELTA_STRESS_FROM && seed % DELTA_STRESS_EVERY == 3,
            has_key_encryption: seed % KEY_ENCRYPTION_EVERY == KEY_ENCRYPTION_EVERY - 1,
            // A quarter of the seeds that have programs.
            has_gateways: seed % 32 == 28,
            // An eighth of the seeds that have programs.
            has_proxy_restarts: seed % 64 == 12,
            has_node_pods: seed % 64 == 53,
            plan: Vec::new(),
        };

        if takeover::is_takeover_seed(seed) || scenario.has_switchover() {
            return scenario.with_takeover();
        }
        if composed::SEEDS.contains(&seed) || composed::OFFBOARDING_SEEDS.contains(&seed) {
            return scenario.with_composition();
        }
        if http::SEEDS.contains(&seed) {
            return scenario.with_http();
        }
        if transparent::SEEDS.contains(&seed) {
            return scenario.with_transparent_pods();
        }
        if ports::SEEDS.contains(&seed) {
            return scenario.with_ports();
        }
        if configuration::SEEDS.contains(&seed) {
            return scenario.with_configuration();
        }
        if old_data::SEEDS.contains(&seed) {
            return scenario.with_old_data();
        }
        if proxies::is_proxy_seed(seed) {
            return scenario.with_proxies();
        }
        if absences::is_absence_seed(seed) {
            return scenario.with_absences();
        }
        if discovery::is_discovery_seed(seed) {
            return scenario.with_discovery();
        }
        if pod_agents::is_pod_agent_seed(seed) {
            return scenario.with_pod_agents();
        }
        if sign_ins::is_sign_in_seed(seed) {
            return scenario.with_sign_ins();
        }

        scenario.federation = federation(&mut Seed(seed).stream("federation"), &scenario.ca);
        scenario.federation.halt_staleness_max =
            halt_staleness_max(&mut Seed(seed).stream("halts"), &scenario.federation);
        let suspension_max = scenario.ca.root_ttl - scenario.ca.intermediate_ttl * 2;
        scenario.federation.left_alone =
            scenario.federation.left_alone.map(|suspension| suspension.min(suspension_max));

        // Each datacenter has at least one client.
        scenario.clients = scenario.clients.max(scenario.datacenters());
        scenario.mesh = mesh(&mut Seed(seed).stream("mesh"), scenario.datacenters());
        scenario.has_crl_subscribers &= !scenario.mesh.agents.is_empty();

        // Selecting slow links by seed number draws no random number, so the scenarios of other seeds stay the same.
        if seed.is_multiple_of(SLOW_LINKS_EVERY) {
            scenario.slow_down_links(&mut Seed(seed).stream("slow links"));
        }

        scenario.plan = plan(&scenario, Seed(seed));
        scenario
    }

    /// Puts a round trip of up to 200 ms between the servers, and gives them the product's default Raft timeouts.
    fn slow_down_links(&mut self, random: &mut Stream) {
        let one_way = if random.random_ratio(1, 2) { 100 } else { random.random_range(40..100) };
        self.server_latency = Some(Duration::from_millis(one_way));

        let default = |name| {
            let setting = key::SERVER.find(name).expect("a Raft timeout setting is missing from the server settings");
            duration::parse(setting.default).expect("the default of a Raft timeout setting is not a valid duration")
        };
        self.raft.heartbeat_interval = default("raft.heartbeat_interval");
        self.raft.election_timeout_min = default("raft.election_timeout_min");
        self.raft.election_timeout_max = default("raft.election_timeout_max");
    }

    /// Returns whether some agents cannot verify rebuilt CRLs, and leaves are revoked before and after each takeover.
    pub const fn stresses_deltas(&self) -> bool {
        self.has_delta_stress && self.has_crl_subscribers
    }

    /// Returns whether the operator follows a script with its own invariants, instead of running the usual workloads.
    pub const fn is_scripted(&self) -> bool {
        self.replaces_invariants()
            || self.has_discovery
            || self.has_pod_agents
            || self.has_sign_ins
            || self.has_http
            || self.has_ports
            || self.has_configuration
            || self.old_level().is_some()
    }

    /// Returns whether the takeover invariants are checked instead of those of Raft and the state machine.
    pub const fn replaces_invariants(&self) -> bool {
        self.has_takeover || self.has_proxies || self.has_absences() || self.is_composed()
    }

    /// Returns whether file-based programs run while agents and datacenters are absent.
    pub const fn has_absences(&self) -> bool {
        self.trust_change.is_some()
    }

    /// Returns whether the servers start with the previous release and are upgraded under load. Like the `has_*`
    /// methods, it uses the seed number directly. Drawing a random number would change every other scenario, including
    /// those of the seeds that are known to catch bugs.
    pub const fn is_upgraded(&self) -> bool {
        self.seed % 16 == 4 && !self.is_scripted()
    }

    /// Returns whether the servers of a datacenter start with the previous release.
    pub fn starts_with_previous_release(&self, datacenter: usize) -> bool {
        let is_composed_older = self.composition.is_some_and(|composition| composition.older == Some(datacenter));
        self.is_upgraded() || is_composed_older || (self.has_older_secondary() && datacenter == ports::SECONDARY)
    }

    /// Returns whether workloads log in with tokens that their platform signs.
    pub const fn has_logins(&self) -> bool {
        matches!(self.seed % 16, 10 | 13)
    }

    /// Returns whether pods log in with Kubernetes service account tokens.
    pub const fn has_pods(&self) -> bool {
        matches!(self.seed % 16, 7 | 9)
    }

    /// Returns whether the run uses namespaces other than `default`.
    pub const fn has_namespaces(&self) -> bool {
        matches!(self.seed % 16, 1 | 6)
    }

    /// Returns whether services have DNS names.
    pub const fn has_dns_names(&self) -> bool {
        matches!(self.seed % 16, 3 | 11)
    }

    /// Returns whether services compete for a wildcard and for the names that it matches.
    pub const fn has_wildcards(&self) -> bool {
        self.seed % 32 == 11
    }

    /// Returns whether clients obtain certificates through ACME. These runs also have DNS names.
    pub const fn has_acme(&self) -> bool {
        self.seed % 32 == 27
    }

    /// Returns whether workloads request JWT-SVIDs.
    pub const fn has_jwts(&self) -> bool {
        matches!(self.seed % 16, 2 | 14)
    }

    /// Returns whether programs get their identities from agent sockets and connect to each other through proxies.
    pub const fn has_programs(&self) -> bool {
        matches!(self.seed % 16, 5 | 12)
    }

    /// Returns the refresh hint of a datacenter if federation partners poll its trust bundle. Partners poll only the
    /// last datacenter, which may be a secondary.
    pub fn polled_refresh_hint(&self, datacenter: usize) -> Option<Duration> {
        (matches!(self.seed % 16, 8 | 15) && datacenter + 1 == self.datacenters()).then_some(REFRESH_HINT)
    }

    /// Returns whether tables are filled with records close to the maximum size.
    pub const fn has_large_records(&self) -> bool {
        self.seed % 32 == 16 && !self.is_scripted()
    }

    /// Returns the factor by which to scale timeouts: the duration of this scenario's simulation step divided by
    /// `BASELINE_TICK`, rounded down, and at least 1.
    pub fn slowness(&self) -> u32 {
        u32::try_from(self.tick.as_millis() / BASELINE_TICK.as_millis()).unwrap_or(u32::MAX).max(1)
    }

    /// Returns the number of datacenters. The primary is datacenter 0.
    pub fn datacenters(&self) -> usize {
        1 + self.federation.secondaries.len()
    }

    /// Returns the initial number of servers in a datacenter.
    pub fn servers_of(&self, datacenter: usize) -> usize {
        let secondary = datacenter.checked_sub(1).and_then(|number| self.federation.secondaries.get(number));
        secondary.copied().unwrap_or(self.servers)
    }

    /// Returns the number of server hosts in a datacenter, including spares.
    pub fn hosts_of(&self, datacenter: usize) -> usize {
        self.servers_of(datacenter) + if datacenter == 0 { SPARES } else { SPARES_OF_SECONDARY }
    }

    /// Returns the datacenter of the client with this number.
    pub fn datacenter_of_client(&self, number: usize) -> usize {
        number % self.datacenters()
    }
}

/// Half of the scenarios have agents, each in a random datacenter.
fn mesh(random: &mut Stream, datacenters: usize) -> MeshScenario {
    let count = if random.random_ratio(1, 2) { random.random_range(1..=AGENTS_MAX) } else { 0 };
    let agents = (0..count).map(|_| random.random_range(0..datacenters)).collect();
    MeshScenario { agents, allows_by_default: random.random_ratio(1, 3) }
}

/// Only a third of the scenarios have secondaries, because small scenarios are enough to find bugs within one
/// datacenter.
fn federation(random: &mut Stream, ca: &CaConfig) -> FederationScenario {
    if !random.random_ratio(1, 3) {
        return FederationScenario::default();
    }

    let count = if random.random_ratio(1, 5) { 2 } else { 1 };
    let secondaries = (0..count).map(|_| if random.random_ratio(1, 3) { 1 } else { 3 }).collect();
    FederationScenario {
        secondaries,
        wan_latency: Duration::from_millis(random.random_range(5..=120)),
        // The caller sets `halt_staleness_max` from a separate random stream.
        halt_staleness_max: None,
        token_staleness_max: random.random_ratio(1, 3).then(|| Duration::from_secs(random.random_range(60..=600))),
        followed_records: if random.random_ratio(1, 2) { random.random_range(1..=12) } else { 0 },
        remembered_changes: if random.random_ratio(1, 2) { random.random_range(2..=40) } else { 0 },
        left_alone: random.random_ratio(2, 3).then(|| left_alone(random, ca)),
    }
}

/// A third of the scenarios with secondaries limit how long a secondary issues without contact with the primary.
fn halt_staleness_max(random: &mut Stream, federation: &FederationScenario) -> Option<Duration> {
    let has_limit = !federation.secondaries.is_empty() && random.random_ratio(1, 3);
    has_limit.then(|| Duration::from_secs(random.random_range(60..=600)))
}

/// Chooses how long the secondaries are suspended: under a minute, 60 to 90% of the issuer TTL, or until every
/// certificate except the roots has expired.
fn left_alone(random: &mut Stream, ca: &CaConfig) -> Duration {
    match random.random_range(0..3) {
        0 => Duration::from_secs(random.random_range(0..60)),
        1 => ca.intermediate_ttl.mul_f64(random.random_range(0.6..0.9)),
        _ => PAST_EVERY_CERTIFICATE,
    }
}

fn raft(random: &mut Stream) -> RaftSettings {
    let heartbeat = Duration::from_millis(random.random_range(80..=300));
    let election_timeout_min = heartbeat * random.random_range(4..=6);
    RaftSettings {
        heartbeat_interval: heartbeat,
        election_timeout_min,
        election_timeout_max: election_timeout_min * 2,
        snapshot_threshold: random.random_range(20..=400),
        trailing_logs: random.random_range(0..=100),
    }
}

fn ca(random: &mut Stream) -> CaConfig {
    let leaf_ttl = Duration::from_secs(3600 * random.random_range(1..=24));
    // Half of the scenarios use the minimum issuer TTL, so that leaf lifetimes run up against the issuer's expiry.
    let intermediate_ttl = leaf_ttl * if random.random_ratio(1, 2) { 3 } else { random.random_range(3..=30) };

    CaConfig {
        leaf_ttl,
        intermediate_ttl,
        // Half of the roots have Consul's default TTL, so that a datacenter can be suspended until all its other
        // certificates have expired.
        root_ttl: if random.random_ratio(1, 2) { ROOT_TTL } else { intermediate_ttl * random.random_range(2..=20) },
        key_kind: match random.random_range(0..10) {
            0 => KeyKind::EcP384,
            1 => KeyKind::Ed25519,
            _ => KeyKind::EcP256,
        },
        csr_max_per_second: if random.random_ratio(1, 5) { random.random_range(3..=30) } else { 0 },
        csr_max_concurrent: 0,
    }
}

/// The serialized form of the Raft settings in a saved scenario. carrack itself serializes these settings only as part
/// of its configuration.
#[derive(Serialize, Deserialize)]
#[serde(remote = "RaftSettings", deny_unknown_fields)]
struct SavedRaftSettings {
    heartbeat_interval: Duration,
    election_timeout_min: Duration,
    election_timeout_max: Duration,
    snapshot_threshold: u64,
    trailing_logs: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_scenarios_are_deterministic_and_within_bounds() {
        for seed in 0..300 {
            let scenario = Scenario::derive(seed);
            let json = serde_json::to_string(&Scenario::derive(seed)).unwrap();
            assert_eq!(serde_json::from_str::<Scenario>(&json).unwrap(), scenario);
            assert_eq!(serde_json::to_string(&scenario).unwrap(), json);

            scenario.ca.validate().unwrap();
            assert!(scenario.raft.election_timeout_min >= scenario.raft.heartbeat_interval * 3);
            assert!(scenario.clients >= scenario.datacenters());
            assert!(scenario.plan.iter().all(|planned| planned.datacenter < scenario.datacenters()));
            assert!(scenario.federation.halt_staleness_max.is_none() || scenario.datacenters() > 1);
            assert!(scenario.mesh.agents.len() <= AGENTS_MAX);
            assert!(scenario.mesh.agents.iter().all(|home| *home < scenario.datacenters()));
        }
    }
}
