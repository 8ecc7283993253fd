//! The key with which this server authenticates to its peers and clients.

use std::sync::Arc;

use carrack_authority::key::{KeyKind, Signer};
use carrack_base::{
    keys::{
        recipient::Recipient,
        secret::{KeyError, SecretKey},
        store::KeySlot,
    },
    tls::identity::ServerCredential,
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use webpki::EndEntityCert;

use super::{ServerKeys, ServerKeysError};

/// A handle from [`ServerKeys::tls`].
#[derive(Clone)]
pub struct TlsKey(pub(super) Arc<ServerKeys>);

impl TlsKey {
    /// Returns the pending key for a server certificate request. Reuses the existing pending key if it has this type,
    /// and otherwise generates a new one.
    pub fn pending_server_key(&self, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        self.0.pending(KeySlot::ServerPending, kind)
    }

    /// Promotes the pending server key to the active key, and stores the certificate chain that was issued for it.
    /// Idempotent.
    pub fn activate_server(&self, chain_pem: &str) -> Result<ServerCredential, ServerKeysError> {
        let spki = first_public_key(chain_pem)?;
        if !self.has_matching_key(KeySlot::ServerPending, &spki)? && !self.has_matching_key(KeySlot::Server, &spki)? {
            return Err(ServerKeysError::NoKeyForCertificate);
        }

        // Write the certificate before renaming the key. After a crash between the two steps, `server` completes the
        // rename.
        self.0.store.write(KeySlot::ServerCertificate, chain_pem.as_bytes())?;
        self.server()?.ok_or(ServerKeysError::NoKeyForCertificate)
    }

    /// Returns the active server certificate and key, or `None` if no certificate has been issued yet.
    pub fn server(&self) -> Result<Option<ServerCredential>, ServerKeysError> {
        let Some(chain_pem) = self.0.text(KeySlot::ServerCertificate)? else { return Ok(None) };
        let chain_pem = chain_pem.to_string();

        let spki = first_public_key(&chain_pem)?;
        if !self.has_matching_key(KeySlot::Server, &spki)? {
            if !self.has_matching_key(KeySlot::ServerPending, &spki)? {
                return Err(ServerKeysError::NoKeyForCertificate);
            }
            self.0.store.rename(KeySlot::ServerPending, KeySlot::Server)?;
        }

        let key = self.0.key(KeySlot::Server)?.ok_or(ServerKeysError::NoKeyForCertificate)?;
        Ok(Some(ServerCredential { key, chain_pem }))
    }

    fn has_matching_key(&self, slot: KeySlot, spki: &[u8]) -> Result<bool, ServerKeysError> {
        let Some(key) = self.0.key(slot)? else { return Ok(false) };
        Ok(self.0.public_key(slot, &key)?.spki.as_bytes() == spki)
    }

    /// Creates a signer for one of this server's keys.
    pub fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
        self.0.factory.signer(key)
    }

    /// Returns the recipient to which the other servers seal this server's secrets.
    pub fn sealing_recipient(&self) -> Result<Recipient, ServerKeysError> {
        Ok(self.0.sealing()?.recipient().clone())
    }
}

fn first_public_key(chain_pem: &str) -> Result<Vec<u8>, ServerKeysError> {
    let first = CertificateDer::from_pem_slice(chain_pem.as_bytes()).map_err(|_| ServerKeysError::BadCertificate)?;
    let certificate = EndEntityCert::try_from(&first).map_err(|_| ServerKeysError::BadCertificate)?;
    Ok(certificate.subject_public_key_info().to_vec())
}
