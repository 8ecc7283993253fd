//! A simulation run: server and client hosts on one simulated network, a fault plan, and invariant checks after every
//! step. A run forms the datacenters, injects its faults, heals some of the servers, and then requires the system to
//! converge.

pub mod agent;
pub mod clock;
pub mod data_directory;
pub(crate) mod injected_pod;
pub mod kubernetes;
pub mod network;
pub(crate) mod openid;
pub(crate) mod pod_network;
mod report;
mod roles;
pub mod server;
pub mod shared;
pub mod sockets;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{id::FeatureLevel, parameters::Parameters};
use carrack_base::config::{self, Config, HostPort, Layers, Purpose};
use rand::RngExt;
use tokio::time::Instant;

pub use self::report::Report;
use self::{
    agent::AgentHost,
    clock::{HostClock, SimulationClock},
    injected_pod::InjectedPod,
    roles::RoleTracker,
    server::{Phase, Server},
    shared::{DriverRequest, OperatorJob, RunContext, Stage},
};
use crate::{
    crypto::{external_provider::SimulatedExternalProvider, registry::KeyRegistry, verifiers},
    disk::Disk,
    faults::FaultInjector,
    invariants::{
        Invariants,
        revocation::{crls_converge, deltas_are_verified::DeltasAreVerified},
        takeover::TakeoverInvariants,
    },
    random::{Seed, Stream},
    scenario::Scenario,
    trace::{EventDetail, Kind, ProcessLifecycle, TraceRetention},
    workloads,
};

/// The index of the primary datacenter.
pub const PRIMARY: usize = 0;
const SERVER_NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
/// How long servers postpone expiring records after a large jump in cluster time. The production value of an hour would
/// outlast a run.
const CLOCK_JUMP_GRACE: Duration = Duration::from_secs(20);
/// How long a disconnected agent still counts as live. A restarted server waits this long for agents before a root is
/// activated. It exceeds the agent's retry interval.
const DISCONNECTED_AGENT_GRACE: Duration = Duration::from_secs(16);
/// How long all datacenters may take to form without faults.
const FORMED_WITHIN: Duration = Duration::from_secs(120);
/// How long the secondaries may take to issue a certificate, or to report why they cannot, after the primary is lost.
/// It allows for elections and client timeouts.
const WITHOUT_PRIMARY_WITHIN: Duration = Duration::from_secs(60);
/// How long the healed servers may take to elect a leader and serve writes and reads, in addition to ten election
/// timeouts.
const LIVE_WITHIN: Duration = Duration::from_secs(60);
/// How long the servers may take to converge once they serve requests again. It includes the operator's remaining jobs.
const DONE_WITHIN: Duration = Duration::from_secs(180);
/// How long the verifiers may take to load the current CRLs once the servers have converged.
const CRLS_WITHIN: Duration = Duration::from_secs(90);

/// One simulation run, with its hosts, fault injector and invariants.
pub struct SimulationRun {
    sim: turmoil::Sim<'static>,
    shared: Arc<RunContext>,
    injector: FaultInjector,
    invariants: Invariants,
    /// The invariants for a run with an operator script. They replace `invariants`, which assume that no committed
    /// entry is ever lost. A run with service discovery or pod agents loses none, so it keeps `invariants`.
    takeover: Option<TakeoverInvariants>,
    /// Applies to runs with and without takeovers.
    deltas: DeltasAreVerified,
    roles: RoleTracker,
    random: Stream,
}

/// Returns carrack's internal limits, reduced so that a short simulation run can reach them.
fn parameters(scenario: &Scenario) -> Parameters {
    let default = Parameters::DEFAULT;
    let or_default = |chosen: usize, default: usize| if chosen == 0 { default } else { chosen };
    // A secondary can receive a single command of 2 MiB, which needs the default size limit for storage records.
    let has_small_envelopes = scenario.has_large_records() && scenario.datacenters() == 1;
    Parameters {
        records_per_change: or_default(scenario.federation.followed_records, default.records_per_change),
        remembered_changes: or_default(scenario.federation.remembered_changes, default.remembered_changes),
        clock_jump_grace: CLOCK_JUMP_GRACE,
        disconnected_agent_grace: DISCONNECTED_AGENT_GRACE,
        envelope_payload_bytes: if has_small_envelopes {
            workloads::ENVELOPE_BYTES
        } else {
            default.envelope_payload_bytes
        },
        signature_verifiers: verifiers::for_certificates(),
        uses_file_workers: false,
    }
}

impl SimulationRun {
    /// Builds a run from a scenario without starting it, and stops the system clock for the calling thread. A process
    /// can build only one run, because Raft uses a process-wide random number generator.
    pub fn build(scenario: Scenario, retention: TraceRetention) -> Self {
        carrack_still_clock::stop();
        let seed = Seed(scenario.seed);
        carrack_raft::runtime::seed(scenario.seed);
        verifiers::install();
        Parameters::install(parameters(&scenario)).expect("this process has already built a simulation run");

        let mut sim = turmoil::Builder::new()
            .rng_seed(scenario.seed)
            .enable_random_order()
            .simulation_duration(Duration::from_secs(1 << 30))
            .tick_duration(scenario.tick)
            .min_message_latency(scenario.latency_min)
            .max_message_latency(scenario.latency_max)
            .tcp_capacity(1 << 16)
            .build();

        let clock = SimulationClock::default();
        let servers = servers(&scenario, &clock);
        let agents = agents(&scenario, &clock);
        let shared = Arc::new(RunContext::new(scenario, clock, servers, agents, retention));
        let keys = KeyRegistry::default();
        shared.workload_record().stolen = workloads::StolenMaterial::new(keys.clone());
        let external_provider = Arc::new(SimulatedExternalProvider::new(seed, keys.clone(), shared.clone()));

        for server in shared.servers.values() {
            let server = server.clone();
            let shared = shared.clone();
            let keys = keys.clone();
            let host = server.host.clone();
            let external_provider = external_provider.clone();
            sim.host(host, move || server.clone().run(shared.clone(), keys.clone(), external_provider.clone()));
        }
        for agent in shared.agents.values() {
            let agent = agent.clone();
            let shared = shared.clone();
            let keys = keys.clone();
            sim.host(agent.host.clone(), move || agent.clone().run(shared.clone(), keys.clone()));
        }
        workloads::hosts(&mut sim, &shared);

        set_wan_latency(&sim, &shared);
        network::delay_server_links(&sim, &shared);

        let injector = FaultInjector::new(shared.clone());
        let invariants = Invariants::new(shared.clone(), keys);
        let takeover = shared.scenario.replaces_invariants().then(TakeoverInvariants::default);
        Self {
            sim,
            shared,
            injector,
            invariants,
            takeover,
            deltas: DeltasAreVerified::default(),
            roles: RoleTracker::default(),
            random: seed.stream("driver"),
        }
    }

    /// Returns the state that the hosts and the driver share. It remains valid after the run ends.
    pub fn shared(&self) -> Arc<RunContext> {
        self.shared.clone()
    }

    /// Runs the simulation until it completes or an invariant is violated.
    pub fn run(mut self) -> Report {
        // Outside a simulated host, `Instant` reads the system clock.
        let started_at = Instant::now();

        let first = host_name(PRIMARY, "a");
        if !self.shared.scenario.forms_by_join_secret() {
            self.shared.servers[&first].will_bootstrap();
            self.shared.order(DriverRequest::Start(first));
        }
        let check_formed = |shared: &RunContext| {
            workloads::is_formed(shared)
                .then_some(())
                .ok_or_else(|| "an initial server is not a voter or cannot issue yet".into())
        };
        let formed = self.step_until("the datacenters form", FORMED_WITHIN * self.slowness(), check_formed);

        if self.shared.scenario.is_scripted() {
            self.run_script();
        } else {
            self.run_workloads(formed);
        }

        if carrack_still_clock::CAN_STOP && !started_at.elapsed().is_zero() {
            self.shared.violate("same_seed_same_trace", "the system clock advanced, so libraries saw real time");
        }
        Report::collect(&self.shared)
    }

    fn run_workloads(&mut self, is_formed: bool) {
        if is_formed {
            self.run_with_faults();
        }
        if let Some(suspension) = self.shared.scenario.federation.left_alone.filter(|_| self.shared.holds()) {
            self.run_without_primary(suspension);
        }
        if self.shared.holds() {
            self.heal_and_converge();
        }

        self.shared.workload_record().check_history(&self.shared);
        self.invariants.finish();
        self.revoke_a_datacenter();

        let seed = Seed(self.shared.scenario.seed);
        if let Err(violation) = crate::state_scenarios::run(seed).and_then(|()| crate::formation::run(seed)) {
            self.shared.violate(&violation.invariant, violation.text);
        }
    }

    /// Injects the planned faults until the simulated operator has finished its script. Each script step has a
    /// deadline.
    fn run_script(&mut self) {
        self.injector.begin(self.sim.elapsed());
        while self.shared.holds() && !self.shared.workload_record().takeover.is_finished {
            self.step();
            self.injector.step(&mut self.sim);
        }
    }

    fn run_with_faults(&mut self) {
        let begin = self.sim.elapsed();
        let end = begin + self.shared.scenario.chaos;
        self.injector.begin(begin);
        while self.sim.elapsed() < end && self.shared.holds() {
            self.step();
            self.injector.step(&mut self.sim);
        }
    }

    /// Heals the secondaries and takes the primary down. Each secondary must then issue certificates or report why it
    /// cannot.
    fn run_without_primary(&mut self, suspension: Duration) {
        self.injector.lose_primary(&mut self.sim, suspension);
        self.shared.set_stage(Stage::Alone);

        let within = WITHOUT_PRIMARY_WITHIN * self.slowness();
        self.step_until(
            "every secondary issues without the primary, or reports why it cannot",
            within,
            workloads::check_stands_alone,
        );
    }

    /// Ends all faults and waits for the system to converge. In half of the runs, only a majority of each datacenter is
    /// healed and the other servers stay down.
    fn heal_and_converge(&mut self) {
        let is_whole = self.random.random_ratio(1, 2);
        self.injector.heal(&mut self.sim, is_whole);
        self.shared.set_stage(Stage::Proving);

        let timeouts = self.shared.scenario.raft.election_timeout_max * 10;
        let live_within = timeouts + LIVE_WITHIN * self.slowness();
        if self.step_until(
            "the healed servers elect a leader and serve writes and reads",
            live_within,
            workloads::check_live,
        ) {
            self.shared.set_stage(Stage::Resting);
            self.wait_until_idle();
            if self.shared.scenario.has_crl_subscribers {
                self.wait_for_crls();
                self.wait_until_idle();
            }
        }
    }

    fn wait_until_idle(&mut self) {
        let what = "every member has applied the whole log and no work is pending";
        self.step_until(what, DONE_WITHIN * self.slowness(), workloads::check_at_rest);
    }

    fn wait_for_crls(&mut self) {
        let deadline = self.sim.elapsed() + CRLS_WITHIN * self.slowness();
        while self.shared.holds()
            && let Err(unmet) = crls_converge::check(&self.shared)
        {
            if self.sim.elapsed() > deadline {
                self.shared
                    .violate(crls_converge::NAME, format!("{unmet}; {}", workloads::describe_hosts(&self.shared)));
            }
            self.step();
            self.injector.supervise_only(&mut self.sim);
        }
    }

    /// In some runs, the operator revokes a secondary datacenter. The revocation is permanent, so it comes after all
    /// other checks.
    fn revoke_a_datacenter(&mut self) {
        let last = self.shared.scenario.datacenters() - 1;
        if last != PRIMARY && self.shared.holds() && self.random.random_ratio(1, 3) {
            self.shared.workload_record().takeover.detached.insert(last);
            self.shared.workload_record().crls.lose(&self.shared, last, None);
            self.shared.ask_operator(OperatorJob::RevokeDatacenter(last));
            let is_done =
                |shared: &RunContext| (shared.open_jobs() == 0).then_some(()).ok_or("the job has not finished".into());
            self.step_until("the operator revokes a datacenter", DONE_WITHIN * self.slowness(), is_done);
        }
    }

    fn slowness(&self) -> u32 {
        self.shared.scenario.slowness()
    }

    /// Steps the simulation until `check` passes. Reports a liveness violation if that takes longer than `within`.
    fn step_until(&mut self, what: &str, within: Duration, check: impl Fn(&RunContext) -> Result<(), String>) -> bool {
        let deadline = self.sim.elapsed() + within;
        while self.shared.holds() {
            self.step();
            self.injector.supervise_only(&mut self.sim);

            let Err(unmet) = check(&self.shared) else { return true };
            if self.sim.elapsed() > deadline {
                let host_states = workloads::describe_hosts(&self.shared);
                self.shared.violate(
                    "liveness",
                    format!(
                        "timed out after {} s waiting until {what}; unmet: {unmet}; {host_states}",
                        within.as_secs()
                    ),
                );
            }
        }
        false
    }

    fn step(&mut self) {
        match catch_unwind(AssertUnwindSafe(|| self.sim.step())) {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => self.shared.violate("no_panic", format!("a host's software failed: {error}")),
            Err(panic) => self.shared.violate("no_panic", format!("a host panicked: {}", panic_text(&*panic))),
        }

        self.shared.clock.set(self.sim.elapsed());
        self.roles.record_changes(&self.shared);
        for agent in self.shared.agents.values() {
            agent.track_connection(&self.shared);
            agent.track_roots(self.shared.clock.micros());
            self.deltas.check(&self.shared, agent);
        }

        self.crash_exited_servers();
        self.execute_driver_requests();

        match &mut self.takeover {
            Some(takeover) => takeover.step(&self.shared),
            None => self.invariants.step(),
        }
    }

    /// Crashes the host of every server that has exited with a fatal error.
    fn crash_exited_servers(&mut self) {
        let exited = self.shared.servers.values().filter(|server| matches!(server.phase(), Phase::Fatal(_)));
        let exited: Vec<Arc<Server>> = exited.filter(|server| server.context().is_some()).cloned().collect();
        for server in exited {
            self.sim.crash(server.host.as_str());
            server.killed();
            self.shared.disturb(&server.host);
        }
    }

    fn execute_driver_requests(&mut self) {
        for request in self.shared.take_driver_requests() {
            match request {
                DriverRequest::Start(host) => start(&mut self.sim, &self.shared, &host),
                DriverRequest::Kill(host) => kill(&mut self.sim, &self.shared, &host, HostPower::Stays),
                DriverRequest::Wipe(host) => {
                    kill(&mut self.sim, &self.shared, &host, HostPower::Stays);
                    self.shared.disk(&host).wipe();
                    self.shared.note(&host, Kind::Process, "has its disk wiped");
                }
                DriverRequest::SetDistance(secondary, latency) => {
                    for (one, other) in network::links_to_primary(&self.shared, secondary) {
                        self.sim.set_link_latency(one, other, latency);
                    }
                }
            }
        }
    }
}

/// Whether a host keeps or loses power when its process is killed. A power loss may discard unsynced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostPower {
    /// The host keeps power, so unsynced writes remain in the page cache.
    Stays,
    /// The host loses power, so unsynced writes may be lost.
    Goes,
}

/// Starts the process of a server or an agent, unless it is already up.
pub(crate) fn start(sim: &mut turmoil::Sim<'static>, shared: &RunContext, host: &str) {
    if let Some(agent) = shared.agents.get(host) {
        if !agent.is_up() {
            agent.starting(shared.clock.micros());
            sim.bounce(host);
        }
        return;
    }

    let server = &shared.servers[host];
    if !server.is_up() {
        server.starting();
        sim.bounce(host);
    }
}

/// Kills the process of a server or an agent.
pub(crate) fn kill(sim: &mut turmoil::Sim<'static>, shared: &RunContext, host: &str, power: HostPower) {
    sim.crash(host);

    let disk = shared.disk(host);
    match power {
        HostPower::Stays => disk.kill(),
        HostPower::Goes => disk.crash(),
    }

    match shared.agents.get(host) {
        Some(agent) => agent.killed(),
        None => shared.servers[host].killed(),
    }
    shared.disturb(host);
    let how = if power == HostPower::Goes { "loses power" } else { "is killed" };
    shared.note_detail(host, Kind::Process, EventDetail::Life(ProcessLifecycle::Gone), how);
}

/// Returns the name of the datacenter with this index, for example `dc1` for 0.
pub fn datacenter_name(datacenter: usize) -> String {
    format!("dc{}", datacenter + 1)
}

/// Returns the host name of a server, for example `dc1-a`.
pub fn host_name(datacenter: usize, server: &str) -> String {
    format!("{}-{server}", datacenter_name(datacenter))
}

/// Sets the latency between servers of different datacenters.
fn set_wan_latency(sim: &turmoil::Sim<'static>, shared: &RunContext) {
    for one in shared.servers.values() {
        for other in shared.servers.values().filter(|other| other.datacenter > one.datacenter) {
            sim.set_link_latency(one.host.as_str(), other.host.as_str(), shared.scenario.federation.wan_latency);
        }
    }
}

fn servers(scenario: &Scenario, clock: &SimulationClock) -> BTreeMap<String, Arc<Server>> {
    let of_datacenter =
        |datacenter| SERVER_NAMES.iter().take(scenario.hosts_of(datacenter)).map(move |name| (datacenter, *name));
    let servers = (0..scenario.datacenters()).flat_map(of_datacenter).map(|(datacenter, name)| {
        let host = host_name(datacenter, name);
        let disk = Disk::new(&host, Seed(scenario.seed));
        let config = config(scenario, datacenter, name, &host);
        let server = Server::new(datacenter, name, &host, disk, HostClock::new(clock.clone()), config);
        if scenario.starts_with_previous_release(datacenter) {
            server.install(FeatureLevel::OLDEST);
        }
        if let Some(level) = scenario.old_level() {
            server.install(level);
        }
        (host, Arc::new(server))
    });
    servers.collect()
}

fn agents(scenario: &Scenario, clock: &SimulationClock) -> BTreeMap<String, Arc<AgentHost>> {
    let hosts = scenario.mesh.agents.iter().enumerate().map(|(number, datacenter)| {
        let name =
            if scenario.has_pod_agents { InjectedPod(number).agent_name() } else { format!("agent{}", number + 1) };
        let host = host_name(*datacenter, &name);
        let disk = Disk::new(&host, Seed(scenario.seed));
        let agent = AgentHost::new(*datacenter, &name, &host, disk, HostClock::new(clock.clone()));
        agent.install(scenario.agent_release(&name));
        (host, Arc::new(agent))
    });
    hosts.collect()
}

fn config(scenario: &Scenario, datacenter: usize, name: &str, host: &str) -> Config {
    let is_alone = scenario.federation.secondaries.is_empty();
    let mut flags = BTreeMap::from([
        ("data_dir", "/simulated".to_owned()),
        ("node_name", name.to_owned()),
        ("datacenter", datacenter_name(datacenter)),
        ("without_recovery", "true".to_owned()),
        ("listen.address", "0.0.0.0".to_owned()),
        ("advertise.address", host.to_owned()),
    ]);

    if scenario.has_takeover || scenario.has_absences() || scenario.is_composed() {
        flags.remove("without_recovery");
        flags.insert("recovery_recipient", scenario.recovery_key().recipient().to_string());
    }
    if scenario.has_proxies {
        flags.insert("listen.linkerd", format!("0.0.0.0:{}", workloads::proxies::LINKERD_PORT));
        flags.insert("listen.istio", format!("0.0.0.0:{}", workloads::proxies::ISTIO_PORT));
    }
    if scenario.has_pod_agents {
        flags.insert("inject.namespaces", kubernetes::NAMESPACE.to_owned());
    }
    if scenario.has_transparent_pods {
        flags.insert("inject.enroll_by_label", "true".to_owned());
        flags.insert("inject.pod_networks", pod_network::POD_NETWORK.to_owned());
        flags.insert("inject.service_networks", pod_network::SERVICE_NETWORK.to_owned());
    }
    if is_alone {
        flags.insert("listen.wan", "off".to_owned());
    }
    if scenario.mesh.allows_by_default {
        flags.insert("default_intention_policy", "allow".to_owned());
    }
    if let Some(staleness_max) = scenario.federation.token_staleness_max {
        flags.insert("acl.token_staleness_max", format!("{}s", staleness_max.as_secs()));
    }
    if let Some(staleness_max) = scenario.federation.halt_staleness_max {
        flags.insert("ca.halt_staleness_max", format!("{}s", staleness_max.as_secs()));
    }
    if let Some(hint) = scenario.polled_refresh_hint(datacenter) {
        flags.insert("bundle.polled", "true".to_owned());
        flags.insert("bundle.refresh_hint", format!("{}s", hint.as_secs()));
    }

    let layers = Layers { file: None, environment: BTreeMap::new(), flags, ..Layers::default() };
    let mut config =
        config::load(&layers, Purpose::Bootstrap).expect("failed to load the simulated server's configuration").config;
    config.raft = scenario.raft;
    config.ca = scenario.ca;

    if scenario.forms_by_join_secret() && datacenter == PRIMARY {
        let hosts = SERVER_NAMES.iter().take(scenario.servers).map(|name| host_name(PRIMARY, name));
        config.server_addresses = hosts.map(|host| HostPort { host, port: config.listen.grpc.port() }).collect();
        config.formation.expected_servers = Some(scenario.servers);
        config.formation.join_secret_file = Some(concat!(env!("CARGO_MANIFEST_DIR"), "/join-secret").into());
    }

    config
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no panic message".into())
}
