//! The keys of this server's issuers, which sign leaves and CRLs.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    id::KeyId,
    key::{KeyKind, Signer},
};
use carrack_base::keys::{
    secret::{KeyError, SecretKey},
    store::{KeySlot, KeyStoreError},
};

use super::{ServerKeys, ServerKeysError};

/// A handle from [`ServerKeys::issuer`].
#[derive(Clone)]
pub struct IssuerKeys(pub(super) Arc<ServerKeys>);

impl IssuerKeys {
    /// Generates a new pending issuer key, replacing any earlier one. The earlier key may already have had a
    /// certificate that expired without this server noticing, and an issuer key must never be certified twice.
    pub fn new_issuer_key(&self, kind: KeyKind) -> Result<SecretKey, ServerKeysError> {
        self.0.generate(KeySlot::IssuerPending, kind)
    }

    /// Activates the pending issuer key once the certificate for `id` is in the replicated state. Idempotent.
    pub fn activate_issuer(&self, id: KeyId) -> Result<SecretKey, ServerKeysError> {
        if let Some(key) = self.issuer(id)? {
            return Ok(key);
        }

        let pending = match self.0.key(KeySlot::IssuerPending)? {
            Some(key) => Some(self.0.public_key(KeySlot::IssuerPending, &key)?.id),
            None => None,
        };
        if pending != Some(id) {
            let pending = pending.map_or_else(|| "none".into(), |id| id.to_string());
            return Err(ServerKeysError::IssuerKeyMismatch { wanted: id, pending });
        }

        self.0.store.rename(KeySlot::IssuerPending, KeySlot::Issuer(id))?;
        self.issuer(id)?.ok_or_else(|| KeyStoreError::Missing { slot: KeySlot::Issuer(id) }.into())
    }

    /// Loads the active issuer key with this ID.
    pub fn issuer(&self, id: KeyId) -> Result<Option<SecretKey>, ServerKeysError> {
        self.0.key(KeySlot::Issuer(id))
    }

    /// Loads the issuer key with this ID, whether it is pending or active.
    pub fn held_issuer(&self, id: KeyId) -> Result<Option<SecretKey>, ServerKeysError> {
        // In this order, a concurrent activation cannot hide the key.
        match self.0.key(KeySlot::IssuerPending)? {
            Some(key) if self.0.public_key(KeySlot::IssuerPending, &key)?.id == id => Ok(Some(key)),
            _ => self.issuer(id),
        }
    }

    /// Returns the sorted IDs of the active issuer keys.
    pub fn issuers(&self) -> Result<Vec<KeyId>, ServerKeysError> {
        let slots = self.0.store.list()?;
        Ok(slots.into_iter().filter_map(|slot| if let KeySlot::Issuer(id) = slot { Some(id) } else { None }).collect())
    }

    /// Returns the IDs of all issuer keys on this server, both active and pending.
    pub fn held_issuers(&self) -> Result<BTreeSet<KeyId>, ServerKeysError> {
        let mut ids: BTreeSet<KeyId> = self.issuers()?.into_iter().collect();
        if let Some(key) = self.0.key(KeySlot::IssuerPending)? {
            ids.insert(self.0.public_key(KeySlot::IssuerPending, &key)?.id);
        }
        Ok(ids)
    }

    /// Deletes the key of a retired issuer. Idempotent.
    pub fn delete_issuer(&self, id: KeyId) -> Result<(), ServerKeysError> {
        Ok(self.0.store.delete(KeySlot::Issuer(id))?)
    }

    /// Creates a signer for one of this server's keys.
    pub fn signer(&self, key: &SecretKey) -> Result<Arc<dyn Signer>, KeyError> {
        self.0.factory.signer(key)
    }
}
