//! Serves the application's intercepted connections. The proxy connects to the original address, even if that is a
//! ClusterIP, so Kubernetes still chooses the pod.

use std::{collections::BTreeSet, io, net::SocketAddr, sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    spiffe::{Name, SpiffeId},
    transparent::{RULE_TEST_PORT, policy::MeshMode},
};
use carrack_base::{
    live_traffic::{Cause, Peer, Role},
    log,
    log_limiter::LogLimiter,
    network::relay::{BoxedRelayStream, RelayListener},
    tls::mesh::{ExpectedPeer, MeshPeer},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Semaphore,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    Admission, Interception, PLAINTEXT_PEER,
    report::service_of,
    routes::{Route, Routes},
    startup::RULE_TEST_RESPONSE,
};
use crate::{
    accept::{ConnectionTracker, serve_connections},
    endpoints::failure_cause,
    gateway::CONNECTIONS_MAX,
    metered::Metered,
    metrics::{Direction, Outcome},
    relay::Relay,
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
enum ConnectError {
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
        let metrics = &clients.metrics;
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
        let started_at = Instant::now();
        match Box::pin(self.connect(destination)).await {
            Ok(Connection::Mtls(server, service, peer)) => {
                metrics.count(Direction::Out, service.as_str(), Outcome::Allowed);
                relay_to_service(
                    &clients.agent,
                    metrics,
                    service.as_str(),
                    program,
                    server,
                    &peer,
                    started_at.elapsed(),
                )
                .await;
            }
            Ok(Connection::Plaintext(mut server)) => {
                metrics.count(Direction::Out, PLAINTEXT_PEER, Outcome::Allowed);
                let _open = metrics.track_open(Direction::Out, PLAINTEXT_PEER);

                let traffic = metrics.traffic.peer(Role::Source, Peer::Plaintext);
                let _counted = traffic.open(Some(started_at.elapsed()));
                traffic.succeed();

                let mut program = Metered::new(program, metrics.bytes(Direction::Out, PLAINTEXT_PEER));
                Relay::new(&mut program, &mut *server).run().await?;
            }
            Err(error) => {
                self.record_failure(destination, &error);
                self.count_live_failure(destination, &error).await;
            }
        }
        Ok(())
    }

    async fn count_live_failure(&self, destination: SocketAddr, error: &ConnectError) {
        let (cause, service) = match error {
            ConnectError::Unresolved => (Cause::NoInstance, None),
            ConnectError::Unreachable(_) => (Cause::Unreachable, None),
            ConnectError::Handshake(error) => (failure_cause(error), None),
            ConnectError::Denied(service) => (Cause::Denied, Some(service.clone())),
            ConnectError::Unavailable(service) => (Cause::ApplicationDown, Some(service.clone())),
        };

        let clients = &self.interception.clients;
        let own = clients.agent.identity().await;
        let to_peer =
            |service| Peer::from(&SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service));

        // Without a handshake, only an address with a single identity names the peer.
        let peer = match (service, self.routes.current(destination)) {
            (Some(service), _) => to_peer(service),
            (None, Some(Route::Plaintext)) => Peer::Plaintext,
            (None, Some(Route::Mtls(services))) if services.len() == 1 => {
                services.first().cloned().map_or(Peer::Unidentified, to_peer)
            }
            (None, _) => Peer::Unidentified,
        };
        clients.metrics.traffic.peer(Role::Source, peer).refuse(cause, &format!("{destination}: {error}"), None);
    }

    fn record_failure(&self, destination: SocketAddr, error: &ConnectError) {
        let (kind, peer, outcome) = match error {
            ConnectError::Unresolved => ("unresolved", "", Outcome::Unresolved),
            ConnectError::Unreachable(_) => ("unreachable", "", Outcome::Unavailable),
            ConnectError::Handshake(_) => ("handshake", "", Outcome::Refused),
            ConnectError::Denied(service) => ("denied", service.as_str(), Outcome::Denied),
            ConnectError::Unavailable(service) => ("unavailable", service.as_str(), Outcome::Unavailable),
        };
        self.interception.clients.metrics.count(Direction::Out, peer, outcome);

        if let Some(suppressed) = self.log_limiter.admit(kind) {
            let service = Some(peer).filter(|peer| !peer.is_empty());
            log::warn!(%destination, service, %error, suppressed, "resetting a connection of the application");
        }
    }

    /// Only the data from the agent leads to plaintext. A failed handshake never does.
    async fn connect(&self, destination: SocketAddr) -> Result<Connection, ConnectError> {
        let deadline = Instant::now() + RETRY_PERIOD;
        let mut route = self.first_route(destination, deadline).await?;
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

    async fn first_route(&self, destination: SocketAddr, deadline: Instant) -> Result<Route, ConnectError> {
        if let Some(route) = self.routes.resolve(destination).await {
            return Ok(route);
        }

        if self.interception.mesh.policy().is_some_and(|versioned| versioned.policy.mode == MeshMode::Permissive) {
            self.interception.clients.metrics.count(Direction::Out, PLAINTEXT_PEER, Outcome::Unresolved);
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
        let service = service_of(&peer, &own.trust_domain)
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
