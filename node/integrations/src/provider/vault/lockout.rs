//! Avoids Vault's user lockout. By default, five failed logins lock an AppRole or a user for 15 minutes, which also
//! locks out the servers that have valid credentials.
//! See <https://developer.hashicorp.com/vault/docs/concepts/user-lockout>.

use std::time::Duration;

use aws_lc_rs::digest::{Digest, SHA256, digest};
use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};
use zeroize::Zeroizing;

use super::connection::VaultError;

/// The auth methods that count failed logins. Vault does so for the first three, and Okta has its own lockout.
const LOCKING_METHODS: [&str; 4] = ["approle", "userpass", "ldap", "okta"];
/// The delay before rejected credentials are sent again. Vault resets its count after 15 minutes without a failure.
pub(super) const RETRY_MINUTES: u64 = 16;
const RETRY_DELAY: Duration = Duration::from_secs(RETRY_MINUTES * 60);
/// Phrases in a 400 response which mean that Vault could not reach LDAP or Okta.
const OUTAGE_PHRASES: [&str; 5] = ["connect", "dial tcp", "network error", "timeout", "deadline exceeded"];

/// Remembers the credentials that Vault has last rejected for one role or user.
#[derive(Default)]
pub(super) struct LockoutGuard(Mutex<Option<RejectedLogin>>);

struct RejectedLogin {
    credentials: Digest,
    retry_at: Instant,
    error: VaultError,
}

impl LockoutGuard {
    /// Awaits the login `request`, whose body is `credentials`, unless Vault has recently rejected that body.
    pub(super) async fn log_in(
        &self,
        method: &str,
        credentials: &Value,
        request: impl Future<Output = Result<Value, VaultError>>,
    ) -> Result<Value, VaultError> {
        if !LOCKING_METHODS.contains(&method) {
            return request.await;
        }

        let credentials = digest(&SHA256, Zeroizing::new(credentials.to_string()).as_bytes());
        let mut last_rejected = self.0.lock().await;
        if let Some(rejected) = &*last_rejected
            && rejected.credentials.as_ref() == credentials.as_ref()
            && Instant::now() < rejected.retry_at
        {
            return Err(rejected.error.clone());
        }

        match request.await {
            Err(VaultError::Refused { operation, reason, status, .. }) if is_rejection(status, &reason) => {
                let error = VaultError::LoginRejected { operation, reason };
                let retry_at = Instant::now() + RETRY_DELAY;
                *last_rejected = Some(RejectedLogin { credentials, retry_at, error: error.clone() });
                Err(error)
            }
            // Vault returns 403 during a lockout without checking the credentials, so a retry does not extend it.
            Err(VaultError::Unauthenticated { operation, reason }) => {
                Err(VaultError::LoginDenied { operation, reason })
            }
            result => result,
        }
    }
}

/// Returns whether a failed login was caused by its credentials, and not by an outage.
fn is_rejection(status: u16, message: &str) -> bool {
    let message = message.to_lowercase();
    match status {
        400 | 401 => !OUTAGE_PHRASES.iter().any(|phrase| message.contains(phrase)),
        // Some releases of Vault use this status for invalid credentials.
        500 => ["invalid role", "invalid secret", "invalid username"].iter().any(|phrase| message.contains(phrase)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use serde_json::json;

    use super::*;

    fn refused(status: u16, message: &str) -> VaultError {
        VaultError::Refused { operation: "POST login".into(), reason: message.into(), status, is_empty_list: false }
    }

    async fn guard_after(method: &str, error: VaultError) -> LockoutGuard {
        let guard = LockoutGuard::default();
        guard.log_in(method, &json!("stale"), ready(Err(error))).await.unwrap_err();
        guard
    }

    async fn is_sent(guard: &LockoutGuard, method: &str, secret: &str) -> bool {
        guard.log_in(method, &json!(secret), ready(Ok(Value::Null))).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_credentials_wait_for_a_change_or_for_the_lockout_window() {
        for method in LOCKING_METHODS {
            let guard = guard_after(method, refused(400, "invalid role or secret ID")).await;

            tokio::time::advance(Duration::from_secs(15 * 60)).await;
            assert!(!is_sent(&guard, method, "stale").await);
            assert!(is_sent(&guard, method, "new").await);

            tokio::time::advance(Duration::from_secs(60)).await;
            assert!(is_sent(&guard, method, "stale").await);
        }
    }

    #[tokio::test]
    async fn a_lockout_does_not_blame_the_credentials() {
        let denial = VaultError::Unauthenticated { operation: "POST login".into(), reason: "permission denied".into() };
        let error = LockoutGuard::default().log_in("approle", &json!("valid"), ready(Err(denial))).await.unwrap_err();

        let message = error.to_string();
        assert!(message.contains("unlock it or wait") && !message.contains("rejected the credentials"), "{message}");
    }

    #[tokio::test]
    async fn failures_that_cannot_cause_a_lockout_are_retried_immediately() {
        for (method, error) in [
            ("approle", VaultError::Unavailable("Vault is sealed".into())),
            ("approle", refused(500, "internal error")),
            ("approle", refused(502, "status 502")),
            (
                "approle",
                VaultError::Unauthenticated { operation: "POST login".into(), reason: "permission denied".into() },
            ),
            ("ldap", refused(400, "error connecting to host")),
            ("kubernetes", refused(400, "invalid role name")),
        ] {
            let guard = guard_after(method, error.clone()).await;
            assert!(is_sent(&guard, method, "stale").await, "{method}: {error}");
        }
    }
}
