//! Encrypts the user's token into a session cookie or a sign-in link, so that servers store no sessions.
//!
//! Every server of the datacenter has the key. Replacing the root of the server CA changes it, and ends every session.

use std::{sync::Arc, time::Duration};

use axum::http::StatusCode;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{id::RequestId, time::Timestamp};
use carrack_server::keys::text::{TextKey, TextNonce};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::{Ui, api::Failure};

pub(crate) const SESSION_TTL: Duration = Duration::from_secs(12 * 3600);
/// The API's `state` parameter expires after the same time.
pub(crate) const PENDING_SIGN_IN_TTL: Duration = Duration::from_secs(600);

/// The associated data, which keeps a link from being used as a cookie.
const COOKIE: &[u8] = b"cookie";
const LINK: &[u8] = b"link";
const PENDING_SIGN_IN: &[u8] = b"pending sign-in";

pub(crate) struct Session {
    pub(crate) token: Uuid,
    pub(crate) source: TokenSource,
    /// The cookie's random nonce, which scripts and other sites cannot read.
    pub(crate) csrf_token: String,
    pub(crate) expires_at: Timestamp,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TokenSource {
    /// The user supplied the token, and may also use it elsewhere.
    User,
    /// An OIDC sign-in created the token for this session alone. The person can sign in to `namespaces`, of which
    /// the first is the token's.
    Oidc { namespaces: Vec<String> },
}

impl TokenSource {
    const OIDC_PREFIX: &str = "oidc:";

    /// The encoding is shared with the other servers of the datacenter, which may run the previous release.
    fn encode(&self) -> String {
        match self {
            Self::User => String::new(),
            Self::Oidc { namespaces } => format!("{}{}", Self::OIDC_PREFIX, namespaces.join(",")),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::User);
        }

        let list = str::from_utf8(bytes).ok()?.strip_prefix(Self::OIDC_PREFIX)?;
        Some(Self::Oidc { namespaces: list.split_terminator(',').map(str::to_owned).collect() })
    }
}

/// An OIDC sign-in for which the browser is at the provider.
#[derive(Deserialize, Serialize)]
pub(crate) struct PendingSignIn {
    pub(crate) method: String,
    pub(crate) client_nonce: String,
    /// Identifies the provider's redirect, so that another site can neither cancel the sign-in nor forge an error.
    pub(crate) state_hash: String,
    /// The page to open afterwards.
    pub(crate) next: String,
    pub(crate) is_https: bool,
    /// The token to delete after a namespace switch.
    pub(crate) replaced_token: Option<Uuid>,
    pub(crate) expires_at: Timestamp,
}

/// The content of a sign-in link.
pub(crate) struct Link {
    pub(crate) token: Uuid,
    pub(crate) id: RequestId,
    /// The server that knows whether the link is still unused.
    pub(crate) server: String,
}

pub(crate) struct SessionKey(Arc<TextKey>);

impl SessionKey {
    pub(crate) fn current(ui: &Ui) -> Result<Self, Failure> {
        ui.session_keys.key(&ui.context).map(Self).map_err(|error| {
            let message = format!("this server has no session key yet ({error}); retry, or use another server");
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
        })
    }

    /// `nonce` must be random.
    pub(crate) fn seal_cookie(&self, token: Uuid, source: &TokenSource, nonce: TextNonce, now: Timestamp) -> String {
        let expiry = now.plus(SESSION_TTL).0.to_be_bytes();
        self.seal(COOKIE, nonce, token, &[&expiry, source.encode().as_bytes()].concat())
    }

    pub(crate) fn open_cookie(&self, text: &str, now: Timestamp) -> Option<Session> {
        let (nonce, token, rest) = self.open(COOKIE, text)?;
        let (expiry, source) = rest.split_first_chunk()?;
        let expires_at = Timestamp(u64::from_be_bytes(*expiry));
        let source = TokenSource::decode(source)?;

        (now < expires_at).then(|| Session { token, source, csrf_token: URL_SAFE_NO_PAD.encode(nonce), expires_at })
    }

    /// `nonce` must be random.
    pub(crate) fn seal_pending_sign_in(&self, pending: &PendingSignIn, nonce: TextNonce) -> Result<String, Failure> {
        let plaintext = Zeroizing::new(serde_json::to_vec(pending)?);
        Ok(self.0.seal(PENDING_SIGN_IN, nonce, &plaintext))
    }

    pub(crate) fn open_pending_sign_in(&self, text: &str, now: Timestamp) -> Option<PendingSignIn> {
        let unsealed = self.0.open(PENDING_SIGN_IN, text)?;
        let pending: PendingSignIn = serde_json::from_slice(&unsealed.plaintext).ok()?;
        (now < pending.expires_at).then_some(pending)
    }

    pub(crate) fn seal_link(&self, link: &Link) -> String {
        self.seal(LINK, link.id.0, link.token, link.server.as_bytes())
    }

    pub(crate) fn open_link(&self, text: &str) -> Option<Link> {
        let (nonce, token, server) = self.open(LINK, text)?;
        Some(Link { token, id: RequestId(nonce), server: String::from_utf8(server).ok()? })
    }

    fn seal(&self, kind: &[u8], nonce: TextNonce, token: Uuid, rest: &[u8]) -> String {
        self.0.seal(kind, nonce, &Zeroizing::new([token.as_bytes(), rest].concat()))
    }

    fn open(&self, kind: &[u8], text: &str) -> Option<(TextNonce, Uuid, Vec<u8>)> {
        let unsealed = self.0.open(kind, text)?;
        let (token, rest) = unsealed.plaintext.split_first_chunk()?;
        Some((unsealed.nonce, Uuid::from_bytes(*token), rest.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session_key(byte: u8) -> SessionKey {
        SessionKey(Arc::new(TextKey::new(&[byte; 32]).unwrap()))
    }

    #[test]
    fn cookie_of_a_supplied_token_keeps_its_released_format() {
        let cookie = session_key(1).seal_cookie(Uuid::from_u128(7), &TokenSource::User, [9; 12], Timestamp::EPOCH);
        assert_eq!(cookie, "CQkJCQkJCQkJCQkJxA8nzs4wBsF_VEpPrt2FEJnHfvo2DBrmo6g3fKOd-rTUeDdc_ICUlQ");
    }

    #[test]
    fn pending_sign_in_expires_and_is_not_a_session() {
        let key = session_key(1);
        let pending = PendingSignIn {
            method: "company".into(),
            client_nonce: "nonce".into(),
            state_hash: "hash".into(),
            next: "/ui/".into(),
            is_https: true,
            replaced_token: Some(Uuid::from_u128(7)),
            expires_at: Timestamp(1000),
        };

        let cookie = key.seal_pending_sign_in(&pending, [9; 12]).unwrap();
        assert!(key.open_pending_sign_in(&cookie, Timestamp(999)).is_some());
        assert!(key.open_pending_sign_in(&cookie, Timestamp(1000)).is_none());
        assert!(key.open_cookie(&cookie, Timestamp(999)).is_none());
    }

    #[test]
    fn cookie_is_rejected_if_modified_expired_or_sealed_with_another_key() {
        let [key, other] = [1, 2].map(session_key);
        let token = Uuid::from_u128(7);
        let start = Timestamp(1000);
        let end = Timestamp(1000).plus(SESSION_TTL);

        let cookie = key.seal_cookie(token, &TokenSource::User, [9; 12], start);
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
