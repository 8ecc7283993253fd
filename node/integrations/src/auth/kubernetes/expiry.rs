//! Warnings about a reviewer token that is about to expire. Once it has expired, every login through its auth method
//! fails.

use std::time::Duration;

use carrack_authority::{spiffe::Name, time::Timestamp};
use carrack_base::jwt::platform_token::unverified_claims;
use serde::Deserialize;

use super::{Kubernetes, KubernetesError, pod::read_token, settings::Settings};

/// Bounds of the expiry warning period for a stored reviewer token. Within these bounds, the period is the last third
/// of the token's lifetime.
const NOTICE_MIN: Duration = Duration::from_secs(6 * 3600);
const NOTICE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// A token from a file triggers a warning in the last tenth of its lifetime. The kubelet renews a projected token when
/// a fifth is left.
const FILE_NOTICE_DIVISOR: u32 = 10;
/// The end of the year 9999. Later times are clamped so that they fit a [`Timestamp`].
const SECONDS_MAX: u64 = 253_402_300_799;

/// The validity of a token according to its own claims.
struct Validity {
    expires_at: Timestamp,
    /// The total lifetime, or `None` if the token has no `iat` claim.
    lifetime: Option<Duration>,
}

impl Validity {
    /// Reads a token's validity from its claims. Returns `None` if the token has no expiry, like the token of a service
    /// account Secret.
    fn from_token(token: &str) -> Option<Self> {
        #[derive(Deserialize)]
        struct Claims {
            exp: u64,
            iat: Option<u64>,
        }

        let Claims { exp, iat } = unverified_claims(token)?;
        let lifetime = iat.map(|iat| Duration::from_secs(exp.saturating_sub(iat)));
        Some(Self { expires_at: Timestamp::from_seconds(exp.min(SECONDS_MAX)), lifetime })
    }

    fn stored_notice(&self) -> Duration {
        self.lifetime.map_or(NOTICE_MAX, |lifetime| (lifetime / 3).clamp(NOTICE_MIN, NOTICE_MAX))
    }

    fn file_notice(&self) -> Duration {
        self.lifetime.map_or(Duration::ZERO, |lifetime| (lifetime / FILE_NOTICE_DIVISOR).min(NOTICE_MAX))
    }

    /// Describes the expiry if the token has expired or expires within `notice`.
    fn describe(&self, now: Timestamp, notice: Duration) -> Option<String> {
        let expires_at = self.expires_at;
        if expires_at <= now {
            return Some(format!("expired at {expires_at}, so logins fail"));
        }

        (expires_at.since(now) <= notice).then(|| format!("expires at {expires_at}, and logins will fail after that"))
    }
}

impl Kubernetes {
    /// Returns the expiry of the auth method's stored reviewer token, if it is readable and has one.
    pub fn reviewer_token_expiry(&self, method: &Name, settings: &Settings) -> Option<Timestamp> {
        let token = self.unseal_reviewer_token(method, settings).ok()??;
        Some(Validity::from_token(&token)?.expires_at)
    }

    /// Returns a warning for `status` if the auth method's stored reviewer token has expired or expires soon.
    pub fn expiry_problem(
        &self,
        method: &Name,
        settings: &Settings,
        now: Timestamp,
    ) -> Result<Option<String>, KubernetesError> {
        self.stored_expiry(method, settings, now, Validity::stored_notice)
    }

    /// Returns an expiry warning for an operator who creates or updates the auth method. It warns earlier than
    /// `status`, because clusters may shorten the requested token lifetime.
    pub fn expiry_warning(
        &self,
        method: &Name,
        settings: &Settings,
        now: Timestamp,
    ) -> Result<Option<String>, KubernetesError> {
        self.stored_expiry(method, settings, now, |_| NOTICE_MAX)
    }

    fn stored_expiry(
        &self,
        method: &Name,
        settings: &Settings,
        now: Timestamp,
        notice: impl FnOnce(&Validity) -> Duration,
    ) -> Result<Option<String>, KubernetesError> {
        let validity = self.unseal_reviewer_token(method, settings)?.and_then(|token| Validity::from_token(&token));

        let expiry = validity.and_then(|validity| validity.describe(now, notice(&validity)));
        Ok(expiry.map(|expiry| {
            format!(
                "the reviewer token (ServiceAccountJWT) of the auth method `{method}` {expiry}; renew it with \
                 `carrack acl auth-method update {method} --kubernetes-service-account-jwt FILE`, or set \
                 ServiceAccountJWTFile to a file that is renewed automatically"
            )
        }))
    }
}

impl Settings {
    /// Fails if the reviewer token is in a file that is unreadable or overdue for renewal on this server.
    pub async fn check_token_file(&self, now: Timestamp) -> Result<(), KubernetesError> {
        let Some(file) = &self.token_file else { return Ok(()) };
        let validity = Validity::from_token(&read_token(file.as_ref()).await?);
        let Some(expiry) = validity.and_then(|validity| validity.describe(now, validity.file_notice())) else {
            return Ok(());
        };

        Err(KubernetesError::ReviewerToken(format!(
            "the reviewer token in ServiceAccountJWTFile {expiry}; renew that file on every server"
        )))
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
    use serde_json::{Value, json};

    use super::*;

    const DAY: u64 = 86_400;

    fn token(claims: &Value) -> String {
        [r#"{"alg":"RS256"}"#, &claims.to_string(), "signed"].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
    }

    #[test]
    fn a_stored_token_is_reported_near_its_expiry() {
        for (claims, now, is_reported) in [
            (json!({ "iat": 0, "exp": 365 * DAY }), 334 * DAY, false),
            (json!({ "iat": 0, "exp": 365 * DAY }), 336 * DAY, true),
            (json!({ "iat": 0, "exp": DAY }), DAY / 2, false),
            (json!({ "iat": 0, "exp": DAY }), DAY * 3 / 4, true),
            (json!({ "iat": 0, "exp": 3600 }), 0, true),
            (json!({ "exp": DAY }), 2 * DAY, true),
            (json!({ "iat": 0, "exp": u64::MAX }), DAY, false),
            (json!({ "iat": 0 }), DAY, false),
        ] {
            let validity = Validity::from_token(&token(&claims));
            let expiry =
                validity.and_then(|validity| validity.describe(Timestamp::from_seconds(now), validity.stored_notice()));
            assert_eq!(expiry.is_some(), is_reported, "{claims} at {now}");
        }
    }

    #[tokio::test]
    async fn a_token_file_is_reported_only_after_its_renewal_was_missed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, token(&json!({ "iat": 0, "exp": 600 }))).unwrap();
        let settings = Settings { token_file: Some(file.path().display().to_string()), ..Settings::default() };
        let check = |now| settings.check_token_file(Timestamp::from_seconds(now));

        assert_eq!(check(490).await, Ok(()));
        assert!(check(550).await.unwrap_err().to_string().contains("expires at"));
        assert!(check(600).await.unwrap_err().to_string().contains("expired at"));
    }
}
