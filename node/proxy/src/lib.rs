//! A sidecar proxy for programs that do not speak TLS. It represents a service in mTLS connections with the agent's
//! current leaf, and has the agent authorize each client. Local traffic is plaintext, on addresses that the operator
//! configures.

mod accept;
mod agent;
mod endpoints;
pub mod gateway;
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
    system::SystemClock,
};
use carrack_ports::WallClock;
use futures::future::BoxFuture;
use tokio::{net::TcpListener, sync::watch, task::JoinSet};

use self::{agent::AgentClient, inbound::Inbound, metrics::ProxyMetrics, upstream::Outbound};
pub use self::{
    agent::{RECHECK_EXTENSION, SERVICE_EXTENSION},
    options::{REMOTES_MAX, RemoteGroup, SniRequired, Upstream, UpstreamTarget, has_port},
};

/// Maximum number of connections per listener. Each takes two file descriptors and about 200 KiB.
const CONNECTIONS_MAX: usize = 4096;

/// The configuration of a proxy.
#[derive(Clone, Debug)]
pub struct ProxyOptions {
    /// The service that the proxy represents. If `None`, the agent must provide exactly one identity.
    pub service: Option<Name>,
    /// The listen address for other services, and the `host:port` of the local program.
    pub inbound: Option<(SocketAddr, String)>,
    /// The services that local programs reach through the proxy.
    pub upstreams: Vec<Upstream>,
    /// The path of the agent's socket.
    pub socket: PathBuf,
    /// The listen address for `/metrics`.
    pub metrics: Option<SocketAddr>,
}

/// The host facilities that a proxy needs. The simulator provides its own implementation of each.
#[derive(Clone)]
pub struct ProxyPorts {
    pub wall_clock: Arc<dyn WallClock>,
    /// The network for inbound and outbound connections.
    pub network: Arc<dyn RelayNetwork>,
    /// The connector for the agent's socket.
    pub sockets: Arc<dyn LocalSockets>,
}

impl ProxyPorts {
    /// Returns the implementations for a real host.
    pub fn for_host() -> Self {
        Self { wall_clock: Arc::new(SystemClock), network: Arc::new(RelayTcp), sockets: Arc::new(UnixSockets) }
    }
}

/// An error while starting a proxy.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// A listener cannot be bound.
    #[error("cannot listen on {address}; use another address, or stop the process that is using it")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Sni(#[from] SniRequired),
}

/// Runs a proxy until the future is dropped. Calls `ready` with the service name once the proxy has its leaf. The
/// future is boxed, because an `async fn` is compiled, with everything that it starts, in each crate that awaits it.
pub fn run(
    options: ProxyOptions,
    ports: ProxyPorts,
    ready: ReadyCallback<'_>,
) -> BoxFuture<'_, Result<(), ProxyError>> {
    run_in_namespace(options, None, ports, ready)
}

/// Runs a proxy like [`run`], for a user who specified a namespace other than `default`. Without
/// [`ProxyOptions::service`], the proxy accepts only an identity in that namespace.
pub fn run_in_namespace(
    options: ProxyOptions,
    namespace: Option<Name>,
    ports: ProxyPorts,
    ready: ReadyCallback<'_>,
) -> BoxFuture<'_, Result<(), ProxyError>> {
    Box::pin(serve(options, namespace, ports, ready))
}

type ReadyCallback<'a> = Box<dyn FnOnce(&Name) + Send + 'a>;

async fn serve(
    options: ProxyOptions,
    namespace: Option<Name>,
    ports: ProxyPorts,
    ready: ReadyCallback<'_>,
) -> Result<(), ProxyError> {
    let metrics = Arc::new(ProxyMetrics::default());
    let mut tasks = JoinSet::new();
    if let Some(address) = options.metrics {
        let listener = TcpListener::bind(address).await.map_err(|source| ProxyError::Listen { address, source })?;
        tasks.spawn(metrics::serve(listener, metrics.clone()));
    }
    // Bind the listeners only after the leaf has arrived, so that clients never wait on a proxy that cannot serve them.
    let network = ports.network.clone();
    let agent = Arc::new(AgentClient::new(options.socket, options.service, namespace, ports));
    let (service, trust_domain) = {
        let (following, agent) = (agent.clone(), agent.clone());
        tasks.spawn(async move { following.watch_certificate().await });
        agent.service().await
    };
    // Watch the trust bundles only after the certificate has arrived, so that a missing identity is logged only once.
    let ((sender, mut has_trust), watching) = (watch::channel(false), agent.clone());
    tasks.spawn(async move { trust::watch(&watching, sender).await });
    // Cannot fail, because the task that watches the trust bundles never exits.
    drop(has_trust.wait_for(|has_trust| *has_trust).await);
    if let Some((address, to)) = options.inbound {
        let inbound = Inbound::new(agent.clone(), service.clone(), network.clone(), to, metrics.clone());
        tasks.spawn(inbound.run(listen(&*network, address).await?));
    }
    for upstream in options.upstreams {
        let outbound = Outbound::new(agent.clone(), &upstream, &trust_domain, network.clone(), metrics.clone())?;
        tasks.spawn(outbound.run(listen(&*network, upstream.listen).await?));
    }
    ready(&service);
    // These tasks never finish.
    while tasks.join_next().await.is_some() {}
    Ok(())
}

/// Binds a listener of a proxy or a gateway.
pub async fn listen(network: &dyn RelayNetwork, address: SocketAddr) -> Result<Box<dyn RelayListener>, ProxyError> {
    network.listen(address).await.map_err(|source| ProxyError::Listen { address, source })
}
