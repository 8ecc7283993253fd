//! Encrypts state that a client carries between requests, such as a session cookie, so that servers need not store it.
//!
//! Each purpose has its own key, derived from the active root of the datacenter's server CA. Every server of the
//! datacenter can therefore open the text. Replacing that root, as after a compromise, invalidates all sealed text.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::id::KeyId;
use carrack_integrations::provider::{BuiltinProvider, ProviderError};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::context::ServerContext;

/// An AES-GCM nonce.
pub type TextNonce = [u8; NONCE_LEN];

/// Selects a key. Text that was sealed for one purpose cannot be opened for another.
#[derive(Clone, Copy, Debug)]
pub enum KeyPurpose {
    /// The web UI's cookies and sign-in links.
    UiSession,
    /// The state of an OIDC sign-in that is in progress.
    OidcState,
}

impl KeyPurpose {
    /// Servers of different versions must derive the same key, so these labels never change.
    fn derivation_label(self) -> &'static str {
        match self {
            Self::UiSession => "carrack web UI session key",
            Self::OidcState => "carrack OIDC state key",
        }
    }
}

/// The reason why a server cannot derive a key.
#[derive(Debug, thiserror::Error)]
pub enum TextKeyError {
    /// The server CA has no active root.
    #[error("the server is not initialized")]
    NotInitialized,
    /// The server cannot unseal the root's private key.
    #[error(transparent)]
    RootKey(#[from] ProviderError),
    /// The secret is not an AES-256 key.
    #[error("the derived key has the wrong length")]
    WrongLength,
}

/// The authenticated content of a sealed text.
pub struct UnsealedText {
    /// The nonce with which it was sealed.
    pub nonce: TextNonce,
    /// The decrypted bytes.
    pub plaintext: Zeroizing<Vec<u8>>,
}

/// An AES-256-GCM key that converts between bytes and URL-safe text.
pub struct TextKey(LessSafeKey);

impl TextKey {
    /// Creates a key from a secret of 32 bytes.
    pub fn new(secret: &[u8]) -> Result<Self, TextKeyError> {
        let key = UnboundKey::new(&AES_256_GCM, secret).map_err(|_| TextKeyError::WrongLength)?;
        Ok(Self(LessSafeKey::new(key)))
    }

    /// Encrypts `plaintext`. `kind` is the associated data, which keeps one kind of text from being used as another.
    /// `nonce` must be random.
    pub fn seal(&self, kind: &[u8], nonce: TextNonce, plaintext: &[u8]) -> String {
        let mut bytes = plaintext.to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(kind), &mut bytes)
            .expect("AES-GCM fails only for gigabytes of input");

        URL_SAFE_NO_PAD.encode([&nonce[..], &bytes].concat())
    }

    /// Returns `None` if `text` was modified, is of another kind, or was sealed with another key.
    pub fn open(&self, kind: &[u8], text: &str) -> Option<UnsealedText> {
        let mut bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(text).ok()?);
        let (nonce, ciphertext) = bytes.split_first_chunk_mut()?;

        let plaintext = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(kind), ciphertext).ok()?;
        Some(UnsealedText { nonce: *nonce, plaintext: Zeroizing::new(plaintext.to_vec()) })
    }
}

/// Derives the key of one purpose on first use, and again when the server CA has a new root.
pub struct TextKeyCache {
    builtin: Arc<BuiltinProvider>,
    purpose: KeyPurpose,
    cached: Mutex<Option<(KeyId, Arc<TextKey>)>>,
}

impl TextKeyCache {
    pub(super) fn new(builtin: Arc<BuiltinProvider>, purpose: KeyPurpose) -> Self {
        Self { builtin, purpose, cached: Mutex::default() }
    }

    /// Returns the key that belongs to the active root of the server CA.
    pub fn key(&self, context: &ServerContext) -> Result<Arc<TextKey>, TextKeyError> {
        let applied = context.replica.state();
        let root = applied.state.roots().server().active().ok_or(TextKeyError::NotInitialized)?;

        let mut cached = self.cached.lock();
        if let Some((_, key)) = cached.as_ref().filter(|(id, _)| *id == root.material.id) {
            return Ok(key.clone());
        }

        let secret = self.builtin.derive_secret(root, self.purpose.derivation_label())?;
        let key = Arc::new(TextKey::new(&secret)?);
        *cached = Some((root.material.id, key.clone()));
        Ok(key)
    }
}
