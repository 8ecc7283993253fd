//! Manages the lifecycle of a server's private keys. A key is pending while its certificate is being requested, active
//! once the certificate is issued, and deleted when it is retired. Each step is safe to repeat after a crash.

mod federation_token;
mod issuer;
mod jwt;
mod method_secrets;
mod tls;

use std::sync::Arc;

use carrack_authority::{
    id::KeyId,
    key::{KeyKind, PublicKey},
};
use carrack_base::keys::{
    secret::{KeyError, KeyFactory, SecretKey},
    store::{KeySlot, KeyStore, KeyStoreError},
};
use zeroize::Zeroizing;

pub use self::{
    federation_token::FederationTokenStore, issuer::IssuerKeys, jwt::JwtSigningKeys, method_secrets::MethodSecrets,
    tls::TlsKey,
};
use super::sealing::{SealError, Sealer, SealingIdentity};

/// This server's private keys, backed by its key store. Only the keyring and the built-in CA provider hold this. Other
/// code receives a handle for one purpose.
pub struct ServerKeys {
    store: Arc<dyn KeyStore>,
    factory: Arc<dyn KeyFactory>,
    sealer: Arc<dyn Sealer>,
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
    /// The ciphertext of a CA key was presented as the secret of an auth method.
    #[error("the secret is a private key, which no auth method has")]
    PrivateKeyAsText,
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

    pub fn tls(self: &Arc<Self>) -> TlsKey {
        TlsKey(self.clone())
    }

    pub fn issuer(self: &Arc<Self>) -> IssuerKeys {
        IssuerKeys(self.clone())
    }

    pub fn jwt(self: &Arc<Self>) -> JwtSigningKeys {
        JwtSigningKeys(self.clone())
    }

    pub fn federation_token(self: &Arc<Self>) -> FederationTokenStore {
        FederationTokenStore(self.clone())
    }

    pub fn method_secrets(self: &Arc<Self>) -> MethodSecrets {
        MethodSecrets(self.clone())
    }

    /// Returns this server's sealing identity, generating it on first use. It decrypts every secret of the datacenter.
    pub fn sealing(&self) -> Result<SealingIdentity, ServerKeysError> {
        if let Some(text) = self.text(KeySlot::Sealing)? {
            return self.sealer.read_identity(text.trim()).map_err(ServerKeysError::Sealing);
        }

        let identity = self.sealer.generate().map_err(ServerKeysError::Sealing)?;
        let line = Zeroizing::new(format!("{}\n", identity.expose_text()));
        self.store.write(KeySlot::Sealing, line.as_bytes())?;
        Ok(identity)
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

#[cfg(test)]
mod tests;
