//! The token with which this server's datacenter joins the primary.

use std::sync::Arc;

use carrack_base::keys::store::KeySlot;
use zeroize::Zeroizing;

use super::{ServerKeys, ServerKeysError};

/// A handle from [`ServerKeys::federation_token`].
#[derive(Clone)]
pub struct FederationTokenStore(pub(super) Arc<ServerKeys>);

impl FederationTokenStore {
    /// Stores the federation token with which this server's datacenter joins the primary. The token is kept on disk
    /// until it is used, so that it survives a crash.
    pub fn store_federation_token(&self, text: &str) -> Result<(), ServerKeysError> {
        Ok(self.0.store.write(KeySlot::FederationToken, text.as_bytes())?)
    }

    /// Returns the stored federation token, or `None` if there is no unused token.
    pub fn federation_token(&self) -> Result<Option<Zeroizing<String>>, ServerKeysError> {
        self.0.text(KeySlot::FederationToken)
    }

    /// Deletes the stored federation token. Idempotent.
    pub fn delete_federation_token(&self) -> Result<(), ServerKeysError> {
        Ok(self.0.store.delete(KeySlot::FederationToken)?)
    }
}
