//! Encrypts and decrypts the secrets of auth methods.

use std::sync::Arc;

use zeroize::Zeroizing;

use super::{ServerKeys, ServerKeysError};
use crate::sealed_text::SealedText;

/// A handle from [`ServerKeys::method_secrets`].
#[derive(Clone)]
pub struct MethodSecrets(pub(super) Arc<ServerKeys>);

impl MethodSecrets {
    /// Encrypts a secret to the given servers' age recipients.
    pub fn seal_text(&self, text: &str, recipients: Vec<String>) -> Result<SealedText, ServerKeysError> {
        SealedText::seal(&*self.0.sealer, text, recipients).map_err(ServerKeysError::Text)
    }

    /// Decrypts a secret that was sealed to this server.
    pub fn unseal_text(&self, sealed: &SealedText) -> Result<Zeroizing<String>, ServerKeysError> {
        let text = sealed.unseal(&*self.0.sealer, &self.0.sealing()?).map_err(ServerKeysError::Text)?;
        // The same identity decrypts the root keys, which this handle must not reveal. An operator's key is
        // sealed in the PEM form in which it was supplied.
        if text.contains("PRIVATE KEY-----") {
            return Err(ServerKeysError::PrivateKeyAsText);
        }
        Ok(text)
    }
}
