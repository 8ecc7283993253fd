//! Runs an in-memory mTLS handshake between two mesh workloads, as their proxies would. It uses TLS 1.3, both sides
//! present a leaf with its chain, and each verifies the other against its own trust bundle.

use std::sync::Arc;

use carrack_authority::{
    id::KeyId,
    key::Der,
    spiffe::{SpiffeId, TrustDomain},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{ChainError, Usage, verify_chain},
        pem,
    },
};
use futures::TryFutureExt;
use rustls::pki_types::CertificateDer;
use tokio::io::duplex;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    client::placeholder_server_name,
    clock::TlsClock,
    config::{mutual_client, mutual_server},
    identity::{IdentityError, ServerIdentity},
    peer::PeerRefusal,
    peer_policy::{AdmissionRule, PeerSide},
};
use crate::tls::identity::ServerCredential;

/// Size of the in-memory pipe between the two sides. It holds a handshake flight with two certificate chains.
const BUFFER_BYTES: usize = 64 * 1024;

/// A workload's credentials and trust configuration for a test handshake.
#[derive(Debug)]
pub struct Workload {
    /// The workload's private key and certificate chain, leaf first.
    pub credential: ServerCredential,
    /// The roots that the workload trusts.
    pub roots: Vec<Der>,
    /// The trust domain that the workload's peers must belong to.
    pub trust_domain: TrustDomain,
}

/// The peer that one side of a handshake has verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedWorkload {
    pub id: SpiffeId,
    /// The certificate chain that the peer presented, leaf first.
    pub presented: Vec<CertificateFacts>,
}

/// A handshake between workloads failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// A leaf certificate or its key cannot be loaded.
    #[error("cannot load a workload's certificate and key for the handshake")]
    Identity(#[from] IdentityError),
    /// A presented chain failed verification.
    #[error("a presented certificate chain failed verification")]
    Chain(#[from] ChainError),
    /// The handshake failed on the server side.
    #[error("the TLS handshake failed on the server side")]
    ServerSide(#[source] std::io::Error),
    /// The handshake failed on the client side.
    #[error("the TLS handshake failed on the client side")]
    ClientSide(#[source] std::io::Error),
}

/// Runs an mTLS handshake between two workloads. Returns the peer that the server verified, then the peer that the
/// client verified.
pub async fn run_mtls_handshake(
    server: &Workload,
    client: &Workload,
    now: Timestamp,
) -> Result<(VerifiedWorkload, VerifiedWorkload), HandshakeError> {
    let clock = TlsClock::new(move || now);
    let acceptor = TlsAcceptor::from(mutual_server(server.identity()?, server.rule(), &clock));
    let connector = TlsConnector::from(mutual_client(client.identity()?, client.rule(), &clock));

    let (server_stream, client_stream) = duplex(BUFFER_BYTES);
    let (accepted, connected) = tokio::try_join!(
        acceptor.accept(server_stream).map_err(HandshakeError::ServerSide),
        connector.connect(placeholder_server_name(), client_stream).map_err(HandshakeError::ClientSide),
    )?;

    let client_chain = accepted.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let server_chain = connected.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    Ok((
        server.rule().verified(&client_chain, now, Usage::Client)?,
        client.rule().verified(&server_chain, now, Usage::Server)?,
    ))
}

impl Workload {
    /// Creates a workload from its credential and its trusted roots in PEM.
    pub fn new(
        credential: ServerCredential,
        roots_pem: &str,
        trust_domain: TrustDomain,
    ) -> Result<Self, pem::PemError> {
        Ok(Self { credential, roots: pem::decode_certificates(roots_pem)?, trust_domain })
    }

    fn identity(&self) -> Result<Arc<ServerIdentity>, IdentityError> {
        let identity = ServerIdentity::default();
        identity.set_credential(&self.credential)?;
        Ok(Arc::new(identity))
    }

    fn rule(&self) -> Arc<WorkloadPeerRule> {
        Arc::new(WorkloadPeerRule { roots: self.roots.clone(), trust_domain: self.trust_domain.clone() })
    }
}

/// The certificate verifier for workloads. It requires a leaf in the trust domain that chains to a root in the bundle.
#[derive(Debug)]
struct WorkloadPeerRule {
    roots: Vec<Der>,
    trust_domain: TrustDomain,
}

impl WorkloadPeerRule {
    fn verified(
        &self,
        presented: &[CertificateDer<'_>],
        now: Timestamp,
        usage: Usage,
    ) -> Result<VerifiedWorkload, ChainError> {
        let chain: Vec<&[u8]> = presented.iter().map(|certificate| &**certificate).collect();
        let roots: Vec<&[u8]> = self.roots.iter().map(Der::as_bytes).collect();
        let (leaf, intermediates) = chain.split_first().ok_or(ChainError::UriCount { count: 0 })?;

        let id = verify_chain(leaf, intermediates, &roots, now, usage)?;
        if id.trust_domain != self.trust_domain {
            return Err(ChainError::Unsuitable {
                key: leaf_key_id(leaf)?,
                reason: "the certificate belongs to another trust domain",
            });
        }

        let presented = chain.iter().map(|der| CertificateFacts::read(der)).collect::<Result<_, _>>()?;
        Ok(VerifiedWorkload { id, presented })
    }
}

fn leaf_key_id(leaf: &[u8]) -> Result<KeyId, ChainError> {
    Ok(CertificateFacts::read(leaf)?.public_key.id)
}

impl AdmissionRule for WorkloadPeerRule {
    fn admit(&self, presented: &[CertificateDer<'_>], now: Timestamp, side: PeerSide) -> Result<(), PeerRefusal> {
        let usage = match side {
            PeerSide::Server => Usage::Server,
            PeerSide::Client => Usage::Client,
        };

        let verified = self.verified(presented, now, usage);
        verified.map(drop).map_err(|error| PeerRefusal::Leaf { reason: error.to_string() })
    }
}
