//! A proxy's mTLS connections, over TLS 1.3. The certificate, trust bundles and revocations can change while the proxy
//! runs, and open connections are verified again when they do.

mod trust;

use std::{collections::BTreeSet, fmt::Display, io, sync::Arc};

use carrack_authority::{
    key::Der,
    spiffe::{Name, SpiffeId, SpiffePath, SpiffeUri, TrustDomain},
    time::Timestamp,
    x509::chain::Usage,
};
use carrack_base::tls::{
    HANDSHAKE_TIMEOUT,
    client::{placeholder_server_name, timed_out},
    clock::TlsClock,
    config::{mutual_client, mutual_server},
    identity::{IdentityError, ServerCredential, ServerIdentity},
    peer::PeerRefusal,
    peer_policy::{AdmissionRule, PeerSide},
};
use futures::future::BoxFuture;
use rustls::{
    AlertDescription, ClientConfig, ServerConfig,
    pki_types::{CertificateDer, ServerName},
    server::{Acceptor, ClientHello},
};
use tokio::{sync::watch, time::timeout};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector, TlsStream};

use self::trust::MeshTrust;
pub use self::trust::{MeshPeer, TrustUpdate};
use super::server_name::SniName;
use crate::network::{BoxedRelayStream, RelayStream, TransportState};

/// The ALPN names in order of preference. The application may not support HTTP/2, and gRPC clients offer only `h2`.
const HTTP_PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"h2"];

/// The ALPN name with which two transparent proxies recognize each other on the application's own port.
pub const TRANSPARENT_PROTOCOL: &[u8] = b"carrack/1";

/// The identity that the peer must present.
#[derive(Clone, Debug)]
pub enum ExpectedPeer {
    /// A service in the local trust domain, in any datacenter.
    Service(Name),
    /// A service in the local trust domain, in one datacenter.
    InDatacenter(SpiffeId),
    /// The peer must present exactly this SPIFFE ID.
    Id(SpiffeUri),
    /// The identities of the pods behind an address.
    AnyOf(BTreeSet<SpiffeId>),
}

impl ExpectedPeer {
    fn check(&self, id: &SpiffeUri, trust: &MeshTrust) -> Result<(), String> {
        match self {
            Self::Id(expected) if expected == id => Ok(()),
            Self::Id(expected) => Err(format!("{expected} was expected, but the peer is {id}")),
            Self::InDatacenter(expected) if id.to_spiffe_id().as_ref() == Some(expected) => Ok(()),
            Self::InDatacenter(expected) => Err(format!("{expected} was expected, but the peer is {id}")),
            Self::AnyOf(expected) if id.to_spiffe_id().is_some_and(|id| expected.contains(&id)) => Ok(()),
            Self::AnyOf(_) => {
                Err(format!("the peer is {id}, but Kubernetes has placed no such pod behind this address"))
            }
            Self::Service(expected) => match id.to_spiffe_id().filter(|_| trust.is_own(id)).map(|id| id.path) {
                Some(SpiffePath::Service { service, .. }) if service == *expected => Ok(()),
                _ if !trust.is_own(id) => Err(format!(
                    "the service {expected} was expected, but the peer is {id} of another trust domain; to connect \
                     to it, use its full SPIFFE ID in --upstream"
                )),
                _ => Err(format!("the service {expected} was expected, but the peer is {id}")),
            },
        }
    }
}

/// Verifies the peer of a handshake against the current trust bundles and revocations.
#[derive(Debug)]
struct MeshVerifier {
    trust: watch::Receiver<MeshTrust>,
    /// The required peer identity. If `None`, any trusted identity is accepted.
    expected: Option<ExpectedPeer>,
}

impl AdmissionRule for MeshVerifier {
    fn admit(&self, presented: &[CertificateDer<'_>], now: Timestamp, side: PeerSide) -> Result<(), PeerRefusal> {
        let usage = if side == PeerSide::Server { Usage::Server } else { Usage::Client };
        let trust = self.trust.borrow();

        let peer = MeshPeer::read(chain(presented), usage, trust.generation()).map_err(leaf_refusal)?;
        trust.verify(&peer, now).map_err(leaf_refusal)?;
        self.expected.as_ref().map_or(Ok(()), |expected| expected.check(&peer.id, &trust)).map_err(leaf_refusal)
    }
}

fn offers_http(hello: &ClientHello<'_>) -> bool {
    hello.alpn().into_iter().flatten().any(|protocol| HTTP_PROTOCOLS.contains(&protocol))
}

fn leaf_refusal(reason: impl Display) -> PeerRefusal {
    PeerRefusal::Leaf { reason: reason.to_string() }
}

fn chain(presented: &[CertificateDer<'_>]) -> Vec<Der> {
    presented.iter().map(|der| Der::from(&**der)).collect()
}

/// The cause of a handshake error, if this side has rejected the peer's certificate.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CertificateRejected(pub String);

/// The cause of a handshake error, if a gateway has no route for the connection.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoGatewayRoute(String);

/// Replaces a handshake error with the verifier's reason, if the verifier caused it.
fn extract_verifier_reason(error: io::Error) -> io::Error {
    match PeerRefusal::find_in(&error) {
        Some(PeerRefusal::Leaf { reason }) => io::Error::other(CertificateRejected(reason.clone())),
        _ => error,
    }
}

impl RelayStream for TlsStream<BoxedRelayStream> {
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        self.get_ref().0.wait_until_sent()
    }

    fn transport_state(&mut self) -> TransportState {
        self.get_mut().0.transport_state()
    }
}

/// Completes a TLS handshake. `generation` is the counter of trust changes. It must be read before the handshake
/// starts, so that a trust change during the handshake triggers another verification.
async fn establish(
    handshake: impl Future<Output = io::Result<impl Into<TlsStream<BoxedRelayStream>>>>,
    usage: Usage,
    generation: u64,
) -> io::Result<(BoxedRelayStream, MeshPeer)> {
    let stream =
        timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(timed_out)?.map_err(extract_verifier_reason)?.into();

    let presented = chain(stream.get_ref().1.peer_certificates().unwrap_or_default());
    let peer = MeshPeer::read(presented, usage, generation).map_err(io::Error::other)?;
    Ok((Box::new(stream), peer))
}

/// The mTLS state of one workload: the certificate that it presents and the peers that it trusts.
pub struct MeshTls {
    identity: Arc<ServerIdentity>,
    trust: watch::Sender<MeshTrust>,
    clock: TlsClock,
    server_config: Arc<ServerConfig>,
    /// The same configuration with [`HTTP_PROTOCOLS`].
    http_server_config: Arc<ServerConfig>,
    /// The same configuration with [`TRANSPARENT_PROTOCOL`].
    transparent_server_config: Arc<ServerConfig>,
}

/// Opens mTLS connections to one upstream service.
#[derive(Clone)]
pub struct MeshDialer {
    config: Arc<ClientConfig>,
    server_name: ServerName<'static>,
    trust: watch::Receiver<MeshTrust>,
}

impl MeshTls {
    /// Creates an empty mTLS state. Handshakes fail until both [`Self::set_identity`] and [`Self::update_trust`] have
    /// been called.
    pub fn new(clock: TlsClock) -> Self {
        let identity = Arc::new(ServerIdentity::default());
        let trust = watch::Sender::new(MeshTrust::default());

        let any_trusted_peer = Arc::new(MeshVerifier { trust: trust.subscribe(), expected: None });
        let mut server_config = ServerConfig::clone(&mutual_server(identity.clone(), any_trusted_peer, &clock));
        // Disable ALPN, because the client and the service choose the application protocol, not the proxy.
        server_config.alpn_protocols.clear();

        let mut http_server_config = server_config.clone();
        http_server_config.alpn_protocols = HTTP_PROTOCOLS.map(<[u8]>::to_vec).into();

        let mut transparent_server_config = server_config.clone();
        transparent_server_config.alpn_protocols = vec![TRANSPARENT_PROTOCOL.to_vec()];

        Self {
            identity,
            trust,
            clock,
            server_config: server_config.into(),
            http_server_config: http_server_config.into(),
            transparent_server_config: transparent_server_config.into(),
        }
    }

    /// Sets the certificate for later handshakes, and the trust domain that it belongs to.
    pub fn set_identity(&self, credential: &ServerCredential, trust_domain: TrustDomain) -> Result<(), IdentityError> {
        self.identity.set_credential(credential)?;
        self.trust.send_if_modified(|trust| trust.set_own(trust_domain));
        Ok(())
    }

    /// Replaces the trust bundles, and adds the revocations to those already known.
    pub fn update_trust(&self, update: TrustUpdate) {
        self.trust.send_modify(|trust| trust.update(update));
    }

    /// Completes the handshake with a client from the local or a federated trust domain.
    pub async fn accept(&self, stream: BoxedRelayStream) -> io::Result<(BoxedRelayStream, MeshPeer)> {
        let generation = self.trust.borrow().generation();
        establish(TlsAcceptor::from(self.server_config.clone()).accept(stream), Usage::Client, generation).await
    }

    /// Like [`Self::accept`], but selects a version of HTTP if the client offers one with ALPN.
    pub async fn accept_http(&self, stream: BoxedRelayStream) -> io::Result<(BoxedRelayStream, MeshPeer)> {
        let generation = self.trust.borrow().generation();
        let handshake = async {
            let started = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;

            // rustls would reject a client that offers only other protocols, as Istio's sidecars do.
            let config =
                if offers_http(&started.client_hello()) { &self.http_server_config } else { &self.server_config };
            started.into_stream(config.clone()).await
        };
        establish(handshake, Usage::Client, generation).await
    }

    /// Like [`Self::accept`], for a client that offers [`TRANSPARENT_PROTOCOL`].
    pub async fn accept_transparent(&self, stream: BoxedRelayStream) -> io::Result<(BoxedRelayStream, MeshPeer)> {
        let generation = self.trust.borrow().generation();
        let acceptor = TlsAcceptor::from(self.transparent_server_config.clone());
        establish(acceptor.accept(stream), Usage::Client, generation).await
    }

    /// Completes the handshake with a transparent pod that has the `expected` identity.
    pub async fn connect_transparent(
        &self,
        stream: BoxedRelayStream,
        expected: ExpectedPeer,
    ) -> io::Result<(BoxedRelayStream, MeshPeer)> {
        let generation = self.trust.borrow().generation();
        let mut config = self.client_config(expected);
        config.alpn_protocols = vec![TRANSPARENT_PROTOCOL.to_vec()];

        let handshake = async {
            let stream = TlsConnector::from(Arc::new(config)).connect(placeholder_server_name(), stream).await?;

            // An application can present the pod's certificate itself, and would receive no authorization check.
            if stream.get_ref().1.alpn_protocol() != Some(TRANSPARENT_PROTOCOL) {
                return Err(io::Error::other("the server is not a transparent proxy: it did not select carrack/1"));
            }
            Ok(stream)
        };
        establish(handshake, Usage::Server, generation).await
    }

    fn client_config(&self, expected: ExpectedPeer) -> ClientConfig {
        let verifier = Arc::new(MeshVerifier { trust: self.trust.subscribe(), expected: Some(expected) });
        Arc::unwrap_or_clone(mutual_client(self.identity.clone(), verifier, &self.clock))
    }

    /// Creates a dialer that accepts only `expected`. The SNI selects a gateway's route, and is not verified.
    pub fn dialer(&self, expected: ExpectedPeer, sni: Option<SniName>) -> MeshDialer {
        let mut config = self.client_config(expected);
        config.alpn_protocols.clear();
        config.enable_sni = sni.is_some();

        let server_name = sni.map_or_else(placeholder_server_name, SniName::into_server_name);
        MeshDialer { config: Arc::new(config), server_name, trust: self.trust.subscribe() }
    }

    /// Waits until the peer of an open connection is no longer trusted, and returns the reason.
    pub async fn wait_until_distrusted(&self, peer: &MeshPeer) -> String {
        let mut changes = self.trust.subscribe();
        let mut verified_at = peer.generation();

        loop {
            if let Err(reason) = changes.borrow_and_update().verify_again(peer, &mut verified_at, self.clock.now()) {
                return reason.to_string();
            }

            // Cannot fail, because `self` holds the sender.
            let _ = changes.changed().await;
        }
    }
}

impl MeshDialer {
    /// Completes the handshake with a server. A server that fails verification does not receive the client's
    /// certificate.
    pub async fn connect(&self, stream: BoxedRelayStream) -> io::Result<(BoxedRelayStream, MeshPeer)> {
        let generation = self.trust.borrow().generation();
        let handshake = TlsConnector::from(self.config.clone()).connect(self.server_name.clone(), stream);
        establish(handshake, Usage::Server, generation).await.map_err(|error| self.explain_missing_route(error))
    }

    fn explain_missing_route(&self, error: io::Error) -> io::Error {
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
        if !matches!(cause, Some(rustls::Error::AlertReceived(AlertDescription::UnrecognisedName))) {
            return error;
        }

        io::Error::other(NoGatewayRoute(if self.config.enable_sni {
            format!("the gateway has no route for {} (unrecognized_name)", self.server_name.to_str())
        } else {
            "the gateway needs an SNI (unrecognized_name); write DATACENTER/ before its address".into()
        }))
    }
}
