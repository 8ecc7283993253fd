//! A proxy for programs that speak no TLS: it is the service to others, by mutual TLS with the agent's live leaf, and asks the agent about each
//! client. What it takes from its host is in plain text, on addresses that the operator names.

mod agent;
mod inbound;
mod metered;
mod metrics;
mod upstream;

use std::{fmt, io, net::SocketAddr, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_host::{
    local_sockets::{LocalSockets, UnixSockets},
    machine::MachineClock,
    network::{Listen, Network, Tcp},
};
use carrack_raft::ports::{BoxedStream, WallClock};
use futures::future::BoxFuture;
use tokio::{net::TcpListener, task::JoinSet, time::timeout};

pub use self::agent::{AGAIN, SERVICE};
use self::{agent::Agent, inbound::Inbound, metrics::ProxyMetrics};

/// How long a connection to a program or another proxy may take.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// What is read before it is written on, in each direction: four records of TLS.
const COPY_BYTES: usize = 64 * 1024;
/// The most connections of one listener; each takes two descriptors and about 200 KiB.
const CONNECTIONS_MAX: usize = 4096;

/// Another service that programs of this host reach through the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// Its name.
    pub service: Name,
    /// Where programs of this host connect.
    pub listen: SocketAddr,
    /// Where its proxy answers, as `host:port`.
    pub remote: String,
}

impl FromStr for Upstream {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORM: &str = "write SERVICE=LISTEN@REMOTE, such as db=127.0.0.1:5433@10.0.0.7:8443";
        let parts = text.split_once('=').and_then(|(service, rest)| Some((service, rest.split_once('@')?)));
        let (service, (listen, remote)) = parts.ok_or(FORM)?;
        let listen = listen.parse().map_err(|_| format!("`{listen}` is no IP address with a port: {FORM}"))?;
        if !has_port(remote) {
            return Err(format!("`{remote}` is no host with a port: {FORM}"));
        }
        let service = Name::parse_service("service", service).map_err(|error| format!("{error}: {FORM}"))?;
        Ok(Self { service, listen, remote: remote.into() })
    }
}

/// Whether this is a host's name or address with a port.
pub fn has_port(address: &str) -> bool {
    // What ends with a colon is an IPv6 address that lost its port, and what has a slash is a URL.
    let parts =
        address.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !host.ends_with(':') && !host.contains('/'));
    parts.is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0))
}

impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}@{}", self.service, self.listen, self.remote)
    }
}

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
    pub network: Arc<dyn Network>,
    /// The way to the agent.
    pub sockets: Arc<dyn LocalSockets>,
}

impl ProxyPorts {
    /// Those of a real machine.
    pub fn of_machine() -> Self {
        Self { wall_clock: Arc::new(MachineClock), network: Arc::new(Tcp), sockets: Arc::new(UnixSockets) }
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
    if let Some((address, to)) = options.inbound {
        let inbound = Inbound::new(agent.clone(), service.clone(), network.clone(), to, metrics.clone());
        tasks.spawn(inbound.run(listen(&*network, address).await?));
    }
    for upstream in options.upstreams {
        let listener = listen(&*network, upstream.listen).await?;
        let dialer = agent.mesh().dialer(upstream.service.clone());
        tasks.spawn(upstream::run(listener, network.clone(), upstream, dialer, metrics.clone()));
    }
    ready(&service);
    // None of them ends.
    while tasks.join_next().await.is_some() {}
    Ok(())
}

async fn listen(network: &dyn Network, address: SocketAddr) -> Result<Box<dyn Listen>, ProxyError> {
    network.listen(address).await.map_err(|source| ProxyError::Listen { address, source })
}

async fn connect(network: &dyn Network, address: &str) -> io::Result<BoxedStream> {
    let connected = timeout(CONNECT_WITHIN, network.connect(address)).await;
    connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_is_a_service_where_it_is_reached_here_and_where_its_proxy_answers() {
        for text in ["db=127.0.0.1:5433@10.0.0.7:8443", "team-a/db=[::1]:5433@db.example.org:8443"] {
            assert_eq!(text.parse::<Upstream>().unwrap().to_string(), text);
        }
        for (address, expected) in [
            ("localhost:8080", true),
            ("[::1]:8080", true),
            ("localhost", false),
            ("localhost:0", false),
            ("fe80::1", false),
            ("http://localhost:8080", false),
        ] {
            assert_eq!(has_port(address), expected, "{address}");
        }
        for bad in ["db", "db=5433@10.0.0.7:8443", "db=127.0.0.1:5433", "db=127.0.0.1:5433@host", "=127.0.0.1:1@a:1"] {
            assert!(bad.parse::<Upstream>().unwrap_err().contains("SERVICE=LISTEN@REMOTE"), "{bad}");
        }
    }
}
