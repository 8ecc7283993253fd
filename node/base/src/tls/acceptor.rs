//! The accept loop that all listeners use. It enforces connection limits before reading any data, runs each TLS
//! handshake in its own task, and passes the peer's identity on with the connection.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use carrack_authority::time::Timestamp;
use carrack_ports::BoxedStream;
use rustls::{AlertDescription, ServerConfig};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, server::TlsStream};

use super::{
    HANDSHAKE_TIMEOUT,
    agent_key::client_key_digest,
    channel_binding::ChannelBinding,
    client::{Alpn, timed_out},
    clock::TlsClock,
    config::{agents_server, istio_server, mutual_server, public_server, public_server_with_tls12},
    connection::{Connection, Transport},
    connection_limits::{ConnectionPermit, ConnectionSlot, ConnectionTracker, ExceededLimit},
    identity::ServerIdentity,
    peer::{PeerIdentity, PeerRefusal, VerifiedServer},
    peer_policy::{LiveRule, PeerSide},
    revocable_connection::{PeerConnection, RevocableStream},
    tap::TapFactory,
    trust::ServerTrust,
    verifier::MemberVerifier,
    wan_trust::WanTrust,
    wan_verifier::WanVerifier,
};
use crate::{
    log::{debug, info, warn},
    network::Listen,
    open_files::FdQuota,
    telemetry::{labels::Port, metrics::Metrics},
};

/// Delay after `accept` fails, which usually means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of concurrent TLS handshakes. Each takes about a millisecond of CPU time, and stalled ones time out.
const HANDSHAKES_MAX: usize = 128;

/// Default connection limit of a loopback listener.
const LOOPBACK_CONNECTIONS_MAX: usize = 65_536;
/// Number of extra connection slots for health checks when a listener is full. Each slot is released after one request.
const HEALTH_CHECK_SLOTS: usize = 16;

/// The connection limits of one listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Maximum number of open connections per client address.
    pub connections_per_address: usize,
    /// Maximum number of open connections in total.
    pub connections: usize,
    /// Number of extra connections, for health checks only, that are accepted when the listener is full.
    pub spare: usize,
    /// Maximum number of concurrent TLS handshakes. Further connections wait in the listener's backlog.
    pub handshakes: usize,
    pub handshake_timeout: Duration,
}

impl ConnectionLimits {
    /// Limits for the Raft listener. A cluster has at most eleven members, and each keeps a few connections.
    pub const RAFT: Self = Self { connections: 256, ..Self::RPC };
    /// Limits for the WAN listener. They allow for 64 other datacenters with three to five servers each. Each server
    /// opens two or three connections, for replication and for other requests. A whole datacenter of up to eleven
    /// servers may connect from one router address.
    pub const WAN: Self = Self { connections: 1024, ..Self::RPC };
    /// Limits for the gRPC listener. The limit of 100 per client is the same as Consul's. The total allows for one
    /// agent on each of 8,192 hosts. A TLS connection takes about 40 KiB.
    pub const RPC: Self = Self {
        connections_per_address: 100,
        connections: 8192,
        spare: 0,
        handshakes: HANDSHAKES_MAX,
        handshake_timeout: HANDSHAKE_TIMEOUT,
    };
    /// Limits for HTTP listeners. As in Consul, each client may have 200 connections, because each blocking query
    /// occupies one.
    pub const HTTP: Self = Self { connections_per_address: 200, spare: HEALTH_CHECK_SLOTS, ..Self::RPC };

    /// Returns the limits for a loopback listener. There is no separate per-address limit, because all clients have the
    /// same address. The listener may receive all blocking queries on the host, so the total is `configured`, or by
    /// default as many connections as fit into about a gigabyte of memory. The open file limit also applies.
    pub fn loopback(configured: Option<usize>) -> Self {
        let connections = configured.unwrap_or(LOOPBACK_CONNECTIONS_MAX);
        Self { connections, connections_per_address: connections, ..Self::HTTP }
    }
}

/// The TLS and client authentication mode of a listener.
enum ListenerSecurity {
    /// No TLS. Used only for loopback and metrics listeners.
    Plain,
    /// TLS without client authentication.
    Public(TlsAcceptor),
    /// Like `Public`, with an observer of the handshakes.
    Observed(Arc<ServerConfig>, HandshakeObserver),
    /// TLS with optional client authentication, in which an agent proves possession of its key.
    Agents(TlsAcceptor),
    /// mTLS between servers. `rule` verifies the peer's certificate.
    Mutual { tls: TlsAcceptor, rule: Arc<dyn LiveRule>, clock: TlsClock, taps: Option<TapFactory> },
}

/// A callback for each handshake. It receives the server name from SNI, if any, and the outcome.
pub type HandshakeObserver = Arc<dyn Fn(Option<&str>, HandshakeOutcome) + Send + Sync>;

/// The result of an observed TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeOutcome {
    Completed,
    /// The client sent an alert that rejects the server's certificate.
    CertificateRejected,
    /// The handshake failed for another reason, or the client gave none.
    Failed,
}

impl HandshakeOutcome {
    fn from_error(error: &io::Error) -> Self {
        match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::AlertReceived(AlertDescription::BadCertificate | AlertDescription::UnknownCA)) => {
                Self::CertificateRejected
            }
            _ => Self::Failed,
        }
    }
}

/// Accepts connections on one listener.
pub struct Acceptor {
    shared: Arc<AcceptorShared>,
    limits: ConnectionLimits,
    fd_quota: FdQuota,
}

struct AcceptorShared {
    handshake_timeout: Duration,
    port: Port,
    security: ListenerSecurity,
    metrics: Arc<Metrics>,
}

impl Acceptor {
    /// Creates the acceptor for the Raft port. It requires mTLS and accepts only servers of this cluster.
    pub fn members(
        identity: Arc<ServerIdentity>,
        trust: Arc<ServerTrust>,
        clock: TlsClock,
        limits: ConnectionLimits,
        metrics: Arc<Metrics>,
        taps: Option<TapFactory>,
    ) -> Self {
        Self::mutual(Port::Raft, identity, Arc::new(MemberVerifier::new(trust, None)), clock, limits, metrics, taps)
    }

    /// Creates the acceptor for the WAN port. It requires mTLS and accepts only servers of other trusted datacenters.
    pub fn wan(
        identity: Arc<ServerIdentity>,
        trust: Arc<WanTrust>,
        clock: TlsClock,
        limits: ConnectionLimits,
        metrics: Arc<Metrics>,
        taps: Option<TapFactory>,
    ) -> Self {
        Self::mutual(Port::Wan, identity, Arc::new(WanVerifier::new(trust, None)), clock, limits, metrics, taps)
    }

    fn mutual(
        port: Port,
        identity: Arc<ServerIdentity>,
        rule: Arc<dyn LiveRule>,
        clock: TlsClock,
        limits: ConnectionLimits,
        metrics: Arc<Metrics>,
        taps: Option<TapFactory>,
    ) -> Self {
        let tls = TlsAcceptor::from(mutual_server(identity, rule.clone(), &clock));
        Self::new(port, ListenerSecurity::Mutual { tls, rule, clock, taps }, limits, metrics)
    }

    /// Creates an acceptor for a client-facing port, with TLS and no client authentication.
    pub fn public(
        port: Port,
        identity: Arc<ServerIdentity>,
        clock: &TlsClock,
        alpn: Alpn,
        limits: ConnectionLimits,
        metrics: Arc<Metrics>,
    ) -> Self {
        let config: Arc<ServerConfig> = public_server(identity, clock, alpn);
        Self::new(port, ListenerSecurity::Public(TlsAcceptor::from(config)), limits, metrics)
    }

    /// Creates the acceptor for Linkerd's identity service, a public port whose handshakes are observed.
    pub fn linkerd(
        identity: Arc<ServerIdentity>,
        clock: &TlsClock,
        observer: HandshakeObserver,
        metrics: Arc<Metrics>,
    ) -> Self {
        let security = ListenerSecurity::Observed(public_server(identity, clock, Alpn::Http2), observer);
        Self::new(Port::Linkerd, security, ConnectionLimits::RPC, metrics)
    }

    /// Creates the acceptor for Istio's CA service, a public port whose handshakes are observed.
    pub fn istio(
        identity: Arc<ServerIdentity>,
        clock: &TlsClock,
        accepts_tls12: bool,
        observer: HandshakeObserver,
        metrics: Arc<Metrics>,
    ) -> Self {
        let config = istio_server(identity, clock, accepts_tls12);
        Self::new(Port::Istio, ListenerSecurity::Observed(config, observer), ConnectionLimits::RPC, metrics)
    }

    /// Creates an acceptor for a client-facing HTTP port that also accepts TLS 1.2.
    pub fn public_with_tls12(
        port: Port,
        identity: Arc<ServerIdentity>,
        clock: &TlsClock,
        metrics: Arc<Metrics>,
    ) -> Self {
        let tls = TlsAcceptor::from(public_server_with_tls12(identity, clock));
        Self::new(port, ListenerSecurity::Public(tls), ConnectionLimits::HTTP, metrics)
    }

    /// Creates the acceptor for the gRPC port that agents and joining nodes use. Agents authenticate with their key,
    /// and other clients present no certificate.
    pub fn agents(
        identity: Arc<ServerIdentity>,
        clock: &TlsClock,
        limits: ConnectionLimits,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self::new(
            Port::Grpc,
            ListenerSecurity::Agents(TlsAcceptor::from(agents_server(identity, clock))),
            limits,
            metrics,
        )
    }

    /// Creates an acceptor without TLS. The port must be bound to loopback or carry no secrets.
    pub fn plain(port: Port, limits: ConnectionLimits, metrics: Arc<Metrics>) -> Self {
        Self::new(port, ListenerSecurity::Plain, limits, metrics)
    }

    fn new(port: Port, security: ListenerSecurity, limits: ConnectionLimits, metrics: Arc<Metrics>) -> Self {
        let shared = Arc::new(AcceptorShared { handshake_timeout: limits.handshake_timeout, port, security, metrics });
        Self { shared, limits, fd_quota: FdQuota::unlimited() }
    }

    /// Limits the number of connections to the listener's quota of the process's file descriptors.
    pub fn with_fd_quota(self, fd_quota: FdQuota) -> Self {
        Self { fd_quota, ..self }
    }

    /// Accepts connections until the receiver of `accepted` is dropped. Failed handshakes are counted in metrics and
    /// are not sent to the receiver.
    pub async fn run(self, mut listener: Box<dyn Listen>, accepted: mpsc::Sender<io::Result<Connection<BoxedStream>>>) {
        self.run_borrowed(&mut *listener, accepted).await;
    }

    /// Like [`Self::run`], but leaves the listener open, so that another acceptor can take it over.
    pub async fn run_borrowed(
        self,
        listener: &mut dyn Listen,
        accepted: mpsc::Sender<io::Result<Connection<BoxedStream>>>,
    ) {
        let connections = ConnectionTracker::new(
            self.limits,
            self.fd_quota.clone(),
            self.shared.metrics.connections(self.shared.port),
        );
        let mut handshakes = JoinSet::new();

        while !accepted.is_closed() {
            tokio::select! {
                biased;
                () = accepted.closed() => return,
                Some(_) = handshakes.join_next(), if !handshakes.is_empty() => {}
                next = listener.accept(), if handshakes.len() < self.limits.handshakes => match next {
                    Ok((stream, address)) => {
                        if let Some(permit) = self.admit(&connections, address) {
                                                        let shared = self.shared.clone();
                                                        let accepted = accepted.clone();
                            let caused_eviction = permit.caused_eviction();
                            handshakes.spawn(async move { shared.handshake_and_forward(stream, address, permit, accepted).await });

                            // Wait for evicted connections to close. On a busy machine, new connections arrive faster
                            // than old ones close, and the store would run out of file descriptors. The wait has a
                            // timeout, so that a connection that never closes cannot block the listener.
                            if caused_eviction && timeout(ACCEPT_PAUSE, connections.wait_for_evicted_to_close()).await.is_err() {
                                debug!(port = %self.shared.port, "connections evicted at the connection limit have not \
                                    closed yet; continuing to accept new connections");
                            }
                        }
                    }
                    Err(error) => {
                        warn!(port = %self.shared.port, %error, "cannot accept a connection; retrying");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }

    /// Logs a rate-limited warning that the listener is full, with the number of open connections and the limit that
    /// applies.
    fn warn_limit_reached(&self, connections: &ConnectionTracker, exceeded: ExceededLimit) {
        let advice = match exceeded {
            ExceededLimit::PerAddress => return,
            ExceededLimit::Total if self.shared.port == Port::Http => "raise listen.http_connections to allow more",
            ExceededLimit::Total => "the connection limit is not configurable, because it bounds memory use",
            ExceededLimit::OpenFiles => {
                "raise the open file limit to allow more (LimitNOFILE= in a systemd unit, or `ulimit -n`)"
            }
        };

        let Some(open) = connections.limit_warning_due() else { return };
        warn!(port = %self.shared.port, open, "connection limit reached, so the port rejects new connections until some close: {advice}");
    }

    /// Logs a rate-limited warning that unauthenticated connections are being evicted.
    fn warn_evicting(&self, connections: &ConnectionTracker) {
        let Some(open) = connections.eviction_warning_due() else { return };
        warn!(
            port = %self.shared.port, open,
            "connection limit reached, so each new connection evicts the oldest one that has not presented a valid \
             token"
        );
    }

    fn admit(&self, connections: &Arc<ConnectionTracker>, address: SocketAddr) -> Option<ConnectionPermit> {
        match connections.admit(address.ip()) {
            Ok(permit) => {
                if permit.caused_eviction() {
                    self.shared.metrics.count_refused_connection(self.shared.port, "made_room");
                    self.warn_evicting(connections);
                }
                if let Some(exceeded) = permit.exceeded_limit() {
                    self.warn_limit_reached(connections, exceeded);
                }
                Some(permit)
            }
            Err(exceeded) => {
                self.warn_limit_reached(connections, exceeded);
                debug!(port = %self.shared.port, %address, reason = exceeded.code(), "connection refused");
                self.shared.metrics.count_refused_connection(self.shared.port, exceeded.code());
                None
            }
        }
    }
}

impl AcceptorShared {
    async fn handshake_and_forward<S>(
        &self,
        stream: S,
        address: SocketAddr,
        permit: ConnectionPermit,
        accepted: mpsc::Sender<io::Result<Connection<S>>>,
    ) where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        match self.connect(stream, address, permit.slot()).await {
            Ok((stream, peer)) => {
                if accepted.send(Ok(Connection::new(stream, peer, permit))).await.is_err() {
                    debug!(port = %self.port, %address, "the listener shut down during a TLS handshake");
                }
            }
            Err(error) => self.record_handshake_failure(address, &error),
        }
    }

    async fn connect<S>(
        &self,
        stream: S,
        address: SocketAddr,
        slot: ConnectionSlot,
    ) -> io::Result<(RevocableStream<Transport<S>>, PeerIdentity)>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let evicted = slot.clone().wait_for_eviction();
        let peer = PeerIdentity { slot, ..PeerIdentity::unauthenticated(address) };

        match &self.security {
            ListenerSecurity::Plain => Ok((RevocableStream::new(Transport::Plain(stream), evicted, None), peer)),
            ListenerSecurity::Public(tls) => {
                let stream = self.handshake(tls, stream).await?;
                Ok((RevocableStream::new(Transport::Tls(Box::new(stream)), evicted, None), peer))
            }
            ListenerSecurity::Observed(config, observer) => {
                let handshake = async {
                    let started = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
                    let name = started.client_hello().server_name().map(str::to_owned);
                    let result = started.into_stream(config.clone()).await;

                    let outcome =
                        result.as_ref().err().map_or(HandshakeOutcome::Completed, HandshakeOutcome::from_error);
                    observer(name.as_deref(), outcome);
                    result
                };

                let stream = timeout(self.handshake_timeout, handshake).await.map_err(timed_out)??;
                Ok((RevocableStream::new(Transport::Tls(Box::new(stream)), evicted, None), peer))
            }
            ListenerSecurity::Agents(tls) => {
                let stream = self.handshake(tls, stream).await?;
                let binding = Some(ChannelBinding::export(stream.get_ref().1)?);
                let peer = PeerIdentity { agent_key: client_key_digest(stream.get_ref().1), binding, ..peer };
                Ok((RevocableStream::new(Transport::Tls(Box::new(stream)), evicted, None), peer))
            }
            ListenerSecurity::Mutual { tls, rule, clock, taps } => {
                let stream = self.handshake(tls, stream).await?;
                let connection =
                    PeerConnection::from_session(stream.get_ref().1, rule.clone(), PeerSide::Client, clock)?;
                self.alarm_if_expired(&connection.server, clock.now());
                peer.slot.mark_authenticated();

                let server = Some(Arc::new(connection.server.id.clone()));
                let tap = taps.as_ref().map(|taps| taps(self.port));
                let stream =
                    RevocableStream::new(Transport::Tls(Box::new(stream)), connection.wait_until_invalid(), tap);
                Ok((stream, PeerIdentity { server, ..peer }))
            }
        }
    }

    async fn handshake<S>(&self, tls: &TlsAcceptor, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        timeout(self.handshake_timeout, tls.accept(stream)).await.map_err(timed_out)?
    }

    fn alarm_if_expired(&self, server: &VerifiedServer, now: Timestamp) {
        if let Some(not_after) = server.expired_at(now) {
            warn!(server = %server.id, %not_after, "a peer server was accepted although its certificate has expired, \
                because its public key matches the recorded key or its certificate is newer than the recorded one");
            self.metrics.count_expired_peer();
        }
    }

    fn record_handshake_failure(&self, address: SocketAddr, error: &io::Error) {
        let refusal = PeerRefusal::find_in(error);
        let code = match refusal {
            Some(refusal) => refusal.code(),
            None if error.kind() == io::ErrorKind::TimedOut => "timeout",
            None => "tls",
        };
        self.metrics.count_refused_handshake(self.port, code);

        match refusal {
            Some(refusal) => info!(port = %self.port, %address, %refusal, "rejected a peer's certificate"),
            None => debug!(port = %self.port, %address, %error, "a TLS handshake failed"),
        }
    }
}

#[cfg(test)]
mod tests;
