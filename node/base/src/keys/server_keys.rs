//! Manages the lifecycle of a server's private keys. A key is pending while its certificate is being requested, active
//! once the certificate is issued, and deleted when it is retired. Each step is safe to repeat after a crash.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    id::KeyId,
    key::{KeyKind, PublicKey, Signer},
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use webpki::EndEntityCert;
use zeroize::Zeroizing;

use super::{
    sealed_text::SealedText,
    sealing::{SealError, Sealer, SealingIdentity},
    secret::{KeyError, KeyFactory, SecretKey},
    store::{KeySlot, KeyStore, KeyStoreError},
};

/// This server's private keys, backed by its key store.
pub struct ServerKeys {
    store: Arc<dyn KeyStore>,
    factory: Arc<dyn KeyFactory>,
    sealer: Arc<dyn Sealer>,
}

/// The TLS certificate and private key with which this server authenticates to its peers.
#[derive(Debug)]
pub struct ServerCredential {
    pub key: SecretKey,
    /// The server's certificate and the server CA's certificates as PEM, in the order in which they are presented.
    pub chain_pem: String,
}

/// An error from loading, storing or using this server's keys.
#[derive(Debug, thiserror::Error)]
pub enum ServerKeysError {
    #[error("a key store operation failed")]
    Store(#[from] KeyStoreError),
    /// A key could not be generated or parsed.
    #[error("the key in {slot} cannot be used")]
    Key { slot: KeySlot, source: KeyError },
    /// The sealing key could not be generated or parsed.
    #[error("the key in {} cannot be used", KeySlot::Sealing)]
    Sealing(#[source] SealError),
    /// A secret could not be sealed, or is not sealed to this server.
    #[error("cannot encrypt or decrypt a secret")]
    Text(#[source] SealError),
    /// A key file is not valid UTF-8.
    #[error("{slot} is damaged: it is not valid UTF-8")]
    NotText { slot: KeySlot },
    /// The server certificate cannot be parsed.
    #[error("{} is damaged: it does not begin with a certificate in PEM format", KeySlot::ServerCertificate)]
    BadCertificate,
    /// Neither the active nor the pending server key matches the server certificate.
    #[error(
        "neither server.key nor server.pending.key matches the certificate in server.pem; restore the missing key. \
         If the key is lost and `carrack status` on another server shows a leader, run `carrack members remove` \
         there to remove this server, wait until the command confirms the removal, and then rejoin with an empty \
         data directory"
    )]
    NoKeyForCertificate,
    /// An issuer certificate was issued for a key that this server does not have.
    #[error("the issuer certificate is for key {wanted}, but this server's pending issuer key is {pending}")]
    IssuerKeyMismatch {
        /// The ID of the key in the certificate.
        wanted: KeyId,
        /// The ID of the pending issuer key, or `none` if there is no pending key.
        pending: String,
    },
}

impl ServerKeys {
    /// Creates a manager for the server's keys in `store`. `factory` generates and parses the private keys, and
    /// `sealer` the age identity.
    pub fn new(store: Arc<dyn KeyStore>, factory: Arc<dyn KeyFactory>, sealer: Arc<dyn Sealer>) -> Self {
        Self { store, factory, sealer }
    }

    /// Returns the pending key for a server certificate request. Reuses the existing pending key if it has this type,
    /// and otherwise generates a new one.
    pub fn pending_server_key(&self, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        self.pending(KeySlot::ServerPending, kind)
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
        self.store.write(KeySlot::ServerCertificate, chain_pem.as_bytes())?;
        self.server()?.ok_or(ServerKeysError::NoKeyForCertificate)
    }

    /// Returns the active server certificate and key, or `None` if no certificate has been issued yet.
    pub fn server(&self) -> Result<Option<ServerCredential>, ServerKeysError> {
        let Some(chain_pem) = self.text(KeySlot::ServerCertificate)? else { return Ok(None) };
        let chain_pem = chain_pem.to_string();

        let spki = first_public_key(&chain_pem)?;
        if !self.has_matching_key(KeySlot::Server, &spki)? {
            if !self.has_matching_key(KeySlot::ServerPending, &spki)? {
                return Err(ServerKeysError::NoKeyForCertificate);
            }
            self.store.rename(KeySlot::ServerPending, KeySlot::Server)?;
        }

        let key = self.key(KeySlot::Server)?.ok_or(ServerKeysError::NoKeyForCertificate)?;
        Ok(Some(ServerCredential { key, chain_pem }))
    }

    /// Generates a new pending issuer key, replacing any earlier one. The earlier key may already have had a
    /// certificate that expired without this server noticing, and an issuer key must never be certified twice.
    pub fn new_issuer_key(&self, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        self.generate(KeySlot::IssuerPending, kind)
    }

    /// Activates the pending issuer key once the certificate for `id` is in the replicated state. Idempotent.
    pub fn activate_issuer(&self, id: KeyId) -> Result<SecretKey, ServerKeysError> {
        if let Some(key) = self.issuer(id)? {
            return Ok(key);
        }

        let pending = match self.key(KeySlot::IssuerPending)? {
            Some(key) => Some(self.public_key(KeySlot::IssuerPending, &key)?.id),
            None => None,
        };
        if pending != Some(id) {
            let pending = pending.map_or_else(|| "none".into(), |id| id.to_string());
            return Err(ServerKeysError::IssuerKeyMismatch { wanted: id, pending });
        }

        self.store.rename(KeySlot::IssuerPending, KeySlot::Issuer(id))?;
        self.issuer(id)?.ok_or_else(|| KeyStoreError::Missing { slot: KeySlot::Issuer(id) }.into())
    }

    /// Loads the active issuer key with this ID.
    pub fn issuer(&self, id: KeyId) -> Result<Option<SecretKey>, ServerKeysError> {
        self.key(KeySlot::Issuer(id))
    }

    /// Loads the issuer key with this ID, whether it is pending or active.
    pub fn held_issuer(&self, id: KeyId) -> Result<Option<SecretKey>, ServerKeysError> {
        // In this order, a concurrent activation cannot hide the key.
        match self.key(KeySlot::IssuerPending)? {
            Some(key) if self.public_key(KeySlot::IssuerPending, &key)?.id == id => Ok(Some(key)),
            _ => self.issuer(id),
        }
    }

    /// Returns the sorted IDs of the active issuer keys.
    pub fn issuers(&self) -> Result<Vec<KeyId>, ServerKeysError> {
        let slots = self.store.list()?;
        Ok(slots.into_iter().filter_map(|slot| if let KeySlot::Issuer(id) = slot { Some(id) } else { None }).collect())
    }

    /// Returns the IDs of all issuer keys on this server, both active and pending.
    pub fn held_issuers(&self) -> Result<BTreeSet<KeyId>, ServerKeysError> {
        let mut ids: BTreeSet<KeyId> = self.issuers()?.into_iter().collect();
        if let Some(key) = self.key(KeySlot::IssuerPending)? {
            ids.insert(self.public_key(KeySlot::IssuerPending, &key)?.id);
        }
        Ok(ids)
    }

    /// Deletes the key of a retired issuer. Idempotent.
    pub fn delete_issuer(&self, id: KeyId) -> Result<(), ServerKeysError> {
        Ok(self.store.delete(KeySlot::Issuer(id))?)
    }

    /// Returns the pending JWT-SVID signing key, which is waiting to be published. Reuses the existing pending key if
    /// it has this type, and otherwise generates a new one.
    pub fn pending_jwt_key(&self, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        self.pending(KeySlot::JwtPending, kind)
    }

    pub fn discard_pending_jwt_key(&self) -> Result<(), ServerKeysError> {
        Ok(self.store.delete(KeySlot::JwtPending)?)
    }

    /// Activates the pending JWT-SVID signing key once it has been published. Idempotent.
    pub fn activate_jwt_key(&self, id: KeyId) -> Result<(), ServerKeysError> {
        match self.jwt_key(id)? {
            Some(_) => Ok(()),
            None => Ok(self.store.rename(KeySlot::JwtPending, KeySlot::Jwt(id))?),
        }
    }

    /// Loads the published JWT-SVID signing key with this ID.
    pub fn jwt_key(&self, id: KeyId) -> Result<Option<SecretKey>, ServerKeysError> {
        self.key(KeySlot::Jwt(id))
    }

    /// Returns the IDs of the published JWT-SVID signing keys on this server.
    pub fn jwt_keys(&self) -> Result<Vec<KeyId>, ServerKeysError> {
        let slots = self.store.list()?;
        Ok(slots.into_iter().filter_map(|slot| if let KeySlot::Jwt(id) = slot { Some(id) } else { None }).collect())
    }

    /// Deletes a published JWT-SVID signing key. Idempotent.
    pub fn delete_jwt_key(&self, id: KeyId) -> Result<(), ServerKeysError> {
        Ok(self.store.delete(KeySlot::Jwt(id))?)
    }

    /// Returns this server's sealing identity, generating it on first use.
    pub fn sealing(&self) -> Result<SealingIdentity, ServerKeysError> {
        if let Some(text) = self.text(KeySlot::Sealing)? {
            return self.sealer.read_identity(text.trim()).map_err(ServerKeysError::Sealing);
        }

        let identity = self.sealer.generate().map_err(ServerKeysError::Sealing)?;
        let line = Zeroizing::new(format!("{}\n", identity.expose_text()));
        self.store.write(KeySlot::Sealing, line.as_bytes())?;
        Ok(identity)
    }

    /// Encrypts a secret to the given servers' age recipients.
    pub fn seal_text(&self, text: &str, recipients: Vec<String>) -> Result<SealedText, ServerKeysError> {
        SealedText::seal(&*self.sealer, text, recipients).map_err(ServerKeysError::Text)
    }

    /// Decrypts a secret that was sealed to this server.
    pub fn unseal_text(&self, sealed: &SealedText) -> Result<Zeroizing<String>, ServerKeysError> {
        sealed.unseal(&*self.sealer, &self.sealing()?).map_err(ServerKeysError::Text)
    }

    /// Stores the federation token with which this server's datacenter joins the primary. The token is kept on disk
    /// until it is used, so that it survives a crash.
    pub fn store_federation_token(&self, text: &str) -> Result<(), ServerKeysError> {
        Ok(self.store.write(KeySlot::FederationToken, text.as_bytes())?)
    }

    /// Returns the stored federation token, or `None` if there is no unused token.
    pub fn federation_token(&self) -> Result<Option<Zeroizing<String>>, ServerKeysError> {
        self.text(KeySlot::FederationToken)
    }

    /// Deletes the stored federation token. Idempotent.
    pub fn delete_federation_token(&self) -> Result<(), ServerKeysError> {
        Ok(self.store.delete(KeySlot::FederationToken)?)
    }

    /// Creates a signer for one of this server's keys.
    pub fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
        self.factory.signer(key)
    }

    fn pending(&self, slot: KeySlot, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        let Some(key) = self.key(slot)?.filter(|key| key.kind() == kind) else { return self.generate(slot, kind) };

        // An earlier write may have failed at its final fsync and left the key only in the page cache. Write the key
        // again, because the caller relies on it being durable.
        self.store.write(slot, key.to_pem().as_bytes())?;
        Ok(key)
    }

    fn generate(&self, slot: KeySlot, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        let key = self.factory.generate(kind).map_err(|source| ServerKeysError::Key { slot, source })?;
        self.store.write(slot, key.to_pem().as_bytes())?;
        Ok(key)
    }

    fn has_matching_key(&self, slot: KeySlot, spki: &[u8]) -> Result<bool, ServerKeysError> {
        let Some(key) = self.key(slot)? else { return Ok(false) };
        Ok(self.public_key(slot, &key)?.spki.as_bytes() == spki)
    }

    fn public_key(&self, slot: KeySlot, key: &SecretKey) -> Result<PublicKey, ServerKeysError> {
        let signer = self.factory.signer(key).map_err(|source| ServerKeysError::Key { slot, source })?;
        Ok(signer.public_key().clone())
    }

    fn key(&self, slot: KeySlot) -> Result<Option<SecretKey>, ServerKeysError> {
        let Some(pem) = self.text(slot)? else { return Ok(None) };
        self.factory.import(&pem).map(Some).map_err(|source| ServerKeysError::Key { slot, source })
    }

    fn text(&self, slot: KeySlot) -> Result<Option<Zeroizing<String>>, ServerKeysError> {
        let Some(bytes) = self.store.read(slot)? else { return Ok(None) };
        let text = std::str::from_utf8(&bytes).map_err(|_| ServerKeysError::NotText { slot })?;
        Ok(Some(Zeroizing::new(text.to_owned())))
    }
}

fn first_public_key(chain_pem: &str) -> Result<Vec<u8>, ServerKeysError> {
    let first = CertificateDer::from_pem_slice(chain_pem.as_bytes()).map_err(|_| ServerKeysError::BadCertificate)?;
    let certificate = EndEntityCert::try_from(&first).map_err(|_| ServerKeysError::BadCertificate)?;
    Ok(certificate.subject_public_key_info().to_vec())
}

#[cfg(test)]
mod tests;
