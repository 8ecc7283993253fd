//! This server's TLS certificate and key. A renewed certificate is swapped in without restarting listeners or dialers.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwapOption;
use carrack_authority::{
    id::KeyId,
    key::Der,
    time::Timestamp,
    x509::{CertificateError, CertificateFacts, pem, validity::Validity},
};
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    crypto::aws_lc_rs::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use webpki::EndEntityCert;
use zeroize::Zeroizing;

use crate::{
    config::CertificateFiles, input_file::read_text, keys::secret::SecretKey, log, telemetry::expiry::validity,
};

/// Maximum size of an operator's certificate chain or key file.
const FILE_BYTES_MAX: usize = 256 << 10;

/// The certificate that this server presents on every port and as a client of other servers. Handshakes fail until the
/// first certificate is set.
#[derive(Debug, Default)]
pub struct ServerIdentity {
    active: ArcSwapOption<ActiveCertificate>,
}

#[derive(Debug)]
struct ActiveCertificate {
    key: Arc<CertifiedKey>,
    /// `None` for an operator's certificate, which need not follow carrack's profiles.
    facts: Option<CertificateFacts>,
    /// The validity of the certificate in an operator's chain that expires first.
    file_validity: Option<Validity>,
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

/// An error from loading an operator's certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateFileError {
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} must contain a PEM certificate, followed by any intermediate certificates", .0.display())]
    NoCertificate(PathBuf),
    #[error("{} must contain an unencrypted RSA, ECDSA or Ed25519 private key in PEM format", .0.display())]
    NoKey(PathBuf),
    #[error("the key in {} does not belong to the first certificate in {}", .0.key.display(), .0.chain.display())]
    Mismatch(CertificateFiles),
    #[error("the certificate in {} is valid only from {from} until {until}", path.display())]
    OutsideValidity { path: PathBuf, from: Timestamp, until: Timestamp },
}

impl ServerIdentity {
    /// Sets an operator's certificate for all later handshakes. After an error, the previous certificate stays in use.
    /// Returns whether the chain has changed.
    pub async fn load_files(&self, files: &CertificateFiles, now: Timestamp) -> Result<bool, CertificateFileError> {
        let chain_pem = read_file(&files.chain).await?;
        let key_pem = read_file(&files.key).await?;

        let no_certificate = || CertificateFileError::NoCertificate(files.chain.clone());
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or_else(no_certificate)?;

        let Validity { not_before: from, not_after: until } = validity(&chain[0]).ok_or_else(no_certificate)?;
        let file_validity = chain.iter().filter_map(|der| validity(der)).min_by_key(|period| period.not_after);
        if !(from..=until).contains(&now) {
            let error = CertificateFileError::OutsideValidity { path: files.chain.clone(), from, until };
            if self.active.load().is_some() {
                return Err(error);
            }
            // Raft and the agents do not use this certificate, so it must not prevent a restart.
            log::warn!(%error, "HTTPS clients will reject this server; replace the certificate");
        }

        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).ok().map(Zeroizing::new);
        let signing_key = key.and_then(|key| any_supported_type(&key).ok());
        let key = CertifiedKey::new(chain, signing_key.ok_or_else(|| CertificateFileError::NoKey(files.key.clone()))?);
        key.keys_match().map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => CertificateFileError::Mismatch(files.clone()),
            _ => no_certificate(),
        })?;

        let has_changed = self.key().is_none_or(|previous| previous.cert != key.cert);
        self.active.store(Some(Arc::new(ActiveCertificate { key: Arc::new(key), facts: None, file_validity })));
        Ok(has_changed)
    }

    /// Returns the validity of the certificate in an operator's chain that expires first.
    pub fn file_validity(&self) -> Option<Validity> {
        self.active.load().as_ref()?.file_validity
    }

    /// Sets the certificate for all later handshakes.
    pub fn set_credential(&self, credential: &ServerCredential) -> Result<(), IdentityError> {
        let chain = pem::decode_certificates(&credential.chain_pem)?;
        let first = chain.first().ok_or(IdentityError::Empty)?;
        let facts = CertificateFacts::read(first.as_bytes())?;

        // Pass the key by reference, because rustls does not zeroize key bytes that it owns.
        let pkcs8 = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(credential.key.expose_pkcs8()));
        let signing_key = any_supported_type(&pkcs8).map_err(IdentityError::Key)?;
        let key = CertifiedKey::new(chain.iter().map(certificate).collect(), signing_key);
        key.keys_match().map_err(IdentityError::Key)?;

        self.active.store(Some(Arc::new(ActiveCertificate {
            key: Arc::new(key),
            facts: Some(facts),
            file_validity: None,
        })));
        Ok(())
    }

    /// Returns the parsed certificate that is currently presented, which may differ from the one on disk.
    pub fn facts(&self) -> Option<CertificateFacts> {
        self.active.load().as_ref().and_then(|active| active.facts.clone())
    }

    /// Returns the key ID of the issuing CA, taken from the second certificate in the chain.
    pub fn issuer(&self) -> Option<KeyId> {
        let key = self.key()?;
        CertificateFacts::read(key.cert.get(1)?.as_ref()).ok().map(|facts| facts.public_key.id)
    }

    /// Returns whether the certificate is valid for a DNS name or an IP address, which may be in brackets.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let name = ServerName::try_from(host.trim_matches(['[', ']'])).ok();
        let verify = |leaf: &EndEntityCert<'_>| leaf.verify_is_valid_for_subject_name(&name?).ok();
        self.with_leaf(verify).is_some()
    }

    /// Returns the certificate's first DNS name that is not a wildcard.
    pub fn first_dns_name(&self) -> Option<String> {
        self.with_leaf(|leaf| leaf.valid_dns_names().find(|name| !name.starts_with('*')).map(str::to_owned))
    }

    fn with_leaf<T>(&self, read: impl FnOnce(&EndEntityCert<'_>) -> Option<T>) -> Option<T> {
        read(&EndEntityCert::try_from(self.key()?.cert.first()?).ok()?)
    }

    fn key(&self) -> Option<Arc<CertifiedKey>> {
        self.active.load().as_ref().map(|active| active.key.clone())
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
        self.active.load().is_some()
    }
}

async fn read_file(path: &Path) -> Result<Zeroizing<String>, CertificateFileError> {
    let text = read_text(path, FILE_BYTES_MAX).await;
    text.map_err(|source| CertificateFileError::Unreadable { path: path.into(), source })
}

/// Converts a DER certificate to the rustls type.
pub fn certificate(der: &Der) -> CertificateDer<'static> {
    CertificateDer::from(der.as_bytes().to_vec())
}

/// The TLS certificate and private key with which this server authenticates to its peers.
#[derive(Debug)]
pub struct ServerCredential {
    pub key: SecretKey,
    /// The server's certificate and the server CA's certificates as PEM, in the order in which they are presented.
    pub chain_pem: String,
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
    fn identity_starts_empty_and_ignores_invalid_credentials() {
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
    fn debug_output_contains_no_key_bytes() {
        let credential = ServerCa::new(1, "dc1").server(1);
        let printed = format!("{:?} {credential:?}", showing(&credential));

        let secret = credential.key.expose_pkcs8();
        let numbers = format!("{:?}", &secret[40..56]);
        let digits = hex::encode(&secret[40..56]);
        assert!(!printed.contains(numbers.trim_matches(['[', ']'])) && !printed.contains(&digits));
    }
}
