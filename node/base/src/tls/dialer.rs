//! Connects to other servers of this cluster over mTLS, and verifies that the peer is exactly the intended server.

use std::{io, sync::Arc};

use carrack_authority::id::NodeId;
use carrack_ports::BoxedStream;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{
    CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT, RAFT_CONNECT_TIMEOUT,
    client::{placeholder_server_name, timed_out},
    clock::TlsClock,
    config::mutual_client,
    error::explain,
    identity::ServerIdentity,
    peer::PeerRefusal,
    peer_policy::{LiveRule, PeerSide},
    revocable_connection::{PeerConnection, RevocableStream},
    tap::TapFactory,
    trust::ServerTrust,
    verifier::MemberVerifier,
};
use crate::{
    log::warn,
    network::Network,
    telemetry::{labels::Port, metrics::Metrics},
};

/// Dials the other servers of this cluster.
#[derive(Clone)]
pub struct ServerDialer {
    mtls: Arc<MtlsDialer>,
    trust: Arc<ServerTrust>,
}

impl ServerDialer {
    /// Creates a dialer that connects over `network`, presents `identity`, and verifies peers against `trust`.
    pub fn new(
        network: Arc<dyn Network>,
        identity: Arc<ServerIdentity>,
        trust: Arc<ServerTrust>,
        clock: TlsClock,
        metrics: Arc<Metrics>,
        taps: Option<TapFactory>,
    ) -> Self {
        Self { mtls: Arc::new(MtlsDialer { port: Port::Raft, network, identity, clock, metrics, taps }), trust }
    }

    /// Connects to server `node` at `host:port`. If the peer's certificate is rejected, the error contains a
    /// [`PeerRefusal`].
    pub async fn connect(&self, node: NodeId, address: &str) -> io::Result<RevocableStream<TlsStream<BoxedStream>>> {
        self.mtls.connect(Arc::new(MemberVerifier::new(self.trust.clone(), Some(node))), address).await
    }
}

/// The shared mTLS dialing logic for the Raft and WAN ports.
pub(super) struct MtlsDialer {
    /// The kind of port that this dialer connects to.
    pub(super) port: Port,
    pub(super) network: Arc<dyn Network>,
    pub(super) identity: Arc<ServerIdentity>,
    pub(super) clock: TlsClock,
    pub(super) metrics: Arc<Metrics>,
    /// Observers of the plaintext that is sent. Only the simulator sets them.
    pub(super) taps: Option<TapFactory>,
}

impl MtlsDialer {
    /// Connects to `host:port` and verifies the peer with `rule`. A rejected peer is counted in metrics.
    pub(super) async fn connect(
        &self,
        rule: Arc<dyn LiveRule>,
        address: &str,
    ) -> io::Result<RevocableStream<TlsStream<BoxedStream>>> {
        let connected = self.connect_and_verify(rule, address).await;
        if let Some(refusal) = connected.as_ref().err().and_then(PeerRefusal::find_in) {
            self.metrics.count_refused_handshake(self.port, refusal.code());
        }
        connected
    }

    async fn connect_and_verify(
        &self,
        rule: Arc<dyn LiveRule>,
        address: &str,
    ) -> io::Result<RevocableStream<TlsStream<BoxedStream>>> {
        let connecting = self.network.connect(address);
        let connect_timeout = if self.port == Port::Raft { RAFT_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let stream = timeout(connect_timeout, connecting).await.map_err(timed_out)??;

        let config = mutual_client(self.identity.clone(), rule.clone(), &self.clock);
        let handshake = TlsConnector::from(config).connect(placeholder_server_name(), stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(timed_out)?.map_err(explain)?;

        let peer = PeerConnection::from_session(stream.get_ref().1, rule, PeerSide::Server, &self.clock)?;
        if let Some(not_after) = peer.server.expired_at(self.clock.now()) {
            warn!(server = %peer.server.id, %not_after, "a peer server was accepted although its certificate has \
                expired, because its public key matches the recorded key or its certificate is newer than the recorded \
                one");
            self.metrics.count_expired_peer();
        }

        Ok(RevocableStream::new(stream, peer.wait_until_invalid(), self.taps.as_ref().map(|taps| taps(self.port))))
    }
}
