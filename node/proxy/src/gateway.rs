//! A gateway forwards TLS connections to the addresses that its route table lists for their SNI. It does not terminate
//! TLS, so it has no key, and the proxies at both ends still verify and authorize each other.
//!
//! With an agent's socket, a gateway can also register itself, and find the addresses in the catalog.

mod catalog;
mod catalog_routes;
mod loops;
mod metrics;
mod registration;
mod route_file;
mod route_table;
mod service_name;

use std::{collections::BTreeMap, io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use axum::{Router, http::StatusCode, routing::get};
use carrack_base::{log, log_limiter::LogLimiter, tls::HANDSHAKE_TIMEOUT};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Semaphore,
    time::timeout,
};

use self::{
    catalog::CatalogClient,
    catalog_routes::TooManyLookups,
    loops::LoopDetector,
    metrics::{GatewayMetrics, RouteMetrics},
    service_name::requested_service,
};
pub use self::{
    catalog::CatalogOptions,
    registration::GatewayRegistration,
    route_table::{Destination, RouteTable, RouteTableError},
};
use crate::{
    accept::{ConnectionTracker, serve_connections},
    endpoints::{Declined, Endpoints, Selection, within_timeout},
    metered::Metered,
    metrics::OpenConnectionGuard,
    network::{BoxedRelayStream, RelayListener, RelayNetwork},
    pending_hellos::PendingHellos,
    relay::Relay,
    tls::client_hello::{ClientHello, ClientHelloError, ClientHelloParser, UNRECOGNIZED_NAME_ALERT},
};

/// Maximum number of connections. Each has up to 128 KiB of buffers.
pub const CONNECTIONS_MAX: usize = 16_384;
/// Connections without a complete ClientHello can use at most one part in this many of the connection limit.
const PENDING_SHARE_DIVISOR: usize = 4;
/// Buffer size for the first bytes in each direction. It holds a typical ClientHello or the response to one.
const FIRST_READ_BYTES: usize = 8 << 10;
/// Time for a client to send more data after the destination has responded, which every TLS handshake requires.
const SECOND_FLIGHT_TIMEOUT: Duration = Duration::from_secs(15);

/// The reason why a connection was not forwarded.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("the client closed the connection before it had sent a ClientHello")]
    Closed,
    #[error("the client did not complete its ClientHello in time")]
    Slow,
    #[error(transparent)]
    NotTls(#[from] ClientHelloError),
    #[error("the client sent no SNI; name a datacenter in its upstream")]
    MissingName,
    #[error("the route table has no route for {0}")]
    UnknownName(String),
    #[error("{0} names no routable service; a catalog route needs SERVICE.NAMESPACE, and excludes mesh-gateway")]
    NotAService(String),
    #[error("cannot look up {0} in the catalog: {1}")]
    LookupLimit(String, TooManyLookups),
    #[error("a connection for {0} has reached this gateway twice; check the route tables of all gateways for a loop")]
    Loop(String),
    #[error("no destination of {0} responded: {1}")]
    Unreachable(String, io::Error),
    #[error("the route for {0} has no addresses")]
    EmptyRoute(String),
    #[error("the client did not continue its TLS handshake after the ClientHello")]
    Stalled,
}

impl Refusal {
    /// Returns the value of the `reason` label.
    const fn label(&self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Slow => "slow",
            Self::NotTls(_) => "not_tls",
            Self::MissingName => "missing_name",
            Self::UnknownName(_) | Self::NotAService(_) => "unknown_name",
            Self::LookupLimit(..) => "lookup_limit",
            Self::Loop(_) => "loop",
            Self::Unreachable(..) | Self::EmptyRoute(_) => "unreachable",
            Self::Stalled => "stalled",
        }
    }
}

struct Route {
    name: String,
    destination: Destination,
    /// The addresses that the route file lists. A catalog route has none.
    endpoints: Arc<Endpoints>,
    metrics: RouteMetrics,
}

/// A connection to a destination that has responded to the ClientHello.
struct Forwarded {
    route: Arc<Route>,
    hello: ClientHello,
    destination: BoxedRelayStream,
    response: Vec<u8>,
}

pub struct Gateway {
    network: Arc<dyn RelayNetwork>,
    routes: ArcSwap<BTreeMap<String, Arc<Route>>>,
    catalog: Option<CatalogClient>,
    permits: Arc<Semaphore>,
    connections: ConnectionTracker,
    pending: PendingHellos,
    loops: LoopDetector,
    metrics: GatewayMetrics,
    log_limiter: LogLimiter,
}

impl Gateway {
    pub fn new(network: Arc<dyn RelayNetwork>, table: &RouteTable, connections_max: usize) -> Arc<Self> {
        Self::with_catalog(network, table, connections_max, None)
    }

    /// Without `catalog`, a catalog route has no addresses. With it, the caller must also run [`Self::run_catalog`].
    pub fn with_catalog(
        network: Arc<dyn RelayNetwork>,
        table: &RouteTable,
        connections_max: usize,
        catalog: Option<CatalogOptions>,
    ) -> Arc<Self> {
        let gateway = Self {
            catalog: catalog.map(|options| CatalogClient::new(network.clone(), options)),
            network,
            routes: ArcSwap::default(),
            permits: Arc::new(Semaphore::new(connections_max)),
            connections: ConnectionTracker::default(),
            pending: PendingHellos::new(connections_max.div_ceil(PENDING_SHARE_DIVISOR)),
            loops: LoopDetector::default(),
            metrics: GatewayMetrics::new(connections_max),
            log_limiter: LogLimiter::default(),
        };
        gateway.set_routes(table);
        Arc::new(gateway)
    }

    /// Replaces the routes for new connections. An unchanged route keeps the health of its addresses.
    pub fn set_routes(&self, table: &RouteTable) {
        if let Some(catalog) = &self.catalog {
            let networks = table.catalog_routes().map(|(name, networks)| (name.clone(), networks.clone()));
            catalog.routes().set_routes(networks.collect());
        }

        let former = self.routes.load();
        let routes = table.iter().map(|(name, destination)| {
            let unchanged = former.get(name).filter(|route| route.destination == *destination).cloned();
            let route = unchanged.unwrap_or_else(|| {
                let endpoints = Endpoints::new(
                    self.network.clone(),
                    &[(name.as_str(), destination.addresses())],
                    Selection::Distant,
                );
                let metrics = self.metrics.add_route(name);
                Arc::new(Route { name: name.clone(), destination: destination.clone(), endpoints, metrics })
            });
            (name.clone(), route)
        });
        let routes: BTreeMap<_, _> = routes.collect();

        former.keys().filter(|name| !routes.contains_key(*name)).for_each(|name| self.metrics.remove_route(name));
        self.metrics.set_route_table(Some(routes.len()));
        self.routes.store(Arc::new(routes));
    }

    /// Records that the route file is invalid, until the next call of [`Self::set_routes`].
    pub fn mark_routes_outdated(&self) {
        self.metrics.set_route_table(None);
    }

    /// Accepts connections until the future is dropped. Open connections continue after that.
    pub async fn run(self: Arc<Self>, mut listener: Box<dyn RelayListener>) {
        if let Some(catalog) = &self.catalog {
            listener = catalog.extend_listener(listener, self.network.clone());
        }

        serve_connections(listener, self.permits.clone(), &self.connections, |stream, from| {
            self.clone().serve(stream, from)
        })
        .await;
    }

    /// Maintains the registration and the subscriptions until the future is dropped. The listener must be open.
    pub async fn run_catalog(self: Arc<Self>) {
        if let Some(catalog) = &self.catalog {
            catalog.run().await;
        }
    }

    /// Deregisters the gateway, and keeps accepting clients for a part of `drain_timeout`. Returns that part.
    pub async fn deregister(&self, drain_timeout: Duration) -> Duration {
        let Some(catalog) = &self.catalog else { return Duration::ZERO };
        catalog.deregister(drain_timeout).await
    }

    /// Makes `/readyz` fail, and ends [`Self::run`] after at most one more connection.
    pub fn mark_stopping(&self) {
        self.permits.close();
    }

    /// Waits up to `limit` for the open connections to close. Call it only after dropping [`Self::run`].
    pub async fn drain(&self, limit: Duration) {
        self.connections.drain(limit).await;
    }

    /// Returns the router for `/metrics`, `/livez` and `/readyz`.
    pub fn monitoring_router(self: &Arc<Self>) -> Router {
        let gateway = self.clone();
        let ready = move || std::future::ready(gateway.readiness());

        let gateway = self.clone();
        let router = super::metrics::router(move || gateway.metrics.text());
        router.route("/livez", get(async || "ok\n")).route("/readyz", get(ready))
    }

    fn readiness(&self) -> (StatusCode, String) {
        let is_stopping = self.permits.is_closed() || self.catalog.as_ref().is_some_and(CatalogClient::is_deregistered);
        if is_stopping || self.permits.available_permits() == 0 {
            let reason = "the gateway is stopping, or has reached its connection limit\n";
            return (StatusCode::SERVICE_UNAVAILABLE, reason.into());
        }

        match self.catalog.as_ref().map_or(Ok(()), CatalogClient::check_registered) {
            Ok(()) => (StatusCode::OK, "ok\n".into()),
            Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("the gateway is not registered: {reason}\n")),
        }
    }

    async fn serve(self: Arc<Self>, mut client: BoxedRelayStream, from: SocketAddr) {
        let result = match self.connect(&mut client).await {
            Ok(forwarded) => self.forward(client, from, forwarded).await,
            Err(refusal) => self.refuse(client, from, &refusal).await,
        };
        if let Err(error) = result {
            log::debug!(%from, %error, "a connection through the gateway failed");
        }
    }

    async fn connect(&self, client: &mut BoxedRelayStream) -> Result<Forwarded, Refusal> {
        let reading = timeout(HANDSHAKE_TIMEOUT, self.pending.unless_evicted(read_hello(client)));
        let hello = reading.await.ok().flatten().ok_or(Refusal::Slow)??;

        let name = hello.server_name.as_deref().ok_or(Refusal::MissingName)?;
        let route = route_table::find(&self.routes.load(), name).cloned();
        let route = route.ok_or_else(|| Refusal::UnknownName(name.into()))?;
        let endpoints = self.find_endpoints(&route, &hello, name)?;

        let visit = self.loops.enter(&hello.records).ok_or_else(|| Refusal::Loop(name.into()))?;
        let records = Arc::<[u8]>::from(&hello.records[..]);
        let connected = endpoints.connect(move |stream, _| within_timeout(send_hello(stream, records.clone()))).await;
        let (destination, response) = connected.map_err(|error| Refusal::Unreachable(name.into(), error))?;
        visit.succeed();
        Ok(Forwarded { route, hello, destination, response })
    }

    fn find_endpoints(&self, route: &Route, hello: &ClientHello, name: &str) -> Result<Arc<Endpoints>, Refusal> {
        match (&route.destination, &self.catalog) {
            (Destination::Addresses(addresses), _) if !addresses.is_empty() => Ok(route.endpoints.clone()),
            (Destination::Catalog { .. }, Some(catalog)) => {
                let service = requested_service(hello, &route.name).ok_or_else(|| Refusal::NotAService(name.into()))?;
                let endpoints = catalog.routes().endpoints(&route.name, &service);
                endpoints.map_err(|error| Refusal::LookupLimit(name.into(), error))
            }
            _ => Err(Refusal::EmptyRoute(name.into())),
        }
    }

    async fn forward(&self, client: BoxedRelayStream, from: SocketAddr, forwarded: Forwarded) -> io::Result<()> {
        let Forwarded { route, hello, mut destination, response } = forwarded;
        let RouteMetrics { connections, open, bytes } = &route.metrics;
        connections.inc();
        bytes.inc_by((hello.records.len() + hello.rest.len()) as u64);
        let _open = OpenConnectionGuard::new(open.clone());

        let mut client = Metered::new(client, bytes.clone());
        client.write_all(&response).await?;
        // Early data is sent only now, so that trying several addresses cannot replay it.
        destination.write_all(&hello.rest).await?;
        drop((hello, response));

        let relay = Relay::new(&mut client, &mut *destination);
        let mut relaying = pin!(relay.run());
        match timeout(SECOND_FLIGHT_TIMEOUT, &mut relaying).await {
            Ok(result) => result,
            Err(_) if relay.has_client_data() => relaying.await,
            Err(_) => {
                self.record_refusal(from, &Refusal::Stalled);
                Ok(())
            }
        }
    }

    async fn refuse(&self, mut client: BoxedRelayStream, from: SocketAddr, refusal: &Refusal) -> io::Result<()> {
        self.record_refusal(from, refusal);

        if matches!(refusal, Refusal::MissingName | Refusal::UnknownName(_) | Refusal::NotAService(_)) {
            client.write_all(&UNRECOGNIZED_NAME_ALERT).await?;
            client.shutdown().await?;
        }
        Ok(())
    }

    fn record_refusal(&self, from: SocketAddr, refusal: &Refusal) {
        let reason = refusal.label();
        self.metrics.count_refusal(reason);
        // The TCP health checks of load balancers close their connections without sending anything.
        if !matches!(refusal, Refusal::Closed)
            && let Some(suppressed) = self.log_limiter.admit(reason)
        {
            log::warn!(%from, reason, suppressed, "refused a connection: {refusal}");
        }
    }
}

async fn read_hello(client: &mut BoxedRelayStream) -> Result<ClientHello, Refusal> {
    let mut parser = ClientHelloParser::default();
    let mut buffer = Vec::with_capacity(FIRST_READ_BYTES);

    while client.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
        if let Some(hello) = parser.push(&buffer)? {
            return Ok(hello);
        }
        buffer.clear();
    }
    Err(Refusal::Closed)
}

/// Sends the ClientHello, and returns the first bytes of the response. Another gateway accepts a connection even if it
/// cannot forward it. Its refusal says nothing about the other names of a wildcard route.
async fn send_hello(mut destination: BoxedRelayStream, records: Arc<[u8]>) -> io::Result<(BoxedRelayStream, Vec<u8>)> {
    destination.write_all(&records).await?;

    let mut response = Vec::with_capacity(FIRST_READ_BYTES);
    if !destination.read_buf(&mut response).await.is_ok_and(|count| count > 0) {
        Err(io::Error::other(Declined("the destination closed the connection without a response")))
    } else if response == UNRECOGNIZED_NAME_ALERT {
        Err(io::Error::other(Declined("the destination has no route for this name")))
    } else {
        Ok((destination, response))
    }
}
