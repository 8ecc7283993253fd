//! The inbound side of the proxy. Each client presents its leaf, and the agent authorizes the connection. Open
//! connections are authorized again whenever the data behind the decision changes.

mod clients;
mod open_connections;

use std::{io, num::NonZeroU16, sync::Arc};

use carrack_base::{address::Address, log};
use carrack_proto::traffic::{InboundPort, ProxyStatus};
use futures::TryFutureExt;
use tokio::sync::Semaphore;

use self::open_connections::ConnectionGuard;
pub(crate) use self::{
    clients::{Ending, InboundClients, forward},
    open_connections::{Grant, OpenConnection},
};
use crate::{
    CONNECTIONS_MAX,
    accept::{ConnectionTracker, serve_connections},
    agent::Destination,
    application::Application,
    http::HttpPort,
    network::{BoxedRelayStream, RelayListener},
    record::{ConnectionRecord, Refusal},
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
        let port = self.destination.port.map(NonZeroU16::get);
        let mut record = ConnectionRecord::inbound(&self.clients.metrics, port, self.destination.is_http);

        // The boxed step is large, and would otherwise occupy memory for as long as the connection is open.
        match Box::pin(self.admit(stream, &mut record)).await {
            Ok((client, program, registration)) => {
                let _established = record.established();
                self.clients.serve(client, program, &registration.open, &record, self.http.as_ref()).await
            }
            Err(refusal) => record.reset(refusal),
        }
    }

    /// Returns the connections of the client and of the application.
    async fn admit(
        &self,
        stream: BoxedRelayStream,
        record: &mut ConnectionRecord<'_>,
    ) -> Result<(BoxedRelayStream, BoxedRelayStream, ConnectionGuard<'_>), Refusal> {
        // Proxies, gateways and Envoy try another instance after a reset that precedes the ServerHello. A gateway would
        // forward a TLS alert to its client instead.
        self.clients.health.check_dependencies().await.map_err(Refusal::NotReady)?;

        let mesh = self.clients.agent.mesh();
        let accepted = if self.http.is_some() { mesh.accept_http(stream).await } else { mesh.accept(stream).await };
        let (client, peer) = accepted.map_err(Refusal::Handshake)?;
        record.identify_client(&peer);

        let registration = self.clients.connections.register(peer, self.destination.clone());
        self.clients.authorize(&registration.open, record.name()).await?;

        let program = self.application.connect().await.inspect_err(|error| {
            log::warn!(to = self.to, %error, "cannot connect to the application behind this proxy");
            self.clients.health.application.mark_down(error);
        });
        Ok((client, program.map_err(Refusal::ApplicationDown)?, registration))
    }
}
