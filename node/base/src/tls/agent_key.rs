//! Authenticates agents by public key. The TLS handshake proves possession of the key, and the replicated state maps
//! the key to an agent. An agent that was offline until its certificate expired can therefore reconnect, and a removed
//! agent cannot, even with a valid certificate.

use std::{fmt, sync::Arc};

use carrack_authority::{id::Digest, x509::CertificateFacts};
use rustls::{
    CertificateError, CommonState, DistinguishedName, Error,
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use super::peer_policy::tls13_signatures_only;

/// A client certificate verifier that only requires proof of possession of the certificate's key. Clients without a
/// certificate are accepted too.
pub(super) struct AgentKeyVerifier(());

impl AgentKeyVerifier {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(()))
    }
}

impl fmt::Debug for AgentKeyVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AgentKeyVerifier")
    }
}

impl ClientCertVerifier for AgentKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // The certificate's contents are not trusted. Only its public key is used, to verify the handshake signature
        // and to look up the agent in the replicated state.
        let readable = CertificateFacts::read(end_entity).is_ok();
        readable.then(ClientCertVerified::assertion).ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
    }

    tls13_signatures_only!();
}

/// Returns the digest of the public key that the client authenticated with in a completed handshake.
pub(super) fn client_key_digest(connection: &CommonState) -> Option<Digest> {
    let certificate = connection.peer_certificates()?.first()?;
    let facts = CertificateFacts::read(certificate).ok()?;
    Some(facts.public_key.digest())
}
