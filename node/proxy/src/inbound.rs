//! The inbound side of the proxy. Each client presents its leaf, and the agent authorizes the connection. Open
//! connections are authorized again whenever the data behind the decision changes.

mod open_connections;

use std::{io, num::NonZeroU16, sync::Arc};

use carrack_authority::spiffe::Name;
use carrack_base::{
    address::Address,
    log,
    network::relay::{BoxedRelayStream, RelayListener},
    tls::mesh::MeshPeer,
};
use futures::TryFutureExt;
use tokio::sync::Semaphore;

pub(crate) use self::open_connections::OpenConnection;
use self::open_connections::OpenConnections;
use crate::{
    CONNECTIONS_MAX,
    accept::{ConnectionTracker, serve_connections},
    agent::{Destination, SharedAgent},
    application::Application,
    health::{Health, Unavailable},
    http::HttpPort,
    metered::Metered,
    metrics::{Direction, Outcome, ProxyMetrics},
    relay::Relay,
};

/// The listener through which other services reach the local program.
pub(super) struct Inbound {
    agent: SharedAgent,
    service: Name,
    to: String,
    application: Application,
    /// `None` if the port is not declared as HTTP, so that the proxy relays bytes.
    http: Option<Arc<HttpPort>>,
    connections: OpenConnections,
    metrics: Arc<ProxyMetrics>,
    health: Arc<Health>,
}

/// The reason why a connection closes, other than an error.
pub(crate) enum Ending {
    Closed,
    /// The proxy must reset the connection for this reason.
    Denied(String),
}

impl Inbound {
    pub(super) fn new(
        agent: SharedAgent,
        service: Name,
        application: Application,
        to: String,
        http: Option<Arc<HttpPort>>,
        metrics: Arc<ProxyMetrics>,
        health: Arc<Health>,
    ) -> Arc<Self> {
        let port = Address::split(&to).port().and_then(NonZeroU16::new);
        let destination = Destination { service: service.clone(), port, is_http: http.is_some() };
        let connections = OpenConnections::new(agent.clone(), destination);

        Arc::new(Self { agent, service, to, application, http, connections, metrics, health })
    }

    /// Probes the agent and the application, until the future is dropped.
    pub(super) async fn run_health_checks(self: Arc<Self>) {
        tokio::join!(
            self.health.authorization.run(|| self.agent.probe_authorization(&self.service)),
            self.health.application.run(|| self.application.probe().map_ok(drop)),
        );
    }

    /// Accepts clients until the future is dropped. Open connections continue after that.
    pub(super) async fn accept(self: Arc<Self>, listener: Box<dyn RelayListener>, tracker: ConnectionTracker) {
        let serve = |stream, from| {
            let inbound = self.clone();
            async move {
                if let Err(error) = inbound.serve(stream).await {
                    log::debug!(%from, %error, "an inbound connection failed");
                }
            }
        };
        serve_connections(listener, Arc::new(Semaphore::new(CONNECTIONS_MAX)), &tracker, serve).await;
    }

    async fn serve(&self, stream: BoxedRelayStream) -> io::Result<()> {
        // Proxies, gateways and Envoy try another instance after a reset that precedes the ServerHello. A gateway would
        // forward a TLS alert to its client instead.
        self.check_health().await.map_err(io::Error::other)?;

        // The boxed steps are large, and would otherwise occupy memory for as long as the connection is open.
        let (client, peer) = Box::pin(self.handshake(stream)).await?;
        let name = peer.id.to_string();
        let registration = self.connections.register(peer);
        let open = &registration.open;

        let outcome = Box::pin(self.authorize(open, &name)).await;
        self.metrics.count(Direction::In, &name, outcome);
        if outcome != Outcome::Allowed {
            return Ok(());
        }

        let program = Box::pin(self.application.connect()).await.inspect_err(|error| {
            log::warn!(to = self.to, %error, "cannot connect to the application behind this proxy");
            self.health.application.mark_down(error);
        })?;
        let program = Metered::new(program, self.metrics.bytes(Direction::In, &name));
        let _open = self.metrics.track_open(Direction::In, &name);

        let mut denial = open.denial.subscribe();
        let ending = tokio::select! {
            // A denial that arrived while the proxy was connecting must be seen before the first byte is relayed.
            biased;
            // This cannot fail, because `open` owns the sender.
            Ok(reason) = denial.wait_for(Option::is_some) => Ending::Denied(reason.clone().unwrap_or_default()),
            // The proxy's own check does not depend on a response from the agent.
            reason = self.agent.mesh().wait_until_distrusted(&open.peer) => Ending::Denied(reason),
            () = self.agent.sleep_until(open.peer.not_after) => {
                log::info!(client = name, "closing a connection because the client's certificate has expired; the client must reconnect \
                     with its current certificate");
                return Ok(());
            }
            ending = self.forward(client, program, open) => ending?,
        };

        if let Ending::Denied(reason) = ending {
            log::info!(client = name, reason, "closing an open connection because the client is now denied");
            self.metrics.count(Direction::In, &name, Outcome::Ended);
        }
        Ok(())
    }

    async fn handshake(&self, stream: BoxedRelayStream) -> io::Result<(BoxedRelayStream, MeshPeer)> {
        let mesh = self.agent.mesh();
        let accepted = if self.http.is_some() { mesh.accept_http(stream).await } else { mesh.accept(stream).await };

        accepted.inspect_err(|_| self.metrics.count(Direction::In, "", Outcome::Refused))
    }

    async fn forward(
        &self,
        mut client: BoxedRelayStream,
        mut program: Metered,
        open: &Arc<OpenConnection>,
    ) -> io::Result<Ending> {
        if let Some(http) = &self.http {
            return Box::pin(http.serve(client, Box::new(program), open.clone())).await;
        }

        Relay::new(&mut *client, &mut program).run().await?;
        Ok(Ending::Closed)
    }

    async fn check_health(&self) -> Result<(), Unavailable> {
        self.health.check_dependencies().await.inspect_err(|reason| {
            let outcome = match reason {
                Unavailable::Agent => Outcome::Undecided,
                Unavailable::CertificateExpired(_) => Outcome::Refused,
                Unavailable::Application | Unavailable::Starting | Unavailable::Draining => Outcome::Unavailable,
            };
            self.metrics.count(Direction::In, "", outcome);
        })
    }

    async fn authorize(&self, open: &OpenConnection, name: &str) -> Outcome {
        match self.connections.authorize(open).await {
            Ok(None) => Outcome::Allowed,
            Ok(Some(reason)) => {
                log::info!(client = name, reason, "denied a client connection");
                Outcome::Denied
            }
            Err(status) => {
                log::warn!(
                    client = name,
                    reason = status.message(),
                    "rejected a client connection, because the agent returned no authorization decision"
                );

                // This client's certificate may have caused the error, so only a probe can mark the agent as down.
                self.health.authorization.request_probe();
                Outcome::Undecided
            }
        }
    }

    /// Authorizes all open connections again whenever the agent reports a change.
    pub(super) async fn reauthorize_on_change(self: Arc<Self>) {
        self.connections.reauthorize_on_change(&self.health).await;
    }
}
