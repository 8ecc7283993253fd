//! Serves the application's intercepted connections. The proxy connects to the original address, even if that is a
//! ClusterIP, so Kubernetes still chooses the pod.

use std::{collections::BTreeSet, io, net::SocketAddr, sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    spiffe::{Name, SpiffeId},
    transparent::{RULE_TEST_PORT, policy::MeshMode},
};
use carrack_base::{live_traffic::Peer, log, log_limiter::LogLimiter};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Semaphore,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    Admission, Interception,
    routes::{Route, Routes},
    startup::RULE_TEST_RESPONSE,
};
use crate::{
    accept::{ConnectionTracker, serve_connections},
    gateway::CONNECTIONS_MAX,
    network::{BoxedRelayStream, RelayListener},
    record::{ConnectionRecord, Refusal},
    relay::Relay,
    tls::mesh::{ExpectedPeer, MeshPeer},
    upstream::relay_to_service,
};

/// How long the proxy retries with its current data. That covers a changed selector, and a pod that has just started.
const RETRY_PERIOD: Duration = Duration::from_secs(5);
const HANDSHAKE_RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The number of further connections to a ClusterIP after an unavailable pod. They usually reach another one.
const OTHER_PODS_MAX: usize = 2;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// It exceeds the destination's own timeouts for its agent and its application.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);

/// The reason why the application's connection is reset.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("the servers have not resolved the address, and a strict pod does not guess; check `carrack status`")]
    Unresolved,
    #[error("cannot connect: {0}")]
    Unreachable(io::Error),
    #[error("the mTLS handshake failed: {0}")]
    Handshake(io::Error),
    #[error("the destination has denied the connection; its proxy's log and `carrack mtls status` give the reason")]
    Denied(Name),
    #[error("the destination's application does not accept connections on this port, or its agent is down")]
    Unavailable(Name),
}

impl ConnectError {
    /// Returns the destination's service, if it has completed the handshake.
    fn service(&self) -> Option<&Name> {
        match self {
            Self::Denied(service) | Self::Unavailable(service) => Some(service),
            Self::Unresolved | Self::Unreachable(_) | Self::Handshake(_) => None,
        }
    }

    /// Each kind has its own limit in the log.
    fn kind(&self) -> &'static str {
        match self {
            Self::Unresolved => "unresolved",
            Self::Unreachable(_) => "unreachable",
            Self::Handshake(_) => "handshake",
            Self::Denied(_) => "denied",
            Self::Unavailable(_) => "unavailable",
        }
    }
}

enum Connection {
    Plaintext(BoxedRelayStream),
    Mtls(BoxedRelayStream, Name, MeshPeer),
}

pub(super) struct InterceptedOutbound {
    interception: Arc<Interception>,
    routes: Arc<Routes>,
    log_limiter: LogLimiter,
}

impl InterceptedOutbound {
    pub(super) fn new(interception: Arc<Interception>, routes: Arc<Routes>) -> Arc<Self> {
        Arc::new(Self { interception, routes, log_limiter: LogLimiter::default() })
    }

    /// Serves the application until the future is dropped.
    pub(super) async fn accept(self: Arc<Self>, listener: Box<dyn RelayListener>, tracker: ConnectionTracker) {
        let serve = |stream, _| {
            let outbound = self.clone();
            async move {
                if let Err(error) = outbound.serve(stream).await {
                    log::debug!(%error, "an outbound connection failed");
                }
            }
        };
        serve_connections(listener, Arc::new(Semaphore::new(CONNECTIONS_MAX)), &tracker, serve).await;
    }

    async fn serve(&self, mut program: BoxedRelayStream) -> io::Result<()> {
        let clients = &self.interception.clients;
        let mut record = ConnectionRecord::outbound(&clients.metrics);
        let destination = program.original_destination()?;

        // A connection to the listener's own address would loop.
        if destination.ip().is_loopback() {
            if destination.port() != RULE_TEST_PORT {
                return Err(io::Error::other("the connection was not redirected"));
            }
            program.write_all(RULE_TEST_RESPONSE).await?;
            return program.shutdown().await;
        }

        // The boxed step is large, and would otherwise occupy memory for as long as the connection is open.
        match Box::pin(self.connect(destination, &record)).await {
            Ok(Connection::Mtls(server, service, peer)) => {
                record.identify_server(service.as_str(), Peer::from_id(peer.id.clone()));
                relay_to_service(&clients.agent, &record, program, server, &peer).await;
            }
            Ok(Connection::Plaintext(mut server)) => {
                record.identify_plaintext();
                let _established = record.established();
                let (mut program, _open) = record.meter(program);
                Relay::new(&mut program, &mut *server).run().await?;
            }
            Err(error) => {
                let service = error.service();
                if let Some(suppressed) = self.log_limiter.admit(error.kind()) {
                    let service = service.map(Name::as_str);
                    log::warn!(%destination, service, %error, suppressed, "resetting a connection of the application");
                }

                record
                    .identify_server(service.map_or("", Name::as_str), self.intended_peer(destination, service).await);
                record.refused(&Refusal::Intercepted(destination, error));
            }
        }
        Ok(())
    }

    /// Returns the peer that a failed connection was meant for. `service` is the one that has refused it.
    async fn intended_peer(&self, destination: SocketAddr, service: Option<&Name>) -> Peer {
        let own = self.interception.clients.agent.identity().await;
        let to_peer =
            |service| Peer::from(&SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service));

        // Without a handshake, only an address with a single identity names the peer.
        match (service, self.routes.current(destination)) {
            (Some(service), _) => to_peer(service.clone()),
            (None, Some(Route::Plaintext)) => Peer::Plaintext,
            (None, Some(Route::Mtls(services))) if services.len() == 1 => {
                services.first().cloned().map_or(Peer::Unidentified, to_peer)
            }
            (None, _) => Peer::Unidentified,
        }
    }

    /// Only the data from the agent leads to plaintext. A failed handshake never does.
    async fn connect(
        &self,
        destination: SocketAddr,
        record: &ConnectionRecord<'_>,
    ) -> Result<Connection, ConnectError> {
        let deadline = Instant::now() + RETRY_PERIOD;
        let mut route = self.first_route(destination, deadline, record).await?;
        let mut backoff = HANDSHAKE_RETRY;
        let mut other_pods = if self.routes.is_cluster_ip(destination.ip()) { OTHER_PODS_MAX } else { 0 };

        while let Route::Mtls(identities) = &route {
            // A pod without a proxy may never respond to the handshake.
            let has_left_mesh = self.routes.wait_until(|| self.routes.current(destination) == Some(Route::Plaintext));
            let result = tokio::select! {
                biased;
                result = self.connect_with_mtls(destination, identities) => result,
                () = has_left_mesh => break,
            };

            let may_retry = Instant::now() < deadline;
            match result {
                Err(ConnectError::Handshake(_)) if may_retry => sleep(backoff.next_delay()).await,
                Err(ConnectError::Unavailable(_) | ConnectError::Unreachable(_)) if may_retry && other_pods > 0 => {
                    other_pods -= 1;
                }
                result => return result,
            }
            route = self.routes.current(destination).unwrap_or(route);
        }

        self.open(destination).await.map(Connection::Plaintext)
    }

    async fn first_route(
        &self,
        destination: SocketAddr,
        deadline: Instant,
        record: &ConnectionRecord<'_>,
    ) -> Result<Route, ConnectError> {
        if let Some(route) = self.routes.resolve(destination).await {
            return Ok(route);
        }

        if self.interception.mesh.policy().is_some_and(|versioned| versioned.policy.mode == MeshMode::Permissive) {
            record.unresolved_plaintext();
            if let Some(suppressed) = self.log_limiter.admit("unresolved in permissive mode") {
                log::warn!(%destination, suppressed, "using plaintext in permissive mode, because the servers have not resolved the address");
            }
            return Ok(Route::Plaintext);
        }

        // The result is read below in either case.
        let _ = timeout_at(deadline, self.routes.wait_until(|| self.routes.current(destination).is_some())).await;
        self.routes.current(destination).ok_or(ConnectError::Unresolved)
    }

    async fn open(&self, destination: SocketAddr) -> Result<BoxedRelayStream, ConnectError> {
        let connected = timeout(CONNECT_TIMEOUT, self.interception.network.connect(destination)).await;
        connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(ConnectError::Unreachable)
    }

    async fn connect_with_mtls(
        &self,
        destination: SocketAddr,
        services: &BTreeSet<Name>,
    ) -> Result<Connection, ConnectError> {
        let agent = &self.interception.clients.agent;
        let own = agent.identity().await;
        let to_id =
            |service: &Name| SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service.clone());
        let expected = ExpectedPeer::AnyOf(services.iter().map(to_id).collect());

        let stream = self.open(destination).await?;
        let (mut server, peer) =
            agent.mesh().connect_transparent(stream, expected).await.map_err(ConnectError::Handshake)?;
        let service = self
            .interception
            .report
            .service_of(&peer)
            .ok_or_else(|| ConnectError::Handshake(io::Error::other("the server is not a service")))?;

        // In TLS 1.3, a server's rejection of the client's certificate arrives only here.
        let byte = timeout(ADMISSION_TIMEOUT, server.read_u8()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        match Admission::from_byte(byte.map_err(ConnectError::Handshake)?) {
            Some(Admission::Accepted) => Ok(Connection::Mtls(server, service, peer)),
            Some(Admission::Unavailable) => Err(ConnectError::Unavailable(service)),
            Some(Admission::Denied) | None => Err(ConnectError::Denied(service)),
        }
    }
}
