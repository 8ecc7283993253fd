//! This server's TLS certificate and key. A renewed certificate is swapped in without restarting listeners or dialers.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use carrack_authority::{
    id::KeyId,
    key::Der,
    x509::{CertificateError, CertificateFacts, pem},
};
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    crypto::aws_lc_rs::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use crate::keys::server_keys::ServerCredential;

/// The certificate that this server presents on every port and as a client of other servers. Handshakes fail until the
/// first certificate is set.
#[derive(Debug, Default)]
pub struct ServerIdentity {
    shown: ArcSwapOption<ActiveCertificate>,
}

#[derive(Debug)]
struct ActiveCertificate {
    key: Arc<CertifiedKey>,
    facts: CertificateFacts,
}

/// An error from loading a TLS certificate and its key.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The chain is not valid PEM.
    #[error("the certificate chain cannot be read")]
    Pem(#[from] pem::PemError),
    /// The chain contains no certificates.
    #[error("the certificate chain is empty")]
    Empty,
    /// The leaf certificate cannot be parsed.
    #[error("the certificate cannot be read")]
    Certificate(#[from] CertificateError),
    /// The key does not match the certificate, or is unsupported.
    #[error("the key cannot be used with the certificate")]
    Key(#[source] rustls::Error),
}

impl ServerIdentity {
    /// Sets the certificate for all later handshakes.
    pub fn set_credential(&self, credential: &ServerCredential) -> Result<(), IdentityError> {
        let chain = pem::decode_certificates(&credential.chain_pem)?;
        let first = chain.first().ok_or(IdentityError::Empty)?;
        let facts = CertificateFacts::read(first.as_bytes())?;
        // Pass the key by reference, because rustls does not zeroize key bytes that it owns.
        let pkcs8 = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(credential.key.expose_pkcs8()));
        let signing = any_supported_type(&pkcs8).map_err(IdentityError::Key)?;
        let key = CertifiedKey::new(chain.iter().map(certificate).collect(), signing);
        key.keys_match().map_err(IdentityError::Key)?;
        self.shown.store(Some(Arc::new(ActiveCertificate { key: Arc::new(key), facts })));
        Ok(())
    }

    /// Returns the parsed certificate that is currently presented, which may differ from the one on disk.
    pub fn facts(&self) -> Option<CertificateFacts> {
        self.shown.load().as_ref().map(|shown| shown.facts.clone())
    }

    /// Returns the key ID of the issuing CA, taken from the second certificate in the chain.
    pub fn issuer(&self) -> Option<KeyId> {
        let key = self.key()?;
        CertificateFacts::read(key.cert.get(1)?.as_ref()).ok().map(|facts| facts.public_key.id)
    }

    fn key(&self) -> Option<Arc<CertifiedKey>> {
        self.shown.load().as_ref().map(|shown| shown.key.clone())
    }
}

impl ResolvesServerCert for ServerIdentity {
    fn resolve(&self, _client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.key()
    }
}

impl ResolvesClientCert for ServerIdentity {
    fn resolve(&self, _root_hint_subjects: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.key()
    }

    fn has_certs(&self) -> bool {
        self.shown.load().is_some()
    }
}

/// Converts a DER certificate to the rustls type.
pub(super) fn certificate(der: &Der) -> CertificateDer<'static> {
    CertificateDer::from(der.as_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use carrack_authority::key::KeyKind;

    use super::*;
    use crate::{
        keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
        tls::testing::{ServerCa, showing},
    };

    #[test]
    fn nothing_is_shown_before_the_first_certificate_and_a_bad_one_changes_nothing() {
        let identity = ServerIdentity::default();
        assert!(!identity.has_certs() && identity.facts().is_none());

        let ca = ServerCa::new(1, "dc1");
        identity.set_credential(&ca.server(1)).unwrap();
        let serial = identity.facts().unwrap().serial;
        let other_key = ServerCredential { key: AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap(), ..ca.server(1) };
        assert!(matches!(identity.set_credential(&other_key), Err(IdentityError::Key(_))));
        let empty = ServerCredential { chain_pem: String::new(), ..ca.server(1) };
        assert!(identity.set_credential(&empty).is_err());
        assert_eq!(identity.facts().unwrap().serial, serial);
    }

    #[test]
    fn what_is_shown_prints_no_key_bytes() {
        let credential = ServerCa::new(1, "dc1").server(1);
        let printed = format!("{:?} {credential:?}", showing(&credential));
        let secret = credential.key.expose_pkcs8();
        let numbers = format!("{:?}", &secret[40..56]);
        let digits: String = secret[40..56].iter().map(|byte| format!("{byte:02x}")).collect();
        assert!(!printed.contains(numbers.trim_matches(['[', ']'])) && !printed.contains(&digits));
    }
}
