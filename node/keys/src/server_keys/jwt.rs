//! The keys with which this server signs JWT-SVIDs.

use std::sync::Arc;

use carrack_authority::{
    id::KeyId,
    key::{KeyKind, Signer},
};
use carrack_base::keys::{
    secret::{KeyError, SecretKey},
    store::KeySlot,
};

use super::{ServerKeys, ServerKeysError};

/// A handle from [`ServerKeys::jwt`].
#[derive(Clone)]
pub struct JwtSigningKeys(pub(super) Arc<ServerKeys>);

impl JwtSigningKeys {
    /// Returns the pending JWT-SVID signing key, which is waiting to be published. Reuses the existing pending key if
    /// it has this type, and otherwise generates a new one.
    pub fn pending_jwt_key(&self, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        self.0.pending(KeySlot::JwtPending, kind)
    }

    pub fn discard_pending_jwt_key(&self) -> Result<(), ServerKeysError> {
        Ok(self.0.store.delete(KeySlot::JwtPending)?)
    }

    /// Activates the pending JWT-SVID signing key once it has been published. Idempotent.
    pub fn activate_jwt_key(&self, id: KeyId) -> Result<(), ServerKeysError> {
        match self.jwt_key(id)? {
            Some(_) => Ok(()),
            None => Ok(self.0.store.rename(KeySlot::JwtPending, KeySlot::Jwt(id))?),
        }
    }

    /// Loads the published JWT-SVID signing key with this ID.
    pub fn jwt_key(&self, id: KeyId) -> Result<Option<SecretKey>, ServerKeysError> {
        self.0.key(KeySlot::Jwt(id))
    }

    /// Returns the IDs of the published JWT-SVID signing keys on this server.
    pub fn jwt_keys(&self) -> Result<Vec<KeyId>, ServerKeysError> {
        let slots = self.0.store.list()?;
        Ok(slots.into_iter().filter_map(|slot| if let KeySlot::Jwt(id) = slot { Some(id) } else { None }).collect())
    }

    /// Deletes a published JWT-SVID signing key. Idempotent.
    pub fn delete_jwt_key(&self, id: KeyId) -> Result<(), ServerKeysError> {
        Ok(self.0.store.delete(KeySlot::Jwt(id))?)
    }

    /// Creates a signer for one of this server's keys.
    pub fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
        self.0.factory.signer(key)
    }
}
