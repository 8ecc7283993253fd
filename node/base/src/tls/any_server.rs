//! Connects to an address without knowing which server listens there, and identifies the server by its certificate. The
//! server may belong to this datacenter or to another trusted one.

use std::{io, sync::Arc};

use carrack_authority::{time::Timestamp, x509::ServerId};
use carrack_ports::BoxedStream;
use rustls::pki_types::CertificateDer;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{
    CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT,
    client::{placeholder_server_name, timed_out},
    clock::TlsClock,
    config::{Alpn, client, mutual_client},
    error::{explain, explain_wan_rejection},
    identity::ServerIdentity,
    peer::{Acceptance, PeerRefusal, VerifiedServer},
    peer_policy::{PeerRule, PeerSide, Verifier},
    trust::ServerTrust,
    verifier::{MemberVerifier, read_server},
    wan_trust::WanTrust,
    wan_verifier::WanVerifier,
};
use crate::network::Network;

/// Connects to the gRPC port of any trusted server, and presents this server's certificate.
#[derive(Clone)]
pub struct AnyServerDialer {
    network: Arc<dyn Network>,
    connector: TlsConnector,
    unverified: TlsConnector,
    rule: Arc<AnyServerRule>,
    clock: TlsClock,
}

impl AnyServerDialer {
    pub fn new(
        network: Arc<dyn Network>,
        identity: Arc<ServerIdentity>,
        trust: &Arc<ServerTrust>,
        wan_trust: &Arc<WanTrust>,
        clock: TlsClock,
    ) -> Self {
        let members = MemberVerifier::new(trust.clone(), None);
        let others = WanVerifier::new(wan_trust.clone(), None);
        let rule = Arc::new(AnyServerRule { trust: trust.clone(), members, others });

        let connector = TlsConnector::from(mutual_client(identity.clone(), rule.clone(), &clock));
        let unverified = TlsConnector::from(mutual_client(identity, Arc::new(UnverifiedServerRule), &clock));
        Self { network, connector, unverified, rule, clock }
    }

    /// Connects to `host:port`, and returns the stream with the server's verified identity.
    pub async fn dial(&self, address: &str) -> io::Result<(BoxedStream, ServerId)> {
        let stream = timeout(CONNECT_TIMEOUT, self.network.connect(address)).await.map_err(timed_out)??;
        let connecting = self.connector.connect(placeholder_server_name(), stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(timed_out)?.map_err(explain)?;

        let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let verified = self.rule.verify(presented, self.clock.now(), PeerSide::Server);
        let server = verified.map_err(|refusal| io::Error::new(io::ErrorKind::InvalidData, refusal))?;
        Ok((Box::new(stream), server.id))
    }

    /// Connects to a server that is no longer trusted, and returns the identity that it claims. The caller must send no
    /// secret and trust no response.
    pub async fn dial_unverified(&self, address: &str) -> io::Result<(BoxedStream, ServerId)> {
        connect_unverified(&*self.network, &self.unverified, address).await
    }
}

/// Returns the identity that the server at `host:port` claims, without verifying it. The caller has no CA bundle yet,
/// and must use the result only to refuse an operation.
pub async fn probe_unverified_server_id(
    network: &dyn Network,
    clock: &TlsClock,
    address: &str,
) -> io::Result<ServerId> {
    let connector =
        TlsConnector::from(Arc::new(client(Verifier::new(Arc::new(UnverifiedServerRule)), clock, Alpn::Http2, None)));
    connect_unverified(network, &connector, address).await.map(|(_, id)| id)
}

/// Waits for the first bytes from another datacenter's WAN port. In TLS 1.3, a client learns only then that the server
/// has rejected its certificate. In that case the error contains a [`TlsFailure`](super::error::TlsFailure).
pub async fn confirm_wan_connection(stream: BoxedStream) -> io::Result<BoxedStream> {
    let mut stream = BufReader::new(stream);

    let first_bytes = timeout(HANDSHAKE_TIMEOUT, stream.fill_buf()).await.map_err(timed_out)?;
    first_bytes.map_err(explain_wan_rejection)?;
    Ok(Box::new(stream))
}

async fn connect_unverified(
    network: &dyn Network,
    connector: &TlsConnector,
    address: &str,
) -> io::Result<(BoxedStream, ServerId)> {
    let stream = timeout(CONNECT_TIMEOUT, network.connect(address)).await.map_err(timed_out)??;
    let stream = timeout(HANDSHAKE_TIMEOUT, connector.connect(placeholder_server_name(), stream))
        .await
        .map_err(timed_out)?
        .map_err(explain)?;

    let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let claimed = read_server(presented, PeerSide::Server);
    let (_, id) = claimed.map_err(|refusal| io::Error::new(io::ErrorKind::InvalidData, refusal))?;
    Ok((Box::new(stream), id))
}

/// A certificate verifier that accepts any certificate that contains a server ID, without verifying its chain.
#[derive(Debug)]
struct UnverifiedServerRule;

impl PeerRule for UnverifiedServerRule {
    fn verify(
        &self,
        presented: &[CertificateDer<'_>],
        _now: Timestamp,
        side: PeerSide,
    ) -> Result<VerifiedServer, PeerRefusal> {
        let (facts, id) = read_server(presented, side)?;
        Ok(VerifiedServer { id, acceptance: Acceptance::Certificate { not_after: facts.not_after } })
    }
}

/// Verifies a server as a member of this cluster or as a server of another trusted datacenter, depending on the cluster
/// named in its certificate.
#[derive(Debug)]
struct AnyServerRule {
    trust: Arc<ServerTrust>,
    members: MemberVerifier,
    others: WanVerifier,
}

impl PeerRule for AnyServerRule {
    fn verify(
        &self,
        presented: &[CertificateDer<'_>],
        now: Timestamp,
        side: PeerSide,
    ) -> Result<VerifiedServer, PeerRefusal> {
        let (_, id) = read_server(presented, side)?;

        let is_own_cluster = self.trust.current().is_some_and(|trust| trust.servers.cluster == id.cluster);
        if is_own_cluster {
            self.members.verify(presented, now, side)
        } else {
            self.others.verify(presented, now, side)
        }
    }
}
