//! Encrypts the secrets of tokens, in a datacenter that stores them.

use std::sync::Arc;

use carrack_authority::{State, roots::root::SealedKey};
use carrack_base::keys::token_secrets::{TokenCipher, TokenCipherError};
use carrack_integrations::provider::BuiltinProvider;
use carrack_ports::{Entropy, error_chain::format_chain};

use crate::service::ServiceError;

/// Creates and unseals the data key of the token secrets.
#[derive(Clone)]
pub struct TokenSecretKeys(pub(super) Arc<BuiltinProvider>);

impl TokenSecretKeys {
    pub fn generate(&self, state: &State, entropy: &dyn Entropy) -> Result<SealedKey, ServiceError> {
        super::generate_data_key(&self.0, state, entropy).map_err(|error| ServiceError::Internal(format_chain(&error)))
    }

    /// Unseals the data key. Returns `None` if the datacenter stores only digests.
    pub fn cipher(&self, state: &State) -> Result<Option<TokenCipher>, ServiceError> {
        let Some(key) = state.access().acl().secret_key() else { return Ok(None) };
        let bytes = self.0.unseal_bytes(&key.sealed).map_err(|error| {
            let cause = format_chain(&error);
            ServiceError::Unavailable(format!(
                "cannot unseal the key for token secrets ({cause}); retry on another server"
            ))
        })?;
        Ok(Some(TokenCipher::new(key.id, &bytes)?))
    }
}

impl From<TokenCipherError> for ServiceError {
    fn from(error: TokenCipherError) -> Self {
        Self::Internal(error.to_string())
    }
}
