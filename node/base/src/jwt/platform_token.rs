//! The tokens that a platform issues to its workloads, as far as an agent handles them. Only a server verifies them.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::time::Timestamp;
use serde::{Deserialize, de::DeserializeOwned};

/// Size limit of a token that a client presents or that is read from a file. Kubernetes tokens are about 1 KiB.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// Returns whether a token's `exp` claim has passed, without verifying the token.
pub fn has_expired(token: &str, now: Timestamp) -> bool {
    #[derive(Deserialize)]
    struct Claims {
        exp: u64,
    }

    unverified_claims::<Claims>(token).is_some_and(|claims| claims.exp <= now.seconds())
}

pub fn unverified_claims<T: DeserializeOwned>(token: &str) -> Option<T> {
    let payload = token.split('.').nth(1)?;
    let json = URL_SAFE_NO_PAD.decode(payload).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Maximum configurable timeout of a token's review. By then the client has given up on the login.
pub const REVIEW_TIMEOUT_MAX: Duration = Duration::from_secs(30);
