//! The inbound side of the proxy. Each client presents its leaf, and the agent authorizes the connection. Open
//! connections are authorized again whenever the data behind the decision changes.

mod clients;
mod open_connections;

use std::{io, num::NonZeroU16, sync::Arc};

use carrack_base::{
    address::Address,
    live_traffic::{Cause, Role},
    log,
    network::relay::{BoxedRelayStream, RelayListener},
    tls::mesh::MeshPeer,
};
use carrack_proto::traffic::{InboundPort, ProxyStatus};
use futures::TryFutureExt;
use tokio::sync::Semaphore;

pub(crate) use self::{
    clients::{Ending, InboundClients, forward},
    open_connections::{Grant, OpenConnection},
};
use crate::{
    CONNECTIONS_MAX,
    accept::{ConnectionTracker, serve_connections},
    agent::Destination,
    application::Application,
    health::Unavailable,
    http::HttpPort,
    metrics::{Direction, Outcome},
};

/// The listener through which other services reach the local program.
pub(super) struct Inbound {
    clients: Arc<InboundClients>,
    destination: Destination,
    to: String,
    application: Application,
    /// `None` if the port is not declared as HTTP, so that the proxy relays bytes.
    http: Option<Arc<HttpPort>>,
}

impl Inbound {
    pub(super) fn new(
        clients: Arc<InboundClients>,
        application: Application,
        to: String,
        http: Option<Arc<HttpPort>>,
    ) -> Arc<Self> {
        let destination = Destination {
            service: clients.service.clone(),
            port: Address::split(&to).port().and_then(NonZeroU16::new),
            is_http: http.is_some(),
            is_transparent: false,
        };

        Arc::new(Self { clients, destination, to, application, http })
    }

    /// Adds the application's port and state to a status.
    pub(super) fn describe(&self, status: &mut ProxyStatus) {
        let is_http = self.destination.is_http;
        status.ports.extend(self.destination.port.map(|port| InboundPort { number: port.get().into(), is_http }));

        if self.clients.health.application.is_known_down() {
            status.down_application.clone_from(&self.to);
        }
    }

    /// Probes the application, until the future is dropped.
    pub(super) async fn run_health_check(self: Arc<Self>) {
        self.clients.health.application.run(|| self.application.probe().map_ok(drop)).await;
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
        let registration = self.clients.connections.register(peer, self.destination.clone());
        let open = &registration.open;

        if Box::pin(self.clients.authorize(open, &name)).await != Outcome::Allowed {
            return Ok(());
        }

        let program = Box::pin(self.application.connect()).await.inspect_err(|error| {
            log::warn!(to = self.to, %error, "cannot connect to the application behind this proxy");
            self.clients.health.application.mark_down(error);

            let traffic = self.clients.metrics.traffic.verified_peer(Role::Destination, &open.peer);
            traffic.refuse(Cause::ApplicationDown, &error.to_string(), self.destination.port.map(NonZeroU16::get));
        })?;
        self.clients.serve(client, program, open, &name, self.http.as_ref()).await
    }

    async fn handshake(&self, stream: BoxedRelayStream) -> io::Result<(BoxedRelayStream, MeshPeer)> {
        let mesh = self.clients.agent.mesh();
        let accepted = if self.http.is_some() { mesh.accept_http(stream).await } else { mesh.accept(stream).await };

        accepted.inspect_err(|error| self.clients.count_failed_handshake(error))
    }

    async fn check_health(&self) -> Result<(), Unavailable> {
        self.clients.health.check_dependencies().await.inspect_err(|reason| {
            let outcome = match reason {
                Unavailable::Agent => Outcome::Undecided,
                Unavailable::CertificateExpired(_) => Outcome::Refused,
                Unavailable::Application | Unavailable::Starting | Unavailable::Blocked(_) | Unavailable::Draining => {
                    Outcome::Unavailable
                }
            };
            self.clients.metrics.count(Direction::In, "", outcome);
        })
    }
}
