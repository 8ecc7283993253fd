//! Encrypts the secrets of tokens, in a datacenter that stores them.

use carrack_authority::{
    State,
    access::acl::{AccessorId, secrets::EncryptedSecret},
};
use carrack_base::keys::token_secrets::{TokenCipher, TokenCipherError};
use carrack_ports::error_chain::format_chain;
use uuid::Uuid;

use crate::{context::ServerContext, service::ServiceError};

/// Unseals the data key. Returns `None` if the datacenter stores only digests.
pub fn cipher(context: &ServerContext, state: &State) -> Result<Option<TokenCipher>, ServiceError> {
    let Some(key) = state.access().acl().secret_key() else { return Ok(None) };
    let bytes = context.builtin_provider.unseal_bytes(&key.sealed).map_err(|error| {
        let cause = format_chain(&error);
        ServiceError::Unavailable(format!("cannot unseal the key for token secrets ({cause}); retry on another server"))
    })?;
    Ok(Some(TokenCipher::new(key.id, &bytes)?))
}

pub fn encrypt(
    context: &ServerContext,
    cipher: Option<&TokenCipher>,
    accessor: AccessorId,
    secret: &Uuid,
) -> Result<Option<EncryptedSecret>, ServiceError> {
    let Some(cipher) = cipher else { return Ok(None) };
    let mut nonce = [0; 12];
    context.entropy.fill(&mut nonce);
    Ok(Some(cipher.encrypt(accessor, secret, nonce)?))
}

impl From<TokenCipherError> for ServiceError {
    fn from(error: TokenCipherError) -> Self {
        Self::Internal(error.to_string())
    }
}
