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
use carrack_base::{log, log_limiter::LogLimiter, tls::HANDSHAKE_TIMEOUT};
use tokio::{
    io::AsyncWriteExt,
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{
    Admission, Interception,
    opening::{Inspected, Opening},
};
use crate::{
    accept::{ConnectionTracker, serve_connections},
    agent::Destination,
    gateway::CONNECTIONS_MAX,
    inbound::{OpenConnection, forward},
    network::{BoxedRelayStream, RelayListener},
    pending_hellos::PendingHellos,
    record::{ConnectionRecord, Refusal},
    relay::DRAIN_TIMEOUT,
};

/// How long a port that allows plaintext waits for a client's first byte, before the application may send its greeting.
const SILENCE_MAX: Duration = Duration::from_millis(100);
/// How long such a port waits for the rest of an incomplete ClientHello.
const PARTIAL_HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// A busy application can leave a connection in its backlog for several retransmissions.
const APPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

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
        let Interception { clients, report, http_ports, .. } = &*self.interception;
        let destination = stream.original_destination()?;
        let port = destination.port();
        let record = ConnectionRecord::intercepted(&clients.metrics, report, port, http_ports.contains_key(&port));

        // Ports that are bound to loopback stay private, and an application that trusts loopback does not trust the mesh.
        if destination.ip().is_loopback() || SIDECAR_PORTS.contains(&port) {
            return record.reset(Refusal::NotApplication(destination));
        }

        // The boxed steps are large, and would otherwise occupy memory for as long as the connection is open.
        let mut accepted = Accepted { client: Inspected::new(stream), source, destination, application: None };
        match Box::pin(self.read_opening(&mut accepted)).await? {
            Ok(Some(Opening::Mesh)) => self.serve_mtls(accepted, record).await,
            Ok(opening) => self.serve_plaintext(accepted, opening, record).await,
            Err(refusal) => record.reset(refusal),
        }
    }

    fn allows_plaintext(&self, port: u16) -> bool {
        let Interception { mesh, options, .. } = &*self.interception;
        mesh.policy().is_some_and(|versioned| versioned.policy.allows_plaintext(&options.account, port))
    }

    /// Returns `None` if the client is still silent, and a proxy's ClientHello could yet arrive. An I/O error means that
    /// the client has left before it sent anything that counts as traffic.
    async fn read_opening(&self, accepted: &mut Accepted) -> io::Result<Result<Option<Opening>, Refusal>> {
        let client = &mut accepted.client;

        if !self.allows_plaintext(accepted.destination.port()) {
            let read = self.pending_hellos.unless_evicted(timeout(HANDSHAKE_TIMEOUT, client.read_opening())).await;
            let read = read.ok_or_else(|| io::Error::other("too many clients have not sent a ClientHello"))?;
            return read.ok().transpose().map(Ok);
        }

        if let Ok(opening) = timeout(SILENCE_MAX, client.read_opening()).await {
            return Ok(Ok(Some(opening?)));
        }
        if client.has_data() {
            let opening = timeout(PARTIAL_HELLO_TIMEOUT, client.read_opening()).await;
            return Ok(Ok(Some(opening.unwrap_or(Ok(Opening::Plaintext))?)));
        }

        // The side that sends first decides.
        let application = match self.connect(accepted.destination).await {
            Ok(application) => accepted.application.insert(Inspected::new(application)),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let opening = tokio::select! {
            biased;
            opening = client.read_opening() => Some(opening?),
            greeting = application.wait_for_data() => greeting.map(|()| None)?,
            () = sleep(HANDSHAKE_TIMEOUT) => None,
        };
        Ok(Ok(opening))
    }

    /// One closed port says nothing about the others, so a failure does not affect the proxy's health.
    async fn connect(&self, destination: SocketAddr) -> Result<BoxedRelayStream, Refusal> {
        let connected = timeout(APPLICATION_TIMEOUT, self.interception.network.connect(destination)).await;

        connected.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
            if let Some(suppressed) = self.log_limiter.admit("application") {
                log::info!(%destination, %error, suppressed, "cannot connect to the application; it has not opened this port, or only on loopback");
            }
            Refusal::ApplicationDown(error)
        })
    }

    async fn reuse_or_connect(
        &self,
        opened: Option<Inspected>,
        destination: SocketAddr,
    ) -> Result<BoxedRelayStream, Refusal> {
        match opened {
            Some(application) => Ok(Box::new(application)),
            None => self.connect(destination).await,
        }
    }

    async fn serve_mtls(&self, accepted: Accepted, mut record: ConnectionRecord<'_>) -> io::Result<()> {
        let Accepted { client, source, destination, application } = accepted;
        let Interception { clients, http_ports, .. } = &*self.interception;
        let port = destination.port();
        let http = http_ports.get(&port);

        let (mut client, peer) = match Box::pin(clients.agent.mesh().accept_transparent(Box::new(client))).await {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(suppressed) = self.log_limiter.admit("handshake") {
                    log::info!(%source, port, %error, suppressed, "the mTLS handshake with a client failed");
                }
                return record.reset(Refusal::Handshake(error));
            }
        };
        record.identify_client(&peer);

        let target = Destination {
            service: clients.service.clone(),
            port: NonZeroU16::new(port),
            is_http: http.is_some(),
            is_transparent: true,
        };
        let registration = clients.connections.register(peer, target);

        let program = match Box::pin(self.admit(&registration.open, record.name(), application, destination)).await {
            Ok(program) => program,
            Err(refusal) => {
                record.refused(&refusal);
                let is_denied = matches!(refusal, Refusal::Denied(_));
                return Box::pin(refuse(client, if is_denied { Admission::Denied } else { Admission::Unavailable }))
                    .await;
            }
        };

        let _established = record.established();
        client.write_u8(Admission::Accepted as u8).await?;
        client.flush().await?;

        tokio::select! {
            biased;
            result = clients.serve(client, program, &registration.open, &record, http) => result,
            never = record.report_while_open() => never,
        }
    }

    async fn admit(
        &self,
        open: &OpenConnection,
        name: &str,
        opened: Option<Inspected>,
        destination: SocketAddr,
    ) -> Result<BoxedRelayStream, Refusal> {
        let clients = &self.interception.clients;
        if !clients.health.authorization.is_up().await {
            return Err(Refusal::Undecided("the pod's agent does not respond".into()));
        }

        clients.authorize(open, name).await?;
        self.reuse_or_connect(opened, destination).await
    }

    async fn serve_plaintext(
        &self,
        accepted: Accepted,
        opening: Option<Opening>,
        mut record: ConnectionRecord<'_>,
    ) -> io::Result<()> {
        let Accepted { mut client, source, destination, application } = accepted;
        let port = destination.port();

        // A load balancer's TCP check sends nothing, and succeeds in either mode.
        let is_check = opening == Some(Opening::Empty);
        if is_check {
            record.identify_tcp_check();
        } else {
            record.identify_plaintext_client(source);
        }

        let mut policies = self.interception.mesh.policies();
        if !self.allows_plaintext(port) {
            if is_check {
                return client.shutdown().await;
            }
            self.log_denial(source, port);
            return record.reset(Refusal::Plaintext(source));
        }

        let program = match Box::pin(self.reuse_or_connect(application, destination)).await {
            Ok(program) => program,
            Err(refusal) => return record.reset(refusal),
        };
        let (program, _open) = record.meter(program);

        // A proxy whose ClientHello is late connects again, and must not be recorded as a plaintext client.
        let confirmation = opening.is_none().then(|| client.refuse_late_hello());
        let mut report = pin!(async {
            let is_late_proxy = match confirmation {
                Some(confirmation) => matches!(timeout(HANDSHAKE_TIMEOUT, confirmation).await, Ok(Err(_))),
                None => false,
            };
            if is_late_proxy || is_check {
                return pending().await;
            }

            let _established = record.established();
            record.report_while_open().await
        });

        let result = tokio::select! {
            biased;
            () = async { while self.allows_plaintext(port) && policies.changed().await.is_ok() {} } => {
                self.log_denial(source, port);
                record.ended();
                Ok(())
            }
            never = &mut report => never,
            ending = forward(Box::new(client), program, None, self.interception.http_ports.get(&port)) => ending.map(drop),
        };

        // The client's first bytes and the end of the connection can arrive together.
        let _ = futures::poll!(report);
        result
    }

    fn log_denial(&self, source: IpAddr, port: u16) {
        if let Some(suppressed) = self.log_limiter.admit("plaintext") {
            log::info!(%source, port, suppressed, "resetting a plaintext connection, because the namespace is strict; `carrack mtls status` shows how to allow it");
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
