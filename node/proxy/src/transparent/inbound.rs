//! Serves the intercepted connections to the application's ports. A meshed client always sends first, so a protocol in
//! which the server sends first needs no configuration.

use std::{
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use carrack_authority::transparent::SIDECAR_PORTS;
use carrack_base::{
    live_traffic::{Cause, Peer, Role},
    log,
    log_limiter::LogLimiter,
    network::relay::{BoxedRelayStream, RelayListener},
    tls::HANDSHAKE_TIMEOUT,
};
use carrack_proto::convert::mesh::PortClient;
use tokio::{
    io::AsyncWriteExt,
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{
    Admission, Interception, PLAINTEXT_PEER,
    opening::{Inspected, Opening},
    report::service_of,
};
use crate::{
    accept::{ConnectionTracker, serve_connections},
    agent::Destination,
    gateway::CONNECTIONS_MAX,
    inbound::{OpenConnection, forward},
    metered::Metered,
    metrics::{Direction, Outcome},
    pending_hellos::PendingHellos,
    relay::DRAIN_TIMEOUT,
};

/// How long a port that allows plaintext waits for a client's first byte, before the application may send its greeting.
const SILENCE_MAX: Duration = Duration::from_millis(100);
/// How long such a port waits for the rest of an incomplete ClientHello.
const PARTIAL_HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// A busy application can leave a connection in its backlog for several retransmissions.
const APPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The intervals at which open connections are reported again.
const OPEN_PLAINTEXT_INTERVAL: Duration = Duration::from_secs(10);
const OPEN_MTLS_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) struct InterceptedInbound {
    interception: Arc<Interception>,
    pending_hellos: PendingHellos,
    log_limiter: LogLimiter,
}

/// An accepted connection.
struct Accepted {
    client: Inspected,
    source: IpAddr,
    destination: SocketAddr,
    /// The connection that was opened for a silent client.
    application: Option<Inspected>,
}

impl InterceptedInbound {
    pub(super) fn new(interception: Arc<Interception>) -> Arc<Self> {
        let pending_hellos = PendingHellos::new(CONNECTIONS_MAX / 2);
        Arc::new(Self { interception, pending_hellos, log_limiter: LogLimiter::default() })
    }

    /// Accepts clients until the future is dropped. Open connections continue after that.
    pub(super) async fn accept(self: Arc<Self>, listener: Box<dyn RelayListener>, tracker: ConnectionTracker) {
        let serve = |stream, from: SocketAddr| {
            let inbound = self.clone();
            async move {
                if let Err(error) = inbound.serve(stream, from.ip().to_canonical()).await {
                    log::debug!(%from, %error, "an inbound connection failed");
                }
            }
        };
        serve_connections(listener, Arc::new(Semaphore::new(CONNECTIONS_MAX)), &tracker, serve).await;
    }

    async fn serve(&self, stream: BoxedRelayStream, source: IpAddr) -> io::Result<()> {
        // Ports that are bound to loopback stay private, and an application that trusts loopback does not trust the mesh.
        let destination = stream.original_destination()?;
        if destination.ip().is_loopback() || SIDECAR_PORTS.contains(&destination.port()) {
            self.interception.clients.metrics.count(Direction::In, "", Outcome::Refused);
            return Err(io::Error::other(format!("{destination} is not an address of the application")));
        }

        // The boxed steps are large, and would otherwise occupy memory for as long as the connection is open.
        let mut accepted = Accepted { client: Inspected::new(stream), source, destination, application: None };
        match Box::pin(self.read_opening(&mut accepted)).await? {
            Some(Opening::Mesh) => self.serve_mtls(accepted).await,
            opening => self.serve_plaintext(accepted, opening).await,
        }
    }

    fn allows_plaintext(&self, port: u16) -> bool {
        let Interception { mesh, options, .. } = &*self.interception;
        mesh.policy().is_some_and(|versioned| versioned.policy.allows_plaintext(&options.account, port))
    }

    /// Returns `None` if the client is still silent, and a proxy's ClientHello could yet arrive.
    async fn read_opening(&self, accepted: &mut Accepted) -> io::Result<Option<Opening>> {
        let client = &mut accepted.client;

        if !self.allows_plaintext(accepted.destination.port()) {
            let read = self.pending_hellos.unless_evicted(timeout(HANDSHAKE_TIMEOUT, client.read_opening())).await;
            return read
                .ok_or_else(|| io::Error::other("too many clients have not sent a ClientHello"))?
                .ok()
                .transpose();
        }

        if let Ok(opening) = timeout(SILENCE_MAX, client.read_opening()).await {
            return opening.map(Some);
        }
        if client.has_data() {
            return timeout(PARTIAL_HELLO_TIMEOUT, client.read_opening())
                .await
                .unwrap_or(Ok(Opening::Plaintext))
                .map(Some);
        }

        // The side that sends first decides.
        let application = accepted.application.insert(Inspected::new(self.connect(accepted.destination).await?));
        tokio::select! {
            biased;
            opening = client.read_opening() => opening.map(Some),
            greeting = application.wait_for_data() => greeting.map(|()| None),
            () = sleep(HANDSHAKE_TIMEOUT) => Ok(None),
        }
    }

    /// One closed port says nothing about the others, so a failure does not affect the proxy's health.
    async fn connect(&self, destination: SocketAddr) -> io::Result<BoxedRelayStream> {
        let connected = timeout(APPLICATION_TIMEOUT, self.interception.network.connect(destination)).await;

        connected.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(|error| {
            self.interception.clients.metrics.count(Direction::In, "", Outcome::Unavailable);
            if let Some(suppressed) = self.log_limiter.admit("application") {
                log::info!(%destination, %error, suppressed, "cannot connect to the application; it has not opened this port, or only on loopback");
            }
        })
    }

    async fn reuse_or_connect(
        &self,
        opened: Option<Inspected>,
        destination: SocketAddr,
    ) -> io::Result<BoxedRelayStream> {
        match opened {
            Some(application) => Ok(Box::new(application)),
            None => self.connect(destination).await,
        }
    }

    async fn serve_mtls(&self, Accepted { client, source, destination, application }: Accepted) -> io::Result<()> {
        let Interception { clients, report, http_ports, .. } = &*self.interception;
        let port = destination.port();
        let http = http_ports.get(&port);

        let handshake = Box::pin(clients.agent.mesh().accept_transparent(Box::new(client))).await;
        let (mut client, peer) = handshake.inspect_err(|error| {
            clients.count_failed_handshake(error);
            if let Some(suppressed) = self.log_limiter.admit("handshake") {
                log::info!(%source, port, %error, suppressed, "the mTLS handshake with a client failed");
            }
        })?;

        // A denied client is reported too, so that `carrack mtls status` names it.
        let name = peer.id.to_string();
        let reported_client = service_of(&peer, &report.trust_domain).map(PortClient::Mtls);
        reported_client.iter().for_each(|reported| report.add(port, http.is_some(), reported.clone()));

        let target = Destination {
            service: clients.service.clone(),
            port: NonZeroU16::new(port),
            is_http: http.is_some(),
            is_transparent: true,
        };
        let registration = clients.connections.register(peer, target);

        let program = match Box::pin(self.admit(&registration.open, &name, application, destination)).await {
            Ok(program) => program,
            Err(refusal) => return Box::pin(refuse(client, refusal)).await,
        };
        client.write_u8(Admission::Accepted as u8).await?;
        client.flush().await?;

        tokio::select! {
            biased;
            result = clients.serve(client, program, &registration.open, &name, http) => result,
            never = self.report_periodically(port, reported_client, OPEN_MTLS_INTERVAL) => never,
        }
    }

    async fn admit(
        &self,
        open: &OpenConnection,
        name: &str,
        opened: Option<Inspected>,
        destination: SocketAddr,
    ) -> Result<BoxedRelayStream, Admission> {
        let clients = &self.interception.clients;
        let traffic = clients.metrics.traffic.verified_peer(Role::Destination, &open.peer);
        let port = Some(destination.port());

        if !clients.health.authorization.is_up().await {
            traffic.refuse(Cause::Undecided, "the pod's agent does not respond", port);
            clients.metrics.count(Direction::In, name, Outcome::Undecided);
            return Err(Admission::Unavailable);
        }

        match clients.authorize(open, name).await {
            Outcome::Allowed => self.reuse_or_connect(opened, destination).await.map_err(|error| {
                traffic.refuse(Cause::ApplicationDown, &error.to_string(), port);
                Admission::Unavailable
            }),
            Outcome::Denied => Err(Admission::Denied),
            _ => Err(Admission::Unavailable),
        }
    }

    async fn serve_plaintext(&self, accepted: Accepted, opening: Option<Opening>) -> io::Result<()> {
        let Accepted { mut client, source, destination, application } = accepted;
        let Interception { clients, report, http_ports, mesh, .. } = &*self.interception;
        let port = destination.port();
        let http = http_ports.get(&port);

        // A load balancer's TCP check sends nothing, and succeeds in either mode.
        let is_check = opening == Some(Opening::Empty);
        let traffic = clients.metrics.traffic.peer(Role::Destination, Peer::Plaintext);
        let mut policies = mesh.policies();
        if !self.allows_plaintext(port) {
            if is_check {
                return client.shutdown().await;
            }

            report.add(port, http.is_some(), PortClient::NewPlaintext(source));
            self.record_denial(source, port, Outcome::Denied);
            traffic.refuse(Cause::Denied, &format!("{source} used plaintext, and the namespace is strict"), Some(port));
            return Ok(());
        }

        let program = Box::pin(self.reuse_or_connect(application, destination)).await.inspect_err(|error| {
            if !is_check {
                traffic.refuse(Cause::ApplicationDown, &error.to_string(), Some(port));
            }
        })?;
        let program = Metered::new(program, clients.metrics.bytes(Direction::In, PLAINTEXT_PEER));
        let _open = clients.metrics.track_open(Direction::In, PLAINTEXT_PEER);

        // A proxy whose ClientHello is late connects again, and must not be recorded as a plaintext client.
        let confirmation = opening.is_none().then(|| client.refuse_late_hello());
        let mut record = pin!(async {
            let is_late_proxy = match confirmation {
                Some(confirmation) => matches!(timeout(HANDSHAKE_TIMEOUT, confirmation).await, Ok(Err(_))),
                None => false,
            };
            if is_late_proxy || is_check {
                return pending().await;
            }

            let _counted = traffic.open(None);
            traffic.succeed();

            clients.metrics.count(Direction::In, PLAINTEXT_PEER, Outcome::Allowed);
            report.add(port, http.is_some(), PortClient::NewPlaintext(source));
            self.report_periodically(port, Some(PortClient::OpenPlaintext(source)), OPEN_PLAINTEXT_INTERVAL).await
        });

        let result = tokio::select! {
            biased;
            () = async { while self.allows_plaintext(port) && policies.changed().await.is_ok() {} } => {
                self.record_denial(source, port, Outcome::Ended);
                Ok(())
            }
            never = &mut record => never,
            ending = forward(Box::new(client), program, None, http) => ending.map(drop),
        };

        // The client's first bytes and the end of the connection can arrive together.
        let _ = futures::poll!(record);
        result
    }

    fn record_denial(&self, source: IpAddr, port: u16, outcome: Outcome) {
        self.interception.clients.metrics.count(Direction::In, PLAINTEXT_PEER, outcome);

        if let Some(suppressed) = self.log_limiter.admit("plaintext") {
            log::info!(%source, port, suppressed, "resetting a plaintext connection, because the namespace is strict; `carrack mtls status` shows how to allow it");
        }
    }

    /// Reports an open connection until the future is dropped.
    async fn report_periodically<T>(&self, port: u16, client: Option<PortClient>, interval: Duration) -> T {
        let Interception { report, http_ports, .. } = &*self.interception;
        let Some(client) = client else { return pending().await };

        loop {
            sleep(interval).await;
            report.add(port, http_ports.contains_key(&port), client.clone());
        }
    }
}

/// Closes the connection without a reset, which could destroy the byte.
async fn refuse(mut client: BoxedRelayStream, refusal: Admission) -> io::Result<()> {
    let send = async {
        client.write_u8(refusal as u8).await?;
        client.shutdown().await
    };
    timeout(DRAIN_TIMEOUT, send).await?
}
