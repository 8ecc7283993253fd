//! A simulated agent host. It owns the disk and clock, which survive restarts, runs the agent process, and exposes the
//! agent's state to the simulator.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use carrack_agent::{
    catalog::Registry, enroll::agent_token::AgentTokenText, leaf_cache::LeafCache, state_cache::StateCache,
};
use carrack_agent_api::agent::{Agent, AgentOptions, AgentPorts};
use carrack_authority::{
    id::{FeatureLevel, KeyId},
    spiffe::Name,
};
use carrack_base::{
    config::agent::SocketSettings, data_directory::StorageBackend, open_files::OpenFileLimit,
    telemetry::metrics::Metrics,
};
use carrack_ports::error_chain::format_chain;
use rand::RngExt;
use tokio::time::Instant;

use super::{
    clock::HostClock,
    data_directory::DiskDataDirectory,
    injected_pod::InjectedPod,
    network::SimulatedNetwork,
    server::Phase,
    shared::{RunContext, Stage},
    sockets::HostSockets,
};
use crate::{
    coverage::CoveragePoint,
    crypto::{
        crl_fault,
        entropy::{ProcessIncarnation, SeededEntropy},
        keys::SeededKeyFactory,
        registry::KeyRegistry,
    },
    disk::Disk,
    invariants::configuration::settings_follow_precedence,
    trace::{EventDetail, Kind, ProcessLifecycle},
    workloads::{self, sidecars},
};

/// The directory in which an agent stores its identity. It is empty until the agent has joined.
const ROOT: &str = "root";
/// An agent detects that its host was suspended by checking its clock once a second. If the clock is set back within
/// this many microseconds of resuming, the agent may miss the suspension.
const SUSPENSION_CHECK_MICROS: u64 = 2_000_000;
/// The port of the HTTP API that an agent serves to local workloads.
pub const HTTP_PORT: u16 = 8500;

/// The Unix socket from which local programs obtain their identity.
pub const SOCKET: &str = "/simulated/agent.sock";
/// The auth method with which agents log in themselves and the pods of their nodes.
pub const NODE_AUTH_METHOD: &str = "nodes";

/// The host of a simulated agent, whether or not the agent is running.
pub struct AgentHost {
    /// The index of the agent's datacenter.
    pub datacenter: usize,
    /// The agent's name within its datacenter.
    pub name: String,
    /// The host name on the simulated network.
    pub host: String,
    /// The host's disk.
    pub disk: Disk,
    /// The host's wall clock.
    pub clock: HostClock,
    /// The host's Unix sockets.
    pub sockets: HostSockets,
    process: Mutex<Process>,
}

/// The state of an agent's process.
#[derive(Default)]
struct Process {
    token: Option<AgentTokenText>,
    /// The addresses in `--server-address`.
    servers: Vec<String>,
    starts: u32,
    phase: Phase,
    caches: Option<AgentCaches>,
    tracked: AgentConnections,
    /// When each root was last seen in the agent's trust bundle, in simulated microseconds.
    roots_seen_at: BTreeMap<KeyId, u64>,
    /// When the agent last started or woke from suspension, in simulated microseconds.
    woke_at: u64,
    /// The number of server connections that the agent had opened when it last started or resumed.
    connections_at_wake: u32,
    /// The values of `woke_at` and `connections_at_wake` before the last suspension.
    before_sleep: Option<(u64, u32)>,
    /// The number of server connections across all restarts.
    all_connections: u32,
    /// When the host's clock was last set back, in simulated microseconds.
    set_back_at: u64,
    /// Whether the host is suspended.
    is_asleep: bool,
    /// Whether the service manager leaves the agent stopped.
    is_disabled: bool,
    /// Whether the current process rejects the signature of every CRL.
    has_crl_fault: bool,
    /// When a fault last affected this host or its network links, in simulated microseconds.
    disturbed_at: u64,
    /// The feature level that the installed release supports. `None` means the newest release.
    release: Option<FeatureLevel>,
}

/// Handles to the caches of a running agent.
#[derive(Clone)]
pub struct AgentCaches {
    /// The cache of the trust bundle, tokens and intentions.
    pub followed: Arc<StateCache>,
    /// The cache of the workloads' leaves.
    pub leaves: Arc<LeafCache>,
    /// The service instances that programs have registered.
    pub registry: Registry,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
}

/// The current and previous server connections of an agent, as reported by the agent.
#[derive(Clone, Debug, Default)]
struct AgentConnections {
    connection: Option<Connection>,
    last_contact: Option<Instant>,
    former: Option<String>,
    connections: u32,
}

/// An agent's connection to a server, as reported by the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The server's host.
    pub server: String,
    /// When the connection was established, in simulated microseconds.
    pub since: u64,
    /// When the agent last received a message from the server, in simulated microseconds.
    pub last_contact: u64,
}

impl AgentHost {
    /// Creates the host of an agent that has never run.
    pub fn new(datacenter: usize, name: &str, host: &str, disk: Disk, clock: HostClock) -> Self {
        let (sockets, process) = Default::default();
        Self { datacenter, name: name.into(), host: host.into(), disk, clock, sockets, process }
    }

    /// Sets the token with which the agent joins when it next starts with an empty data directory.
    pub fn will_join(&self, token: AgentTokenText) {
        let mut process = self.process();
        process.token = Some(token);
        process.phase = Phase::Off;
    }

    /// Adds a server to `--server-address`, from the next start on.
    pub fn add_server_address(&self, host: &str) {
        self.process().servers.push(format!("{host}:8503"));
    }

    /// Whether the operator has ever given the agent a join token.
    pub fn belongs(&self) -> bool {
        self.process().token.is_some()
    }

    /// Whether the agent has joined and stored its identity on disk.
    pub fn has_joined(&self) -> bool {
        self.disk.is_filled(ROOT)
    }

    /// Returns the lifecycle state of the agent's process.
    pub fn phase(&self) -> Phase {
        self.process().phase.clone()
    }

    /// Whether the agent is starting or running.
    pub fn is_up(&self) -> bool {
        matches!(self.phase(), Phase::Starting | Phase::Running)
    }

    /// Whether the service manager leaves the agent stopped.
    pub fn is_disabled(&self) -> bool {
        self.process().is_disabled
    }

    /// Sets whether the service manager leaves the agent stopped.
    pub fn set_disabled(&self, is_disabled: bool) {
        self.process().is_disabled = is_disabled;
    }

    /// The feature level that the installed release supports.
    pub fn release(&self) -> FeatureLevel {
        self.process().release.unwrap_or(FeatureLevel::SUPPORTED)
    }

    /// Installs a release, which the agent runs from its next start on.
    pub fn install(&self, release: FeatureLevel) {
        self.process().release = Some(release);
    }

    /// Whether the installed release is older than the previous one.
    pub fn is_outdated(&self) -> bool {
        self.release() < FeatureLevel::OLDEST
    }

    /// Whether the current process rejects the signature of every CRL.
    pub fn has_crl_fault(&self) -> bool {
        self.process().has_crl_fault
    }

    /// Returns how many times the agent has been started.
    pub fn starts(&self) -> u32 {
        self.process().starts
    }

    /// Returns the agent's caches, or `None` if it is not running.
    pub fn caches(&self) -> Option<AgentCaches> {
        self.process().caches.clone()
    }

    /// Returns the server connection that the agent currently reports.
    pub fn connection(&self) -> Option<Connection> {
        self.process().tracked.connection.clone()
    }

    /// Returns when the agent's trust bundle last contained `root`, in simulated microseconds.
    pub fn last_trusted_at(&self, root: &KeyId) -> Option<u64> {
        self.process().roots_seen_at.get(root).copied()
    }

    /// Returns the number of server connections across all restarts.
    pub fn all_connections(&self) -> u32 {
        self.process().all_connections
    }

    /// Returns when the agent last started or woke from suspension, in simulated microseconds.
    pub fn woke_at(&self) -> u64 {
        self.process().woke_at
    }

    /// Whether the agent has connected to a server since it last started or woke.
    pub fn has_connected_since_wake(&self) -> bool {
        let process = self.process();
        process.tracked.connections > process.connections_at_wake
    }

    /// Whether the agent has connected exactly once since it last started or woke.
    pub fn is_first_connection_since_wake(&self) -> bool {
        let process = self.process();
        process.tracked.connections == process.connections_at_wake + 1
    }

    /// Steps the host's clock by this many milliseconds.
    pub fn step_clock(&self, milliseconds: i64, now: u64) {
        self.clock.step(milliseconds);
        if milliseconds < 0 {
            let mut process = self.process();
            process.set_back_at = now;
            // If the clock is set back before the agent's next clock check, the agent misses that its host was
            // suspended.
            if let Some(before) =
                process.before_sleep.take().filter(|_| now < process.woke_at + SUSPENSION_CHECK_MICROS)
            {
                (process.woke_at, process.connections_at_wake) = before;
            }
        }
    }

    /// Returns when a fault last affected this host, its links or the whole network.
    pub fn disturbed_at(&self) -> u64 {
        self.process().disturbed_at
    }

    /// Records that a fault affects this host or its links.
    pub fn disturb(&self, now: u64) {
        self.process().disturbed_at = now;
    }

    /// Whether the host is suspended.
    pub fn is_asleep(&self) -> bool {
        self.process().is_asleep
    }

    /// Marks the host as suspended. The caller must also cut the host's network links.
    pub fn fall_asleep(&self) {
        self.process().is_asleep = true;
    }

    /// Resumes the host. The agent cannot detect the suspension if its clock was stepped backward in the last two
    /// seconds.
    pub fn wake(&self, now: u64) {
        let mut process = self.process();
        process.is_asleep = false;
        if process.set_back_at + SUSPENSION_CHECK_MICROS < now || process.set_back_at == 0 {
            process.before_sleep = Some((process.woke_at, process.connections_at_wake));
            process.woke_at = now;
            process.connections_at_wake = process.tracked.connections;
        }
    }

    /// Clears the process state after the agent was killed.
    pub(super) fn killed(&self) {
        let mut process = self.process();
        process.caches = None;
        process.tracked = AgentConnections::default();
        if !matches!(process.phase, Phase::Refused(_)) {
            process.phase = Phase::Off;
        }
    }

    /// Counts a new start (incarnation) of the agent process. Call this just before starting the host.
    pub(super) fn starting(&self, now: u64) {
        let mut process = self.process();
        process.starts += 1;
        process.phase = Phase::Starting;
        process.woke_at = now;
        process.is_asleep = false;
        process.connections_at_wake = 0;
        process.before_sleep = None;
    }

    /// Runs the host's software: one agent process and its local workloads.
    pub(super) async fn run(self: Arc<Self>, shared: Arc<RunContext>, keys: KeyRegistry) -> turmoil::Result {
        if self.phase() != Phase::Starting {
            return Ok(());
        }

        let join = self.process().token.clone().filter(|_| !self.has_joined());
        let how = if join.is_some() { "join" } else { "restart" };
        let text = format!("starts ({how}), incarnation {}", self.starts());
        shared.note_detail(&self.host, Kind::Process, EventDetail::Life(ProcessLifecycle::Starting), text);

        self.draw_crl_fault(&shared);

        let http = ([127, 0, 0, 1], HTTP_PORT).into();
        let options = AgentOptions { http: Some(http), join, ..self.options() };

        let settings = settings_follow_precedence::local_settings(&shared.scenario, &self.name);
        let ports = self.ports(&shared, keys);
        match Agent::start(AgentOptions { settings, ..options }, ports.clone()).await {
            Ok(agent) => {
                if let Some(socket) = self.socket_settings(&shared) {
                    agent.serve_socket(socket, &ports).expect("failed to listen on the agent's Unix socket");
                    agent.report_traffic();
                }
                self.serve(shared, &agent).await;
            }
            Err(error) => {
                let reason = format_chain(&error);
                let text = format!("refuses to start: {reason}");
                shared.note_detail(&self.host, Kind::Process, EventDetail::Life(ProcessLifecycle::Refused), text);
                self.process().phase = Phase::Refused(reason);
            }
        }
        Ok(())
    }

    /// Starts a second agent on the calling host, from a copy of this host's disk. It serves no program.
    pub async fn start_copy(&self, shared: &RunContext) -> Agent {
        let name = format!("copy of {}", self.host);
        let copy = Self::new(self.datacenter, &self.name, &name, Disk::new(&name, shared.seed), self.clock.clone());
        copy.disk.restore(&self.disk.copy());

        let started = Agent::start(self.options(), copy.ports(shared, KeyRegistry::default())).await;
        started.expect("failed to start the copy of an agent")
    }

    /// Returns the options of an agent that has joined and serves no HTTP.
    fn options(&self) -> AgentOptions {
        AgentOptions {
            data_dir: PathBuf::from("/simulated"),
            http: None,
            https: None,
            http_connections: None,
            blocking_queries_max: carrack_base::config::agent::BLOCKING_QUERIES_DEFAULT,
            http_names: Vec::new(),
            settings: Vec::new(),
            servers: self.process().servers.clone(),
            advertise_address: None,
            check_networks: Default::default(),
            join: None,
        }
    }

    fn draw_crl_fault(&self, shared: &RunContext) {
        let mut random = shared.seed.stream(&format!("CRL fault of {}, start {}", self.host, self.starts()));
        let has_fault = shared.scenario.stresses_deltas() && random.random_ratio(1, 3);
        self.process().has_crl_fault = has_fault;

        if has_fault {
            crl_fault::inject();
            shared.note(&self.host, Kind::State, "rejects the signature of every rebuilt CRL");
        }
    }

    fn socket_settings(&self, shared: &RunContext) -> Option<SocketSettings> {
        if let Some(pod) = InjectedPod::from_agent(self) {
            return Some(sidecars::socket_settings(pod));
        }

        let auth_method = Name::parse("auth method", "unix").expect("the auth method name is invalid");
        let pod_auth_method = Name::parse("auth method", NODE_AUTH_METHOD).ok();
        let pod_auth_method = pod_auth_method.filter(|_| shared.scenario.has_node_pods);

        let has_socket = shared.scenario.has_programs() || shared.scenario.has_discovery || shared.scenario.has_http;
        has_socket.then(|| SocketSettings { pod_auth_method, ..SocketSettings::new(SOCKET.into(), auth_method) })
    }

    async fn serve(self: Arc<Self>, shared: Arc<RunContext>, agent: &Agent) {
        {
            let mut process = self.process();
            process.caches = Some(AgentCaches {
                followed: agent.state_cache().clone(),
                leaves: agent.leaves().clone(),
                registry: agent.api_state().registry.clone(),
                metrics: agent.api_state().metrics.clone(),
            });
            process.phase = Phase::Running;
        }

        shared.note_detail(
            &self.host,
            Kind::Process,
            EventDetail::Life(ProcessLifecycle::Serving),
            "serves as an agent",
        );
        match InjectedPod::from_agent(&self) {
            Some(pod) if shared.scenario.has_transparent_pods => workloads::transparent::run(&shared, pod).await,
            Some(pod) => sidecars::run(&shared, pod, agent).await,
            None => workloads::start_agent_workloads(&shared, &self).await,
        }

        // The process runs until its host is crashed.
        std::future::pending().await
    }

    fn ports(&self, shared: &RunContext, keys: KeyRegistry) -> AgentPorts {
        let incarnation = ProcessIncarnation::new(self.host.as_str(), self.starts().into());
        let disk = self.disk.clone();
        AgentPorts {
            wall_clock: Arc::new(self.clock.clone()),
            entropy: Arc::new(SeededEntropy::new(shared.seed, &incarnation)),
            key_factory: Arc::new(SeededKeyFactory::new(shared.seed, &incarnation, keys)),
            network: Arc::new(SimulatedNetwork),
            sockets: Arc::new(self.sockets.clone()),
            open_files: OpenFileLimit::UNLIMITED,
            open_storage: Arc::new(move |_| Ok(Arc::new(DiskDataDirectory(disk.clone())) as Arc<dyn StorageBackend>)),
            supports: self.release(),
        }
    }

    /// Records that the agent still trusts the roots in its trust bundle.
    pub(super) fn track_roots(&self, now: u64) {
        let mut process = self.process();
        let Some(bundle) = process.caches.as_ref().and_then(|caches| caches.followed.bundle()) else { return };
        for root in bundle.roots() {
            process.roots_seen_at.insert(root.material.id, now);
        }
    }

    /// Updates the record of the agent's server connection. It only compares instants and never reads the clock,
    /// because the driver runs outside the simulated hosts.
    pub(super) fn track_connection(&self, shared: &RunContext) {
        let mut process = self.process();
        let Some(caches) = &process.caches else { return };
        let last_contact = caches.followed.last_contact();
        let now = shared.clock.micros();
        let server = last_contact.server.as_deref().map(|address| host_of(address).to_owned());

        let tracked = &mut process.tracked;
        let is_new = server.as_ref() != tracked.connection.as_ref().map(|connection| &connection.server);
        if is_new {
            tracked.connection = server.map(|server| Connection { server, since: now, last_contact: now });
            tracked.last_contact = last_contact.at;

            let text = match &tracked.connection {
                Some(connection) => format!("is connected to {}", connection.server),
                None => "is not connected to a server".into(),
            };
            shared.note(&self.host, Kind::State, text);

            let is_connected = tracked.connection.is_some();
            tracked.record_new_connection(shared);
            process.all_connections += u32::from(is_connected);
        } else if last_contact.at != tracked.last_contact {
            tracked.last_contact = last_contact.at;
            match &mut tracked.connection {
                Some(connection) => connection.last_contact = now,
                // The agent has connected and disconnected again since the previous step.
                None => {
                    tracked.connections += 1;
                    process.all_connections += 1;
                }
            }
        }
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AgentConnections {
    fn record_new_connection(&mut self, shared: &RunContext) {
        let Some(connection) = &self.connection else { return };
        self.connections += 1;
        let former = self.former.replace(connection.server.clone());
        if former.is_some_and(|former| former != connection.server) && shared.stage() < Stage::Resting {
            shared.mark(CoveragePoint::AgentChangedServer);
        }
    }
}

/// Returns the host part of a `host:port` address.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
