//! Performs an in-memory TLS 1.3 handshake between two workloads. Each side presents the chain that it was served, and
//! verifies its peer with its own trust bundle according to X509-SVID section 5. Using real TLS detects certificates
//! that no peer would accept.

use std::{fmt, sync::Arc};

use carrack_authority::{
    key::{Der, KeyKind, Signer},
    spiffe::{SpiffeId, TrustDomain},
    time::Timestamp,
    x509::chain::{ChainError, Usage, verify_chain},
};
use carrack_base::tls::clock::TlsClock;
use rustls::{
    ClientConfig, ClientConnection, Connection, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, ServerConnection, SignatureAlgorithm, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::verify_tls13_signature,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};

use crate::crypto::verifiers::provider;

/// The limit on flights in a handshake. TLS 1.3 needs three, and a `HelloRetryRequest` adds two.
const FLIGHTS_MAX: usize = 8;

/// The private key of a leaf certificate. Its `Debug` output contains no key material.
#[derive(Clone)]
pub(crate) struct LeafKey(pub(crate) Arc<dyn Signer>);

impl fmt::Debug for LeafKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeafKey({})", self.0.public_key().id)
    }
}

/// The key, certificate chain and trust bundle of one side of a handshake.
pub(crate) struct HandshakePeer<'a> {
    /// The private key of the leaf.
    pub(crate) key: &'a LeafKey,
    /// The leaf, followed by its intermediate certificates.
    pub(crate) chain: Vec<&'a Der>,
    /// The roots with which this side verifies its peer.
    pub(crate) bundle: Arc<[Der]>,
}

/// A handshake failure: which side aborted, and the reason.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeAbort {
    /// The client aborted the handshake.
    #[error("the client aborted the handshake: {0}")]
    Client(#[source] Error),
    /// The server aborted the handshake.
    #[error("the server aborted the handshake: {0}")]
    Server(#[source] Error),
    /// The handshake did not complete, and neither side reported an error.
    #[error("the handshake did not complete within {FLIGHTS_MAX} flights")]
    Stuck,
}

/// Performs an mTLS handshake from `client` to `server`, validating certificates at the time `now`.
pub(crate) fn perform_handshake(
    client: &HandshakePeer<'_>,
    server: &HandshakePeer<'_>,
    trust_domain: &TrustDomain,
    now: Timestamp,
) -> Result<(), HandshakeAbort> {
    let mut client_side = Connection::Client(open(client, trust_domain, now).map_err(HandshakeAbort::Client)?);
    let mut server_side = Connection::Server(accept(server, trust_domain, now).map_err(HandshakeAbort::Server)?);

    for _ in 0..FLIGHTS_MAX {
        deliver(&mut client_side, &mut server_side).map_err(HandshakeAbort::Server)?;
        deliver(&mut server_side, &mut client_side).map_err(HandshakeAbort::Client)?;
        if ![&client_side, &server_side].iter().any(|peer| peer.is_handshaking() || peer.wants_write()) {
            return Ok(());
        }
    }

    Err(HandshakeAbort::Stuck)
}

/// Delivers the pending TLS records of `from` to `to`. An error means that `to` rejected them.
fn deliver(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut records = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut records).expect("failed to write the TLS records to a buffer");
    }

    let mut unread = records.as_slice();
    while !unread.is_empty() {
        to.read_tls(&mut unread).expect("failed to read the TLS records from the buffer");
        to.process_new_packets()?;
    }
    Ok(())
}

fn open(peer: &HandshakePeer<'_>, trust_domain: &TrustDomain, now: Timestamp) -> Result<ClientConnection, Error> {
    let mut config = ClientConfig::builder_with_details(provider(), Arc::new(TlsClock::new(move || now)))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Verifier::new(peer, trust_domain))
        .with_client_cert_resolver(cert_resolver(peer));
    config.resumption = Resumption::disabled();
    config.enable_sni = false;

    let name = ServerName::try_from("workload.invalid").expect("the TLS server name is invalid");
    ClientConnection::new(Arc::new(config), name)
}

fn accept(peer: &HandshakePeer<'_>, trust_domain: &TrustDomain, now: Timestamp) -> Result<ServerConnection, Error> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(TlsClock::new(move || now)))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Verifier::new(peer, trust_domain))
        .with_cert_resolver(cert_resolver(peer));
    config.send_tls13_tickets = 0;
    ServerConnection::new(Arc::new(config))
}

fn cert_resolver(peer: &HandshakePeer<'_>) -> Arc<SingleCertAndKey> {
    Arc::new(certified_key(peer.chain.iter().copied(), peer.key))
}

/// Converts a chain and its key to a rustls certificate resolver.
pub(super) fn certified_key<'a>(chain: impl IntoIterator<Item = &'a Der>, key: &LeafKey) -> SingleCertAndKey {
    let chain = chain.into_iter().map(|der| CertificateDer::from(der.as_bytes().to_vec())).collect();
    SingleCertAndKey::from(CertifiedKey::new(chain, Arc::new(key.clone())))
}

impl rustls::sign::SigningKey for LeafKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn rustls::sign::Signer>> {
        // RSA keys of leaves sign with PKCS#1 v1.5, which TLS 1.3 does not allow in a handshake.
        let scheme = match self.0.public_key().kind {
            KeyKind::EcP256 => SignatureScheme::ECDSA_NISTP256_SHA256,
            KeyKind::EcP384 => SignatureScheme::ECDSA_NISTP384_SHA384,
            KeyKind::Ed25519 => SignatureScheme::ED25519,
            KeyKind::MlDsa44 => SignatureScheme::ML_DSA_44,
            KeyKind::MlDsa65 => SignatureScheme::ML_DSA_65,
            KeyKind::MlDsa87 => SignatureScheme::ML_DSA_87,
            KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => return None,
        };
        offered.contains(&scheme).then(|| Box::new(HandshakeSigner { key: self.clone(), scheme }) as Box<_>)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0.public_key().kind {
            KeyKind::EcP256 | KeyKind::EcP384 => SignatureAlgorithm::ECDSA,
            KeyKind::Ed25519 => SignatureAlgorithm::ED25519,
            KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => SignatureAlgorithm::RSA,
            // Only TLS 1.2 uses the signature algorithm, and TLS 1.2 does not support ML-DSA.
            KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => SignatureAlgorithm::Unknown(0),
        }
    }
}

#[derive(Debug)]
struct HandshakeSigner {
    key: LeafKey,
    scheme: SignatureScheme,
}

impl rustls::sign::Signer for HandshakeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.key.0.sign(message).map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

/// A certificate verifier that checks the peer as a workload would.
#[derive(Debug)]
struct Verifier {
    bundle: Arc<[Der]>,
    trust_domain: TrustDomain,
}

/// The reason why a peer's certificate was rejected.
#[derive(Debug, thiserror::Error)]
enum PeerCertificateError {
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error("{id} is not under the trust domain {trust_domain}")]
    OtherTrustDomain { id: SpiffeId, trust_domain: TrustDomain },
}

impl Verifier {
    fn new(peer: &HandshakePeer<'_>, trust_domain: &TrustDomain) -> Arc<Self> {
        Arc::new(Self { bundle: peer.bundle.clone(), trust_domain: trust_domain.clone() })
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        usage: Usage,
    ) -> Result<(), Error> {
        let others: Vec<&[u8]> = others.iter().map(|der| der.as_ref()).collect();
        let anchors: Vec<&[u8]> = self.bundle.iter().map(Der::as_bytes).collect();
        let now = Timestamp::from_seconds(now.as_secs());
        let id = verify_chain(leaf, &others, &anchors, now, usage).map_err(|error| certificate_error(error.into()))?;

        if id.trust_domain != self.trust_domain {
            let trust_domain = self.trust_domain.clone();
            return Err(certificate_error(PeerCertificateError::OtherTrustDomain { id, trust_domain }));
        }
        Ok(())
    }

    fn verify_signature(
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &provider().signature_verification_algorithms)
    }
}

fn certificate_error(refused: PeerCertificateError) -> Error {
    Error::InvalidCertificate(rustls::CertificateError::Other(OtherError(Arc::new(refused))))
}

fn no_tls12() -> Error {
    Error::General("TLS 1.2 is not negotiated".into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, now, Usage::Server).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now, Usage::Client).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Self::verify_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
