//! Derives every counter from the result of a connection: the metrics, the live traffic, and the clients of a transparent
//! pod's ports. The agent counts its own decisions for `carrack edges`.

use std::{
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use carrack_authority::spiffe::Name;
use carrack_base::live_traffic::{Cause, Failure, Peer, Role};
use carrack_proto::convert::mesh::PortClient;
use tokio::time::{Instant, sleep};

use crate::{
    discovery::NoQuery,
    endpoints::{failure_cause, is_caused_by},
    health::Unavailable,
    metered::Metered,
    metrics::{Direction, OpenConnectionGuard, Outcome, ProxyMetrics},
    network::BoxedRelayStream,
    tls::mesh::{CertificateRejected, MeshPeer},
    traffic::{OpenGuard, PeerTraffic},
    transparent::{ClientReport, ConnectError},
};

/// The label of a peer without a certificate in metrics and logs. No service or SPIFFE ID has this name.
pub(crate) const PLAINTEXT_PEER: &str = "(plaintext)";
/// The intervals at which the open connections to a transparent pod are reported again.
const OPEN_PLAINTEXT_INTERVAL: Duration = Duration::from_secs(10);
const OPEN_MTLS_INTERVAL: Duration = Duration::from_secs(3600);

/// The reason why a connection was not established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    NotReady(Unavailable),
    #[error("{0} is not an address of the application")]
    NotApplication(SocketAddr),
    #[error(transparent)]
    Handshake(io::Error),
    /// The agent returned no decision.
    #[error("{0}")]
    Undecided(String),
    #[error("{0}")]
    Denied(String),
    #[error("{0} used plaintext, and the namespace is strict")]
    Plaintext(IpAddr),
    #[error(transparent)]
    ApplicationDown(io::Error),
    /// None of an upstream's addresses has worked.
    #[error(transparent)]
    Upstream(io::Error),
    #[error("{0}: {1}")]
    Intercepted(SocketAddr, ConnectError),
}

impl Refusal {
    /// Returns the outcome in the metrics, and the cause in the live traffic if the proxy reports one.
    fn classify(&self) -> (Outcome, Option<Cause>) {
        match self {
            Self::NotReady(Unavailable::Agent) => (Outcome::Undecided, None),
            Self::NotReady(Unavailable::CertificateExpired(_)) | Self::NotApplication(_) => (Outcome::Refused, None),
            Self::NotReady(
                Unavailable::Application | Unavailable::Starting | Unavailable::Blocked(_) | Unavailable::Draining,
            ) => (Outcome::Unavailable, None),
            // Any other error can come from a TCP health check, which is not traffic.
            Self::Handshake(error) => {
                (Outcome::Refused, is_caused_by::<CertificateRejected>(error).then_some(Cause::CertificateRejected))
            }
            Self::Undecided(_) => (Outcome::Undecided, Some(Cause::Undecided)),
            // The agent reports its own denials.
            Self::Denied(_) => (Outcome::Denied, None),
            Self::Plaintext(_) => (Outcome::Denied, Some(Cause::Denied)),
            Self::ApplicationDown(_) => (Outcome::Unavailable, Some(Cause::ApplicationDown)),
            Self::Upstream(error) if is_caused_by::<NoQuery>(error) => (Outcome::Refused, Some(Cause::NoInstance)),
            Self::Upstream(error) => (Outcome::Refused, Some(failure_cause(error))),
            Self::Intercepted(_, error) => match error {
                ConnectError::Unresolved => (Outcome::Unresolved, Some(Cause::NoInstance)),
                ConnectError::Unreachable(_) => (Outcome::Unavailable, Some(Cause::Unreachable)),
                ConnectError::Handshake(error) => (Outcome::Refused, Some(failure_cause(error))),
                ConnectError::Denied(_) => (Outcome::Denied, Some(Cause::Denied)),
                ConnectError::Unavailable(_) => (Outcome::Unavailable, Some(Cause::ApplicationDown)),
            },
        }
    }
}

/// The peer and result of one connection. The connection code identifies the peer, and then calls either
/// [`Self::established`] or [`Self::refused`].
pub(crate) struct ConnectionRecord<'a> {
    metrics: &'a ProxyMetrics,
    direction: Direction,
    started_at: Instant,
    /// The peer's label in the metrics.
    name: String,
    /// The peer in the live traffic. `None` for a possible TCP health check.
    peer: Option<Peer>,
    /// The application's port, for an inbound connection.
    port: Option<u16>,
    is_http: bool,
    /// The report of a transparent pod, and the client's entry in it.
    port_report: Option<&'a ClientReport>,
    port_client: Option<PortClient>,
}

/// Counts a connection as open in the live traffic until it is dropped.
pub(crate) struct Established {
    traffic: PeerTraffic,
    _open: OpenGuard,
}

impl<'a> ConnectionRecord<'a> {
    pub(crate) fn inbound(metrics: &'a ProxyMetrics, port: Option<u16>, is_http: bool) -> Self {
        Self { direction: Direction::In, port, is_http, ..Self::outbound(metrics) }
    }

    pub(crate) fn intercepted(metrics: &'a ProxyMetrics, report: &'a ClientReport, port: u16, is_http: bool) -> Self {
        Self { port_report: Some(report), ..Self::inbound(metrics, Some(port), is_http) }
    }

    pub(crate) fn outbound(metrics: &'a ProxyMetrics) -> Self {
        Self {
            metrics,
            direction: Direction::Out,
            started_at: Instant::now(),
            name: String::new(),
            peer: None,
            port: None,
            is_http: false,
            port_report: None,
            port_client: None,
        }
    }

    /// Returns the peer's name in metrics and logs.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn identify_client(&mut self, client: &MeshPeer) {
        self.name = client.id.to_string();
        self.peer = Some(Peer::from_id(client.id.clone()));
        self.port_client = self.port_report.and_then(|report| report.service_of(client)).map(PortClient::Mtls);
    }

    pub(crate) fn identify_plaintext_client(&mut self, source: IpAddr) {
        self.identify_plaintext();
        self.port_client = Some(PortClient::NewPlaintext(source));
    }

    /// A load balancer's TCP check is not traffic, and appears only in the metrics.
    pub(crate) fn identify_tcp_check(&mut self) {
        PLAINTEXT_PEER.clone_into(&mut self.name);
    }

    pub(crate) fn identify_plaintext(&mut self) {
        self.identify_server(PLAINTEXT_PEER, Peer::Plaintext);
    }

    pub(crate) fn identify_server(&mut self, name: &str, peer: Peer) {
        name.clone_into(&mut self.name);
        self.peer = Some(peer);
    }

    /// Notes the server that an upstream has reached, which may be in another datacenter than the preferred one.
    pub(crate) fn reached(&mut self, server: &MeshPeer, datacenter: Option<&Name>) {
        if let Some(datacenter) = datacenter {
            self.metrics.count_datacenter(&self.name, datacenter);
        }

        // A failover also ends a failure, although another datacenter gets the connection.
        let reached = Some(Peer::from_id(server.id.clone()));
        if self.peer != reached {
            self.traffic().succeed();
        }
        self.peer = reached;
    }

    /// Notes that permissive mode sends plaintext to an address without a known route.
    pub(crate) fn unresolved_plaintext(&self) {
        self.metrics.count(self.direction, PLAINTEXT_PEER, Outcome::Unresolved);
    }

    pub(crate) fn refused(self, refusal: &Refusal) {
        let (outcome, cause) = refusal.classify();
        self.count(outcome);

        let peer = if matches!(refusal, Refusal::Handshake(_)) { Some(Peer::Unidentified) } else { self.peer.clone() };
        if let (Some(cause), Some(peer)) = (cause, peer) {
            // An agent without a decision affects every port.
            let port = self.port.filter(|_| matches!(cause, Cause::Denied | Cause::ApplicationDown));
            self.metrics.traffic.peer(self.role(), peer).refuse(cause, &refusal.to_string(), port);
        }
    }

    /// Like [`Self::refused`], for a caller that resets the connection by returning the error.
    pub(crate) fn reset(self, refusal: Refusal) -> io::Result<()> {
        self.refused(&refusal);
        Err(io::Error::other(refusal))
    }

    pub(crate) fn established(&self) -> Established {
        self.count(Outcome::Allowed);

        let traffic = self.traffic();
        let open = traffic.open((self.direction == Direction::Out).then(|| self.started_at.elapsed()));
        // On an HTTP port, only a request shows that a pair works. A server can still reject a client's certificate.
        if self.peer == Some(Peer::Plaintext) || (self.direction == Direction::In && !self.is_http) {
            traffic.succeed();
        }
        Established { traffic, _open: open }
    }

    /// Counts the bytes of the local program's connection. The metrics show it as open until the guard is dropped.
    pub(crate) fn meter(&self, program: BoxedRelayStream) -> (Metered, OpenConnectionGuard) {
        let bytes = self.metrics.bytes(self.direction, &self.name);
        (Metered::new(program, bytes), self.metrics.track_open(self.direction, &self.name))
    }

    /// Notes that the proxy resets an established connection, because its peer is now denied or no longer trusted.
    pub(crate) fn ended(&self) {
        self.metrics.count(self.direction, &self.name, Outcome::Ended);
    }

    /// Reports a transparent pod's open connection again, until the future is dropped.
    pub(crate) async fn report_while_open<T>(&self) -> T {
        let (client, interval) = match self.port_client.clone() {
            Some(PortClient::NewPlaintext(source)) => (PortClient::OpenPlaintext(source), OPEN_PLAINTEXT_INTERVAL),
            Some(client) => (client, OPEN_MTLS_INTERVAL),
            None => return pending().await,
        };

        loop {
            sleep(interval).await;
            self.report_port_client(&client);
        }
    }

    fn count(&self, outcome: Outcome) {
        self.metrics.count(self.direction, &self.name, outcome);

        // A refused client is reported too, so that `carrack mtls status` names it. Plaintext to a closed port needs no
        // exception.
        let is_listed = outcome != Outcome::Unavailable || self.peer != Some(Peer::Plaintext);
        if let Some(client) = self.port_client.as_ref().filter(|_| is_listed) {
            self.report_port_client(client);
        }
    }

    fn report_port_client(&self, client: &PortClient) {
        if let (Some(report), Some(port)) = (self.port_report, self.port) {
            report.add(port, self.is_http, client.clone());
        }
    }

    fn traffic(&self) -> PeerTraffic {
        self.peer.clone().map(|peer| self.metrics.traffic.peer(self.role(), peer)).unwrap_or_default()
    }

    fn role(&self) -> Role {
        if self.direction == Direction::In { Role::Destination } else { Role::Source }
    }
}

impl Established {
    /// Notes that the server has accepted the connection.
    pub(crate) fn confirm(&self) {
        self.traffic.succeed();
    }

    /// Notes that the server has failed before it sent any data.
    pub(crate) fn fail(&self, error: &io::Error) {
        let cause = if failure_cause(error) == Cause::Handshake { Cause::Handshake } else { Cause::Reset };
        self.traffic.fail(Failure::new(cause, &error.to_string(), None));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(metrics: &ProxyMetrics) -> Vec<String> {
        let text = metrics.text();
        text.lines().filter_map(|line| line.strip_prefix("carrack_proxy_connections_total")).map(Into::into).collect()
    }

    #[test]
    fn a_connection_to_a_closed_port_is_counted_once_and_not_as_allowed() {
        let metrics = ProxyMetrics::default();
        let mut record = ConnectionRecord::inbound(&metrics, Some(8080), false);
        record.identify_plaintext_client([192, 0, 2, 1].into());

        record.refused(&Refusal::ApplicationDown(io::ErrorKind::ConnectionRefused.into()));

        assert_eq!(counted(&metrics), [r#"{direction="in",peer="(plaintext)",outcome="unavailable"} 1"#]);
    }
}
