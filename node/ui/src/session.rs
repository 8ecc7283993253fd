//! Encrypts the user's token into a session cookie or a sign-in link, so that servers store no sessions.
//!
//! The key is derived from the active root of the datacenter's server CA. All servers of the datacenter therefore have
//! it, and replacing that root, as after a compromise, ends every session.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use axum::http::StatusCode;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    id::{KeyId, RequestId},
    time::Timestamp,
};
use carrack_server::context::ServerContext;
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::api::Failure;

pub(crate) const SESSION_TTL: Duration = Duration::from_secs(12 * 3600);
/// The associated data, which keeps a link from being used as a cookie.
const COOKIE: &[u8] = b"cookie";
const LINK: &[u8] = b"link";

pub(crate) struct Session {
    pub(crate) token: Uuid,
    /// The cookie's random nonce, which scripts and other sites cannot read.
    pub(crate) csrf_token: String,
}

/// The content of a sign-in link.
pub(crate) struct Link {
    pub(crate) token: Uuid,
    pub(crate) id: RequestId,
    /// The server that knows whether the link is still unused.
    pub(crate) server: String,
}

pub(crate) struct SessionKey(LessSafeKey);

impl SessionKey {
    fn new(secret: &[u8]) -> Option<Self> {
        UnboundKey::new(&AES_256_GCM, secret).ok().map(LessSafeKey::new).map(Self)
    }

    /// `nonce` must be random.
    pub(crate) fn seal_cookie(&self, token: Uuid, nonce: [u8; NONCE_LEN], now: Timestamp) -> String {
        self.seal(COOKIE, nonce, token, &now.plus(SESSION_TTL).0.to_be_bytes())
    }

    pub(crate) fn open_cookie(&self, text: &str, now: Timestamp) -> Option<Session> {
        let (nonce, token, expiry) = self.open(COOKIE, text)?;
        let expires_at = Timestamp(u64::from_be_bytes(expiry.try_into().ok()?));
        (now < expires_at).then(|| Session { token, csrf_token: URL_SAFE_NO_PAD.encode(nonce) })
    }

    pub(crate) fn seal_link(&self, link: &Link) -> String {
        self.seal(LINK, link.id.0, link.token, link.server.as_bytes())
    }

    pub(crate) fn open_link(&self, text: &str) -> Option<Link> {
        let (nonce, token, server) = self.open(LINK, text)?;
        Some(Link { token, id: RequestId(nonce), server: String::from_utf8(server).ok()? })
    }

    fn seal(&self, purpose: &[u8], nonce: [u8; NONCE_LEN], token: Uuid, rest: &[u8]) -> String {
        let mut bytes = [token.as_bytes(), rest].concat();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(purpose), &mut bytes)
            .expect("AES-GCM fails only for gigabytes of input");
        URL_SAFE_NO_PAD.encode([&nonce[..], &bytes].concat())
    }

    fn open(&self, purpose: &[u8], text: &str) -> Option<([u8; NONCE_LEN], Uuid, Vec<u8>)> {
        let mut bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(text).ok()?);
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        let plain = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(purpose), sealed).ok()?;
        let (token, rest) = plain.split_first_chunk()?;
        Some((*nonce, Uuid::from_bytes(*token), rest.to_vec()))
    }
}

/// Derives the session key on first use, and again when the server CA has a new root.
pub(crate) struct Sessions {
    context: Arc<ServerContext>,
    cached: Mutex<Option<(KeyId, Arc<SessionKey>)>>,
}

impl Sessions {
    pub(crate) fn new(context: Arc<ServerContext>) -> Self {
        Self { context, cached: Mutex::default() }
    }

    pub(crate) fn key(&self) -> Result<Arc<SessionKey>, Failure> {
        let unavailable = |reason: &dyn std::fmt::Display| {
            let message = format!("this server has no session key yet ({reason}); retry, or use another server");
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
        };
        let applied = self.context.replica.state();
        let root = applied.state.roots().server().active().ok_or_else(|| unavailable(&"it is not initialized"))?;

        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, key)) = cached.as_ref().filter(|(id, _)| *id == root.material.id) {
            return Ok(key.clone());
        }

        let secret = self.context.builtin.derive_secret(root, "carrack web UI session key");
        let key = SessionKey::new(&secret.map_err(|error| unavailable(&error))?);
        let key = Arc::new(key.ok_or_else(|| unavailable(&"the derived key has the wrong length"))?);
        *cached = Some((root.material.id, key.clone()));
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_is_rejected_if_modified_expired_or_sealed_with_another_key() {
        let [key, other] = [1, 2].map(|byte| SessionKey::new(&[byte; 32]).unwrap());
        let token = Uuid::from_u128(7);
        let start = Timestamp(1000);
        let end = Timestamp(1000).plus(SESSION_TTL);

        let cookie = key.seal_cookie(token, [9; NONCE_LEN], start);
        assert_eq!(key.open_cookie(&cookie, start).map(|session| session.token), Some(token));
        assert!(key.open_cookie(&cookie, end).is_none() && other.open_cookie(&cookie, start).is_none());

        for position in 0..cookie.len() {
            let replacement = if cookie[position..].starts_with('A') { "B" } else { "A" };
            let changed = [&cookie[..position], replacement, &cookie[position + 1..]].concat();
            assert!(
                key.open_cookie(&changed, start).is_none() && key.open_cookie(&cookie[..position], start).is_none()
            );
        }

        let link = key.seal_link(&Link { token, id: RequestId([3; 12]), server: "zzzzzzzz".into() });
        assert!(key.open_link(&link).is_some() && key.open_cookie(&link, start).is_none());
    }
}
