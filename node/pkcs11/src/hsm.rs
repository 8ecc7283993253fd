//! The operations of a logged-in HSM token.

use std::{fmt, sync::Arc};

use carrack_authority::{
    key::{KeyKind, PublicKey},
    text::redacted::Redacted,
};
use cryptoki::{
    object::{Attribute, ObjectClass, ObjectHandle},
    session::Session,
};
use zeroize::Zeroizing;

use crate::{
    cipher::{self, IV_BYTES},
    code,
    error::HsmError,
    key::HsmKey,
    module::Module,
    public, search, template,
    token::{Login, SessionError, TokenSession},
    token_config::HsmTokenConfig,
};

/// A logged-in HSM token. The login lasts until the last clone and the last of its keys are dropped. All calls may
/// block.
///
/// If the session is lost, for example because the token was removed or the HSM restarted, a call logs in again and
/// retries once.
#[derive(Clone)]
pub struct Hsm {
    login: Arc<Login>,
}

impl Hsm {
    /// Loads the PKCS#11 module, finds the token by its label, and logs in. Opening the same token twice shares one
    /// login.
    ///
    /// A PIN that the token rejected is not tried again in this process, because tokens lock after a few failed logins.
    pub fn open(config: &HsmTokenConfig) -> Result<Self, HsmError> {
        let login = Module::load(&config.module)?.token(&config.token)?.log_in(&config.pin)?;
        Ok(Self { login: Arc::new(login) })
    }

    /// Finds the key pair whose private key has this CKA_LABEL. Fails if several private keys have the label.
    ///
    /// Signs a test message to prove that the public key that was found matches the private key.
    pub fn find(&self, label: &str) -> Result<Option<HsmKey>, HsmError> {
        self.login.with_session(|active| {
            let Some(private) = search::find_private_by_label(active, label)? else { return Ok(None) };

            let no_public_key =
                || HsmError::NoPublicKey { token: active.token.clone(), label: Redacted::new(label).to_string() };
            let public = search::find_public_key(active, private)?.ok_or_else(no_public_key)?;

            Ok(Some(HsmKey::new(Arc::clone(&self.login), public, active.number, private)))
        })
    }

    /// Generates a key pair in the token. The key is persistent, sensitive, not extractable, and for signing only. Its
    /// CKA_ID is the public key's ID.
    ///
    /// Fails if a key already has this label. Two processes that generate a key at the same time can both succeed, and
    /// [`Self::find`] then reports the duplicate.
    pub fn generate(&self, label: &str, kind: KeyKind) -> Result<HsmKey, HsmError> {
        let public = self.login.with_session(|active| {
            check_label_unused(active, label)?;
            let mechanism = template::mechanism(kind).ok_or(HsmError::UnsupportedKeyType(kind))?;
            if !active.mechanisms.contains(&mechanism.mechanism_type()) {
                let mechanisms = mechanism.mechanism_type().to_string();
                return Err(
                    HsmError::NoMechanism { token: active.token.clone(), work: "generate", kind, mechanisms }.into()
                );
            }

            let session = self.login.open_write_session(active.slot)?;
            // The ID is derived from the public key, which does not exist yet. Use the pair's unique label as a
            // temporary CKA_ID.
            let (public, private) = session.generate_key_pair(
                &mechanism,
                &template::public(kind, label, label.as_bytes()),
                &template::private(label, label.as_bytes()),
            )?;

            let unreadable =
                || HsmError::NoPublicKey { token: active.token.clone(), label: Redacted::new(label).to_string() };
            let key = public::read(&session, public)?.ok_or_else(unreadable)?;
            let key = key.map_err(|reason| HsmError::UnsupportedKey { token: active.token.clone(), reason })?;

            assign_key_id(&session, active, &key, [private, public]);
            Ok(key)
        })?;

        self.find_by_public_key(&public)
    }

    /// Finds the private key that matches a public key, even if another tool generated it. Searches by CKA_ID, then by
    /// the public key.
    ///
    /// Signs a test message to prove that the keys match.
    pub fn find_by_public_key(&self, key: &PublicKey) -> Result<HsmKey, HsmError> {
        self.login.with_session(|active| {
            let private = search::require_private_key(active, key)?;
            Ok(HsmKey::new(Arc::clone(&self.login), key.clone(), active.number, private))
        })
    }

    /// Encrypts a small value with the AES key that has this CKA_LABEL. `iv` must be random.
    pub fn encrypt(&self, label: &str, iv: [u8; IV_BYTES], plaintext: &[u8]) -> Result<Vec<u8>, HsmError> {
        self.login.with_session(|active| cipher::encrypt(active, label, iv, plaintext))
    }

    /// Decrypts the result of [`Self::encrypt`]. After a failure, it encrypts a test value with the random `probe_iv`
    /// to distinguish a wrong key from a broken HSM.
    pub fn decrypt(
        &self,
        label: &str,
        probe_iv: [u8; IV_BYTES],
        encrypted: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, HsmError> {
        self.login.with_session(|active| cipher::decrypt(active, label, probe_iv, encrypted))
    }

    /// Returns whether the AES key with this CKA_LABEL is a public object, which a session can use without a login.
    pub fn is_usable_without_pin(&self, label: &str) -> Result<bool, HsmError> {
        self.login.with_session(|active| cipher::is_usable_without_pin(active, label))
    }
}

fn check_label_unused(active: &TokenSession, label: &str) -> Result<(), SessionError> {
    for class in [ObjectClass::PRIVATE_KEY, ObjectClass::PUBLIC_KEY] {
        let template = [Attribute::Class(class), Attribute::Label(label.into())];
        if !search::objects(&active.session, &template)?.is_empty() {
            let label = Redacted::new(label).to_string();
            return Err(HsmError::LabelTaken { token: active.token.clone(), label }.into());
        }
    }
    Ok(())
}

/// Sets the CKA_ID of the private and the public key to the key ID. Some tokens do not allow this change; on those, the
/// pair is later found by its public key.
fn assign_key_id(session: &Session, active: &TokenSession, key: &PublicKey, objects: [ObjectHandle; 2]) {
    for object in objects {
        if let Err(error) = session.update_attributes(object, &[Attribute::Id(key.id.0.into())]) {
            let reason = code::describe_error(&error);
            tracing::warn!(token = active.token, key = %key.id, reason, "cannot update the CKA_ID of a new key; the key keeps its initial CKA_ID");
            return;
        }
    }
}

impl fmt::Debug for Hsm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hsm(`{}`, ...)", self.login.display_label())
    }
}
