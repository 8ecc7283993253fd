//! Starts a development datacenter in the same way as an operator would. The first server bootstraps it, and the other
//! servers and the agent join with one-time tokens.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use carrack_agent::data_directory::AGENT_FILE;
use carrack_agent_api::agent::{Agent, AgentOptions, AgentPorts};
use carrack_authority::{issuance::issuer::IssuerPhase, spiffe::Name};
use carrack_base::{
    config::{self, Config, HostPort, Layers, Purpose, agent::SocketSettings},
    data_directory::is_initialized,
    open_files::OpenFileLimit,
};
use carrack_server::{
    ServerPorts,
    enroll::{
        agent_token::create_agent_token, federation_token::create_federation_token, join_token::create_join_token,
    },
    service::login::unix::UNIX,
};
use carrack_startup::{Server, StartMode, advertised_addresses};
use tokio::time::{Instant, sleep};

use super::{DATACENTER_STEP, DevError, PORT_STEP, Progress, SERVERS, STARTUP_TIMEOUT, layout::Dev};

/// Interval between checks of a condition that is being waited for.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a restart waits for a datacenter or an agent.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);
const GRPC_PORT: u16 = 8503;
/// The node name of each datacenter's agent.
const HOST: &str = "host";

/// A running development datacenter.
pub(super) struct Datacenter {
    pub(super) name: Name,
    pub(super) position: u8,
    pub(super) servers: Vec<Server>,
    pub(super) agent: Agent,
}

/// The node name, files and address of an agent.
pub(super) struct AgentLayout {
    pub(super) node: &'static str,
    pub(super) data_dir: PathBuf,
    pub(super) http: SocketAddr,
    pub(super) socket: PathBuf,
}

impl Dev {
    /// Starts one datacenter. It becomes a secondary of `primary` if that is given.
    pub(super) async fn start_datacenter(
        &self,
        position: u8,
        primary: Option<&Datacenter>,
        progress: &mut dyn Progress,
    ) -> Result<Datacenter, DevError> {
        let name =
            Name::parse("datacenter", &format!("dc{}", position + 1)).expect("generated datacenter names are valid");

        let mut servers: Vec<Server> = Vec::new();
        let count = usize::from(self.options.servers);
        let mut has_new_server = false;
        for (server_index, server) in SERVERS.into_iter().take(count).enumerate() {
            let mut config = self.config(&name, position, server_index)?;
            let is_new = !is_initialized(&config.data_dir);
            has_new_server |= is_new;
            if !is_new {
                // The recorded addresses are outdated if --port-offset has changed.
                config.server_addresses = self.grpc_addresses(position);
                config
                    .server_addresses
                    .extend(primary.into_iter().flat_map(|primary| self.grpc_addresses(primary.position)));
            }

            let label = format!("{name}/{server}");
            progress.begin(&format!("server {label}: {}", if is_new { "joining" } else { "starting" }));
            let start = match (is_new, servers.first(), primary) {
                (false, _, _) => StartMode::Restart,
                (true, None, None) => StartMode::Bootstrap,
                (true, None, Some(primary)) => {
                    let created =
                        create_federation_token(primary.servers[0].context(), name.clone(), STARTUP_TIMEOUT).await;
                    let created = created.map_err(|source| DevError::FederationToken { name: name.clone(), source })?;
                    StartMode::BootstrapSecondary(created.0)
                }
                (true, Some(first), _) => {
                    // Wait until the first server has its certificate, which it presents to the joining server.
                    let joined = servers.len();
                    wait_until(&name, || is_ready(first, joined), || describe_unready(&servers, joined)).await?;
                    let node = Name::parse("node name", server).expect("the built-in server names are valid");
                    let created = create_join_token(first.context(), node, STARTUP_TIMEOUT, None, None).await;
                    StartMode::Join(created.map_err(|source| DevError::JoinToken { name: label.clone(), source })?.0)
                }
            };

            let ports = ServerPorts::for_host();
            let ports = ports.map_err(|source| DevError::File { path: self.directory.clone(), source })?;
            let ports = ServerPorts { open_files: self.open_files(), ..ports };
            let started = Server::start(config, start, ports).await;
            servers.push(started.map_err(|source| DevError::Start { name: label, source: Box::new(source) })?);
        }

        if has_new_server {
            progress.begin(&format!(
                "datacenter {name}: waiting until every server ({count}) is a voter and has an issuer certificate"
            ));
            let is_formed = || servers.iter().all(|server| is_ready(server, count));
            wait_until(&name, is_formed, || describe_unready(&servers, count)).await?;
        } else {
            progress.begin(&format!("datacenter {name}: waiting for a leader"));
            wait_briefly(&format!("datacenter {name}"), || servers.iter().all(is_settled), progress).await;
        }

        let layout = AgentLayout {
            node: HOST,
            data_dir: self.directory.join(name.as_str()).join("agent"),
            http: self.agent_listen_address(position),
            socket: self.socket(name.as_str())?,
        };
        let agent = self.start_agent(layout, &name, position, &servers[0], progress).await?;
        Ok(Datacenter { name, position, servers, agent })
    }

    /// Starts an agent and waits until it is ready to serve.
    pub(super) async fn start_agent(
        &self,
        layout: AgentLayout,
        datacenter: &Name,
        position: u8,
        server: &Server,
        progress: &mut dyn Progress,
    ) -> Result<Agent, DevError> {
        let AgentLayout { node, data_dir, http, socket } = layout;
        let is_new = !data_dir.join(AGENT_FILE).exists();
        progress.begin(&format!("agent {datacenter}/{node}: {}", if is_new { "joining" } else { "starting" }));

        let servers = if is_new { Vec::new() } else { self.grpc_addresses(position) };
        let join = if is_new {
            let host = Name::parse("node name", node).expect("the built-in node name is valid");
            let created = create_agent_token(server.context(), host, None, STARTUP_TIMEOUT, None).await;
            Some(created.map_err(|source| DevError::AgentToken { name: datacenter.clone(), source })?.0)
        } else {
            None
        };

        let options = AgentOptions {
            data_dir,
            http: Some(http),
            https: None,
            http_connections: None,
            blocking_queries_max: carrack_base::config::agent::BLOCKING_QUERIES_DEFAULT,
            http_names: Vec::new(),
            settings: Vec::new(),
            servers: servers.iter().map(HostPort::to_string).collect(),
            advertise_address: None,
            check_networks: Default::default(),
            join,
        };
        let started =
            Agent::start(options, AgentPorts { open_files: self.open_files(), ..AgentPorts::for_host() }).await;
        let agent = started.map_err(|source| DevError::Agent { name: datacenter.clone(), source: Box::new(source) })?;

        let auth_method = Name::parse("auth method", UNIX).expect("the built-in auth method name is valid");
        let socket = SocketSettings::new(socket, auth_method);
        let served = agent.serve_socket(socket, &AgentPorts::for_host());
        served.map_err(|source| DevError::Agent { name: datacenter.clone(), source: Box::new(source) })?;
        agent.report_traffic();

        let state_cache = &agent.api_state().state_cache;
        let is_serving = || state_cache.stale_reason().is_none();
        if is_new {
            wait_until(datacenter, is_serving, || state_cache.stale_reason().unwrap_or_default()).await?;
        } else {
            wait_briefly(&format!("the agent of {datacenter}"), is_serving, progress).await;
        }
        Ok(agent)
    }

    /// Returns the file descriptor budget of one server or agent. All of them share this process's limit.
    fn open_files(&self) -> OpenFileLimit {
        let count = usize::from(self.options.datacenters) * (usize::from(self.options.servers) + 1);
        OpenFileLimit::for_process().divide_by(count)
    }

    fn port_offset(&self, position: u8, server_index: usize) -> u16 {
        let server_step = u16::try_from(server_index).unwrap_or_default() * PORT_STEP;
        server_step + u16::from(position) * DATACENTER_STEP + self.options.port_offset
    }

    fn grpc_addresses(&self, position: u8) -> Vec<HostPort> {
        let ports =
            (0..self.options.servers).map(|server_index| GRPC_PORT + self.port_offset(position, server_index.into()));
        ports.map(|port| HostPort { host: "127.0.0.1".into(), port }).collect()
    }

    /// Builds the configuration of one server from the same settings that an operator would pass.
    fn config(&self, datacenter: &Name, position: u8, server_index: usize) -> Result<Config, DevError> {
        let address = |port: u16| format!("127.0.0.1:{}", port + self.port_offset(position, server_index));
        let name = SERVERS[server_index];
        let flags = [
            ("data_dir", self.directory.join(datacenter.as_str()).join(name).display().to_string()),
            ("datacenter", datacenter.to_string()),
            ("node_name", name.into()),
            ("recovery_recipient", self.recovery()?),
            ("listen.raft", address(8300)),
            ("listen.grpc", address(GRPC_PORT)),
            ("listen.wan", address(8302)),
            ("listen.http", address(8500)),
            ("listen.https", address(8501)),
        ];

        // A busy machine may need slower Raft timing. Other variables in the shell are meant for a real server.
        let mut layers = Layers::from_environment(None, BTreeMap::from(flags));
        layers.environment.retain(|name, _| name.starts_with("CARRACK_RAFT_"));

        Ok(config::load(&layers, Purpose::Bootstrap)?.config)
    }
}

impl Datacenter {
    /// Stops the agent, then the servers.
    pub(super) async fn stop(self) {
        self.agent.stop().await;
        futures::future::join_all(self.servers.into_iter().map(Server::stop)).await;
    }
}

/// Returns whether a server is ready: it sees `count` Raft voters and at least as many live issuers, and has its own
/// issuer and server certificate.
fn is_ready(server: &Server, count: usize) -> bool {
    let context = server.context();
    let applied = context.replica.state();
    let issuers = applied.state.issuance().issuers().filter(|issuer| issuer.phase == IssuerPhase::Live).count();

    context.replica.status().leadership.membership.voters.len() == count
        && issuers >= count
        && context.issuance.service.issuer().is_some()
        && applied.state.cluster().member(context.identity.node).is_some_and(|member| member.certificate.is_some())
}

/// Returns whether a restarted server needs no more waiting: it was removed, or it has a leader, can issue and has
/// recorded its current addresses.
fn is_settled(server: &Server) -> bool {
    let context = server.context();
    let status = context.replica.status();
    let state = &context.replica.state().state;

    let can_issue = context.issuance.service.issuer().is_some() || state.cluster().is_halted();
    let member = state.cluster().member(context.identity.node);
    let is_current = member.is_some_and(|member| member.addresses == advertised_addresses(server.config()));
    context.removal_reason().is_some() || (status.reachable_leader.is_some() && can_issue && is_current)
}

/// Describes the servers that are not ready yet.
fn describe_unready(servers: &[Server], count: usize) -> String {
    let mut texts = Vec::new();
    for server in servers.iter().filter(|server| !is_ready(server, count)) {
        let context: &Arc<carrack_server::context::ServerContext> = server.context();
        let status = context.replica.status();
        let errors: Vec<String> =
            context.status.task_errors.list().into_iter().map(|(task, text)| format!("{task}: {text}")).collect();
        let issuer_status = if context.issuance.service.issuer().is_some() {
            "has an issuer certificate"
        } else {
            "has no issuer certificate"
        };

        texts.push(format!(
            "server {} sees {} voters and {issuer_status}; {}",
            context.identity.name,
            status.leadership.membership.voters.len(),
            errors.join("; ")
        ));
    }
    texts.join(" | ")
}

/// Polls until `condition` holds. On timeout, returns an error that includes the text from the `describe_state`
/// callback.
pub(super) async fn wait_until(
    name: &Name,
    condition: impl Fn() -> bool,
    describe_state: impl Fn() -> String,
) -> Result<(), DevError> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while !condition() {
        if Instant::now() > deadline {
            return Err(DevError::NotReady { name: name.clone(), state: describe_state() });
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits for a restarted component, and continues without it after a timeout. The user may have removed or revoked it,
/// and needs the running environment to repair that.
async fn wait_briefly(component: &str, is_ready: impl Fn() -> bool, progress: &mut dyn Progress) {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while !is_ready() {
        if Instant::now() > deadline {
            return progress.end(&format!("{component} is not ready; it may have been removed or revoked"));
        }
        sleep(POLL_INTERVAL).await;
    }
}
