//! A proxy for programs that speak no TLS: it is the service to others, by mutual TLS with the agent's live leaf, and asks the agent about each
//! client. What it takes from its host is in plain text, on addresses that the operator names.

mod agent;
mod endpoints;
mod inbound;
mod metered;
mod metrics;
mod options;
mod relay;
mod trust;
mod upstream;

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use carrack_authority::spiffe::Name;
use carrack_base::{
    local_sockets::{LocalSockets, UnixSockets},
    network::relay::{RelayListener, RelayNetwork, RelayTcp},
    system::MachineClock,
};
use carrack_raft::ports::WallClock;
use futures::future::BoxFuture;
use tokio::{net::TcpListener, sync::watch, task::JoinSet};

use self::{agent::Agent, inbound::Inbound, metrics::ProxyMetrics, upstream::Outbound};
pub use self::{
    agent::{AGAIN, SERVICE},
    options::{REMOTES_MAX, Upstream, UpstreamTarget, has_port},
};

/// The most connections of one listener; each takes two descriptors and about 200 KiB.
const CONNECTIONS_MAX: usize = 4096;

/// What a proxy does.
#[derive(Clone, Debug)]
pub struct ProxyOptions {
    /// The service that it is; `None`: the only one that the agent gives it.
    pub service: Option<Name>,
    /// Where other services reach it, and the program behind it, as `host:port`.
    pub inbound: Option<(SocketAddr, String)>,
    /// What it reaches.
    pub upstreams: Vec<Upstream>,
    /// The agent's socket.
    pub socket: PathBuf,
    /// Where `/metrics` is answered.
    pub metrics: Option<SocketAddr>,
}

/// What a proxy needs from the machine. The simulator has its own of each.
#[derive(Clone)]
pub struct ProxyPorts {
    /// The machine's clock.
    pub wall_clock: Arc<dyn WallClock>,
    /// Connections.
    pub network: Arc<dyn RelayNetwork>,
    /// The way to the agent.
    pub sockets: Arc<dyn LocalSockets>,
}

impl ProxyPorts {
    /// Those of a real machine.
    pub fn of_machine() -> Self {
        Self { wall_clock: Arc::new(MachineClock), network: Arc::new(RelayTcp), sockets: Arc::new(UnixSockets) }
    }
}

/// A proxy could not begin.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// A port cannot be opened.
    #[error("cannot listen on {address}: give another address, or stop what uses this one")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the operating system said.
        source: io::Error,
    },
}

/// Runs a proxy until it is dropped. `ready` is called once it has its leaf, with who it is.
/// Boxed, because an `async fn` is compiled in each crate that awaits it, with all that it starts.
pub fn run(options: ProxyOptions, ports: ProxyPorts, ready: Ready<'_>) -> BoxFuture<'_, Result<(), ProxyError>> {
    run_in_namespace(options, None, ports, ready)
}

/// Like [`run`], for a user who named a namespace other than `default`. Without [`ProxyOptions::service`], the proxy accepts only an
/// identity in that namespace.
pub fn run_in_namespace(
    options: ProxyOptions,
    namespace: Option<Name>,
    ports: ProxyPorts,
    ready: Ready<'_>,
) -> BoxFuture<'_, Result<(), ProxyError>> {
    Box::pin(serve(options, namespace, ports, ready))
}

type Ready<'a> = Box<dyn FnOnce(&Name) + Send + 'a>;

async fn serve(
    options: ProxyOptions,
    namespace: Option<Name>,
    ports: ProxyPorts,
    ready: Ready<'_>,
) -> Result<(), ProxyError> {
    let metrics = Arc::new(ProxyMetrics::default());
    let mut tasks = JoinSet::new();
    if let Some(address) = options.metrics {
        let listener = TcpListener::bind(address).await.map_err(|source| ProxyError::Listen { address, source })?;
        tasks.spawn(metrics::serve(listener, metrics.clone()));
    }
    // Before there is a leaf nobody is let wait: the ports are opened, and refuse nobody, after it.
    let network = ports.network.clone();
    let agent = Arc::new(Agent::new(options.socket, options.service, namespace, ports));
    let service = {
        let (following, agent) = (agent.clone(), agent.clone());
        tasks.spawn(async move { following.follow().await });
        agent.service().await
    };
    // Started after the certificate has arrived, so that a missing identity is logged only once.
    let ((sender, mut has_trust), watching) = (watch::channel(false), agent.clone());
    tasks.spawn(async move { trust::watch(&watching, sender).await });
    // Cannot fail, because that task never ends.
    drop(has_trust.wait_for(|has_trust| *has_trust).await);
    if let Some((address, to)) = options.inbound {
        let inbound = Inbound::new(agent.clone(), service.clone(), network.clone(), to, metrics.clone());
        tasks.spawn(inbound.run(listen(&*network, address).await?));
    }
    for upstream in options.upstreams {
        let listener = listen(&*network, upstream.listen).await?;
        tasks.spawn(Outbound::new(agent.clone(), upstream, network.clone(), metrics.clone()).run(listener));
    }
    ready(&service);
    // None of them ends.
    while tasks.join_next().await.is_some() {}
    Ok(())
}

async fn listen(network: &dyn RelayNetwork, address: SocketAddr) -> Result<Box<dyn RelayListener>, ProxyError> {
    network.listen(address).await.map_err(|source| ProxyError::Listen { address, source })
}
