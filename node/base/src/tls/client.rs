//! Server verification for clients: the CLI, agents and joining nodes. A client trusts the server CA bundle or, on
//! first contact, a pinned digest of the server CA's root. In both cases the certificate must identify a server of that
//! root's cluster.

use std::{io, net::SocketAddr, sync::Arc};

use carrack_authority::{
    id::Digest,
    key::Der,
    time::Timestamp,
    x509::{CertificateError, CertificateFacts, pem},
};
use carrack_ports::BoxedStream;
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, ServerName, TrustAnchor},
};
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client::TlsStream};

pub use super::config::Alpn;
use super::{
    CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT,
    clock::TlsClock,
    config::client,
    error::explain,
    identity::ServerIdentity,
    peer::{PeerRefusal, VerifiedServer},
    peer_policy::{PeerRule, PeerSide, Verifier},
    trust::{BadRoot, anchor},
    verifier::verify_for_client,
};
use crate::network::Network;

/// The trust anchors with which a client verifies servers.
#[derive(Clone, Debug)]
pub enum ServerRoots {
    /// The server CA bundle.
    Bundle(Vec<ServerCaRoot>),
    /// The SHA-256 digest of the root certificate, used on first contact. The server presents the root in its chain.
    Pinned(Digest),
}

/// A parsed root certificate of a server CA.
#[derive(Clone)]
pub struct ServerCaRoot {
    anchor: TrustAnchor<'static>,
    facts: CertificateFacts,
}

impl std::fmt::Debug for ServerCaRoot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ServerCaRoot({})", self.facts.public_key.id)
    }
}

/// An error from parsing a server CA bundle.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The bundle is not valid PEM.
    #[error("the server CA bundle cannot be read")]
    Pem(#[from] pem::PemError),
    /// The bundle contains no certificates.
    #[error("the server CA bundle is empty")]
    Empty,
    /// A certificate in the bundle cannot be parsed.
    #[error("a certificate in the server CA bundle cannot be parsed")]
    Certificate(#[from] CertificateError),
    /// A certificate in the bundle is not a CA certificate.
    #[error("a certificate in the server CA bundle is not a CA certificate: key ID {subject}")]
    NotACa {
        /// The key ID of the certificate.
        subject: String,
    },
    /// A certificate in the bundle cannot be used as a trust anchor.
    #[error("a certificate in the server CA bundle cannot be used as a trust anchor")]
    Root(#[from] BadRoot),
}

impl ServerCaRoot {
    /// Parses a root certificate.
    pub fn new(der: &Der) -> Result<Self, BundleError> {
        let facts = CertificateFacts::read(der.as_bytes())?;
        if !facts.is_ca {
            return Err(BundleError::NotACa { subject: facts.public_key.id.to_string() });
        }
        Ok(Self { anchor: anchor(der)?, facts })
    }
}

impl ServerRoots {
    /// Parses a PEM bundle, such as the file that `CARRACK_CACERT` points to.
    pub fn from_pem(text: &str) -> Result<Self, BundleError> {
        let roots = pem::decode_certificates(text)?.iter().map(ServerCaRoot::new).collect::<Result<Vec<_>, _>>()?;
        if roots.is_empty() { Err(BundleError::Empty) } else { Ok(Self::Bundle(roots)) }
    }

    /// Parses the DER roots of a bundle received from a server.
    pub fn from_bundle(roots: &[Der]) -> Result<Self, BundleError> {
        let roots = roots.iter().map(ServerCaRoot::new).collect::<Result<Vec<_>, _>>()?;
        if roots.is_empty() { Err(BundleError::Empty) } else { Ok(Self::Bundle(roots)) }
    }

    /// Returns the trust anchors against which the presented chain is verified.
    fn anchors(
        &self,
        presented: &[CertificateDer<'_>],
    ) -> Result<Vec<(TrustAnchor<'static>, CertificateFacts)>, PeerRefusal> {
        let pinned = match self {
            Self::Bundle(roots) => {
                return Ok(roots.iter().map(|root| (root.anchor.clone(), root.facts.clone())).collect());
            }
            Self::Pinned(pin) => presented.iter().skip(1).map(|der| Der::from(&**der)).find(|der| der.digest() == *pin),
        };

        let root = pinned.and_then(|der| ServerCaRoot::new(&der).ok()).ok_or(PeerRefusal::NotPinned)?;
        Ok(vec![(root.anchor, root.facts)])
    }
}

/// Builds a rustls client configuration, for HTTP libraries that accept one.
pub fn client_config(roots: ServerRoots, clock: &TlsClock, alpn: Alpn) -> ClientConfig {
    client(Verifier::new(Arc::new(ServerRootsRule(roots))), clock, alpn, None)
}

/// Opens TLS connections to servers, either without a client certificate or with an agent's certificate.
#[derive(Clone)]
pub struct ClientDialer {
    network: Arc<dyn Network>,
    connector: TlsConnector,
}

impl ClientDialer {
    /// Creates a dialer that presents no client certificate. It verifies servers against `roots` at the time given by
    /// `clock`.
    pub fn new(network: Arc<dyn Network>, roots: ServerRoots, clock: &TlsClock, alpn: Alpn) -> Self {
        Self { network, connector: TlsConnector::from(Arc::new(client_config(roots, clock, alpn))) }
    }

    /// Creates a dialer for an agent, which presents its certificate if it has one.
    pub fn with_client_identity(
        network: Arc<dyn Network>,
        roots: ServerRoots,
        clock: &TlsClock,
        identity: Arc<ServerIdentity>,
    ) -> Self {
        let config = client(Verifier::new(Arc::new(ServerRootsRule(roots))), clock, Alpn::Http2, Some(identity));
        Self { network, connector: TlsConnector::from(Arc::new(config)) }
    }

    /// Connects to `host:port`. If the server's certificate is rejected, the error contains a [`PeerRefusal`].
    pub async fn dial(&self, address: &str) -> io::Result<TlsStream<BoxedStream>> {
        self.dial_with_local_address(address).await.map(|(stream, _)| stream)
    }

    /// Like [`Self::dial`], but also returns the address of the local end of the connection.
    pub async fn dial_with_local_address(&self, address: &str) -> io::Result<(TlsStream<BoxedStream>, SocketAddr)> {
        let opening = self.network.connect_with_local_address(address);
        let (stream, local_address) = timeout(CONNECT_TIMEOUT, opening).await.map_err(timed_out)??;

        let connecting = self.connector.connect(placeholder_server_name(), stream);
        let connected = timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(timed_out)?;
        Ok((connected.map_err(explain)?, local_address))
    }

    /// Returns the certificate chain that the server presented, leaf first.
    pub fn presented(stream: &TlsStream<BoxedStream>) -> Vec<Der> {
        let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
        presented.iter().map(|certificate| Der::from(&**certificate)).collect()
    }
}

impl std::fmt::Debug for ClientDialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientDialer")
    }
}

/// Returns a placeholder server name, which rustls requires. Servers are identified by their URI SAN, not by host name.
pub fn placeholder_server_name() -> ServerName<'static> {
    ServerName::try_from("server.carrack.invalid").expect("the placeholder TLS server name is a valid DNS name")
}

pub fn timed_out(_: tokio::time::error::Elapsed) -> io::Error {
    io::Error::from(io::ErrorKind::TimedOut)
}

/// The certificate verifier with which clients check servers.
#[derive(Debug)]
struct ServerRootsRule(ServerRoots);

impl PeerRule for ServerRootsRule {
    fn verify(
        &self,
        presented: &[CertificateDer<'_>],
        now: Timestamp,
        _side: PeerSide,
    ) -> Result<VerifiedServer, PeerRefusal> {
        verify_for_client(presented, &self.0.anchors(presented)?, now)
    }
}
