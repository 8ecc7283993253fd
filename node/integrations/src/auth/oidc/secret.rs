//! Seals the client secret to the datacenter's servers, in the same format as a Kubernetes reviewer token.

use carrack_keys::{sealed_text::SealedText, server_keys::ServerKeysError};
use carrack_ports::error_chain::format_chain;
use zeroize::Zeroizing;

use super::{CLIENT_SECRET, Oidc, Settings, SettingsDraft, settings::HIDDEN};

/// The client secret cannot be stored or used.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("the value {HIDDEN} keeps the stored {CLIENT_SECRET}, but none is stored; supply the actual secret")]
    NotStored,
    #[error(
        "the stored {CLIENT_SECRET} is not kept when OIDCDiscoveryURL, OIDCDiscoveryCACert or OIDCClientID changes, \
         because another party could receive it; supply the secret again"
    )]
    ClientChanged,
    #[error("cannot encrypt {CLIENT_SECRET}: {}", format_chain(.0))]
    Seal(ServerKeysError),
    /// The message omits the cause, which may contain a path, because unauthenticated clients see it.
    #[error(
        "this server cannot decrypt {CLIENT_SECRET}; the leader re-encrypts it within seconds after a server joins; \
         if this persists, update the auth method with its {CLIENT_SECRET} again"
    )]
    Unseal(#[source] ServerKeysError),
}

impl Oidc {
    /// Encrypts the draft's secret to `recipients`. `former` is the stored version of the same auth method.
    pub fn seal(
        &self,
        draft: SettingsDraft,
        former: Option<&Settings>,
        recipients: Vec<String>,
    ) -> Result<Settings, SecretError> {
        let SettingsDraft { mut settings, secret } = draft;
        let Some(secret) = secret else { return Ok(settings) };
        let stored = former.and_then(|former| former.secret.as_ref());

        let sealed = if *secret == HIDDEN {
            let stored = stored.ok_or(SecretError::NotStored)?;
            if !former.is_some_and(|former| former.has_same_client(&settings)) {
                return Err(SecretError::ClientChanged);
            }
            stored.clone()
        } else {
            self.seal_if_changed(&secret, stored, recipients)?
        };

        settings.secret = Some(sealed);
        Ok(settings)
    }

    /// Encryption is randomized, so an unchanged secret keeps its ciphertext and does not count as a change.
    fn seal_if_changed(
        &self,
        secret: &str,
        stored: Option<&SealedText>,
        recipients: Vec<String>,
    ) -> Result<SealedText, SecretError> {
        if let Some(stored) = stored
            && stored.is_for(&recipients)
            && self.keys.unseal_text(stored).is_ok_and(|text| *text == secret)
        {
            return Ok(stored.clone());
        }
        self.keys.seal_text(secret, recipients).map_err(SecretError::Seal)
    }

    /// Decrypts the client secret. Returns `None` for a public client.
    pub fn unseal_secret(&self, settings: &Settings) -> Result<Option<Zeroizing<String>>, SecretError> {
        settings.secret.as_ref().map(|sealed| self.keys.unseal_text(sealed).map_err(SecretError::Unseal)).transpose()
    }
}
