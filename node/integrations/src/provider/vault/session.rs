//! Manages the Vault token. A renewable token is renewed. With an auth method, the session logs in again before the
//! token expires.

use std::{sync::Arc, time::Duration};

use carrack_authority::time::Timestamp;
use carrack_base::system::SystemClock;
use carrack_ports::WallClock;
use reqwest::Method;
use serde_json::{Map, Value, json};
use tokio::{sync::Mutex, time::Instant};

use super::{
    connection::{Connection, VaultError, VaultRequest, read},
    lockout::LockoutGuard,
    settings::{Login, VaultSettings},
};
use crate::provider::secret::Secret;

/// If a renewal grants less than this TTL, the token is about to reach its max TTL.
const RENEWED_TTL_MIN: Duration = Duration::from_secs(60);
/// Upper bound for the TTLs that Vault reports.
const TTL_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Maximum warning period before a token's final expiry.
const EXPIRY_NOTICE: Duration = Duration::from_secs(7 * 86_400);
/// Vault rounds lease durations to whole seconds.
const LEASE_ROUNDING: Duration = Duration::from_secs(2);

/// One server's authenticated session with Vault.
pub(super) struct Session {
    settings: Arc<VaultSettings>,
    connection: Arc<Connection>,
    lockout: Arc<LockoutGuard>,
    current: Mutex<Option<SessionToken>>,
}

struct SessionToken {
    token: Arc<Secret>,
    /// The time at which half of the token's TTL has elapsed. `None` if the token does not expire or is renewed
    /// externally.
    renew_at: Option<Instant>,
    expires_at: Option<Instant>,
    is_renewable: bool,
    /// Whether this session has created the token, and Vault keeps it after its use.
    needs_revocation: bool,
    /// The TTL that a renewal grants unless the max TTL caps it.
    full_ttl: Duration,
    limit: Option<FinalExpiry>,
}

/// The final expiry of a token, which renewals cannot extend.
#[derive(Clone, Copy)]
struct FinalExpiry {
    expires_at: Timestamp,
    /// The warning period before `expires_at`.
    notice: Duration,
}

impl FinalExpiry {
    /// Limits the warning period of a short-lived token to the second half of its lifetime.
    fn new(expires_at: Timestamp, lifetime: Duration) -> Self {
        Self { expires_at, notice: EXPIRY_NOTICE.min(lifetime / 2) }
    }
}

fn seconds(value: &Value) -> Duration {
    Duration::from_secs(value.as_u64().unwrap_or_default()).min(TTL_MAX)
}

impl SessionToken {
    fn new(token: Arc<Secret>, ttl: &Value, is_renewable: bool) -> Self {
        let ttl = seconds(ttl);
        let now = Instant::now();
        let renew_at = (!ttl.is_zero()).then(|| now + ttl / 2);
        let expires_at = (!ttl.is_zero()).then(|| now + ttl);
        Self { token, renew_at, expires_at, is_renewable, needs_revocation: false, full_ttl: ttl, limit: None }
    }

    /// Builds the state of a configured token from the `data` of a `lookup-self` response.
    fn from_lookup(token: Arc<Secret>, data: &Value) -> Self {
        let mut current = Self::new(token, &data["ttl"], data["renewable"] == true);
        let remaining = current.full_ttl;
        let period = seconds(&data["period"]);
        let max_ttl = seconds(&data["explicit_max_ttl"]);
        if remaining.is_zero() {
            return current;
        }

        let granted = if period.is_zero() { seconds(&data["creation_ttl"]) } else { period };
        current.full_ttl = if granted.is_zero() { remaining } else { granted };
        // A restart or a new leader must not postpone the renewal that reveals the max TTL.
        current.renew_at = Some(Instant::now() + remaining.saturating_sub(current.full_ttl / 2));

        current.limit = if current.is_renewable {
            let created = data["creation_time"].as_u64().filter(|_| !max_ttl.is_zero());
            created.map(|created| FinalExpiry::new(Timestamp::from_seconds(created).plus(max_ttl), max_ttl))
        } else {
            Some(FinalExpiry::new(SystemClock.now().plus(remaining), current.full_ttl))
        };
        current
    }

    /// Returns the token's state after a renewal. A shortened lease is the only sign of a max TTL that is set on the
    /// auth method or the Vault server.
    fn renewed(&self, auth: &Value) -> Self {
        let renewed = Self::new(self.token.clone(), &auth["lease_duration"], auth["renewable"] == true);
        let lease = renewed.full_ttl;
        let expires_at = SystemClock.now().plus(lease);

        let limit = match self.limit {
            limit if lease + LEASE_ROUNDING >= self.full_ttl => limit,
            // Keeping the first estimate keeps the text of the warning stable, so it is logged once.
            Some(limit) if limit.expires_at <= expires_at.plus(LEASE_ROUNDING) => Some(limit),
            _ => Some(FinalExpiry { expires_at, notice: EXPIRY_NOTICE }),
        };
        let limit = limit.filter(|limit| expires_at <= limit.expires_at.plus(RENEWED_TTL_MIN));

        Self { needs_revocation: self.needs_revocation, full_ttl: self.full_ttl, limit, ..renewed }
    }
}

impl Session {
    pub(super) fn new(settings: Arc<VaultSettings>, connection: Arc<Connection>, lockout: Arc<LockoutGuard>) -> Self {
        Self { settings, connection, lockout, current: Mutex::const_new(None) }
    }

    /// Returns the current token, logging in first if necessary.
    pub(super) async fn token(&self) -> Result<Arc<Secret>, VaultError> {
        if let Login::TokenFile(path) = &self.settings.login {
            let text = read(path.as_ref()).await?;
            return Ok(Arc::new(text.trim().to_owned().into()));
        }

        let mut current = self.current.lock().await;
        if let Some(current) = current.as_ref() {
            return Ok(current.token.clone());
        }

        let new = self.log_in().await?;
        let token = new.token.clone();
        *current = Some(new);
        Ok(token)
    }

    /// Discards a token that Vault rejected. Returns `true` if an auth method can obtain a new token without an
    /// operator.
    pub(super) async fn invalidate(&self, refused: &Arc<Secret>) -> bool {
        let mut current = self.current.lock().await;
        current.take_if(|current| Arc::ptr_eq(&current.token, refused));
        matches!(self.settings.login, Login::Method { .. })
    }

    /// Returns whether the token can look itself up. OpenBao returns the same error for an unknown token as for a
    /// missing permission.
    pub(super) async fn can_look_up_self(&self) -> bool {
        let Ok(token) = self.token().await else { return false };
        self.request("auth/token/lookup-self", Some(&token), None).await.is_ok()
    }

    /// Renews or replaces the token once half of its TTL has elapsed.
    pub(super) async fn renew_if_due(&self) -> Result<(), VaultError> {
        let token = self.token().await?;
        let mut current = self.current.lock().await;
        let Some(due) = current.as_ref().filter(|current| current.renew_at.is_some_and(|at| at <= Instant::now()))
        else {
            return Ok(());
        };

        let can_log_in = matches!(self.settings.login, Login::Method { .. });
        if due.is_renewable {
            match self.request("auth/token/renew-self", Some(&token), Some(&json!({}))).await {
                Ok(response) => {
                    let renewed = due.renewed(&response["auth"]);
                    let expires_soon = renewed.expires_at.is_some_and(|at| at <= Instant::now() + RENEWED_TTL_MIN);
                    *current = Some(renewed);
                    if !expires_soon || !can_log_in {
                        return Ok(());
                    }
                }
                Err(VaultError::Unauthenticated { .. } | VaultError::Forbidden { .. } | VaultError::Refused { .. })
                    if can_log_in => {}
                Err(error) => return Err(error),
            }
        }

        if can_log_in {
            *current = Some(self.log_in().await?);
        }
        Ok(())
    }

    /// Returns the time beyond which the configured `Token` cannot be renewed, once that is known.
    pub(super) async fn final_expiry(&self) -> Option<Timestamp> {
        let Login::Token(_) = self.settings.login else { return None };
        Some(self.current.lock().await.as_ref()?.limit?.expires_at)
    }

    /// Returns a warning if the configured `Token` is close to its final expiry. Tokens from an auth method or a Vault
    /// agent are replaced automatically.
    pub(super) async fn expiry_warning(&self) -> Option<String> {
        let Login::Token(_) = self.settings.login else { return None };
        let current = self.current.lock().await;
        let current = current.as_ref()?;
        let location = self.settings.location();
        let limit = current.limit.filter(|limit| limit.expires_at.since(SystemClock.now()) <= limit.notice)?;

        let cause = if current.is_renewable { "reaches its max TTL" } else { "cannot be renewed" };
        Some(format!(
            "the Vault token for {location} {cause} and expires at {}; replace it with `carrack ca config \
             Token=@FILE`, preferably with a periodic token, or use AuthMethod",
            limit.expires_at.floor_to_second()
        ))
    }

    async fn log_in(&self) -> Result<SessionToken, VaultError> {
        match &self.settings.login {
            Login::Unset => Err(VaultError::Unavailable("neither Token nor AuthMethod is configured".into())),
            Login::TokenFile(path) => {
                let text = read(path.as_ref()).await?;
                Ok(SessionToken::new(Arc::new(text.trim().to_owned().into()), &Value::Null, false))
            }
            Login::Token(token) => {
                let token = Arc::new(token.clone());
                let lookup = self.request("auth/token/lookup-self", Some(&token), None).await;
                match lookup {
                    Ok(lookup) => Ok(SessionToken::from_lookup(token, &lookup["data"])),
                    // A token can be valid even if it may not look itself up.
                    Err(VaultError::Forbidden { .. }) => Ok(SessionToken::new(token, &Value::Null, false)),
                    Err(error) => Err(error),
                }
            }
            Login::Method { kind, .. } => self.log_in_with_method(kind).await,
        }
    }

    async fn log_in_with_method(&self, kind: &str) -> Result<SessionToken, VaultError> {
        let login = self.settings.login.method().map_err(|error| VaultError::Unavailable(error.to_string()))?;
        let login = login.ok_or_else(|| VaultError::Unavailable("no AuthMethod is configured".into()))?;

        let literals = login.literals.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value)));
        let mut body: Map<String, Value> = literals.collect();
        for (name, path) in login.in_files {
            body.insert(name.into(), read(path.as_ref()).await?.trim().into());
        }
        let body = Value::Object(body);

        let response = self.lockout.log_in(kind, &body, self.request(&login.path, None, Some(&body))).await?;
        let auth = &response["auth"];
        let Some(token) = auth["client_token"].as_str().filter(|token| !token.is_empty()) else {
            return Err(VaultError::Unavailable("Vault accepted the login but returned no token".into()));
        };

        let token = Arc::new(token.to_owned().into());
        // Vault does not store a batch token, and deletes a single-use token after its use.
        let needs_revocation = auth["token_type"] != "batch" && auth["num_uses"] != 1;
        Ok(SessionToken {
            needs_revocation,
            ..SessionToken::new(token, &auth["lease_duration"], auth["renewable"] == true)
        })
    }

    /// Revokes the token from this session's login, which Vault would otherwise store until it expires.
    pub(super) async fn log_out(&self) -> Result<(), VaultError> {
        let current = self.current.lock().await.take();
        if let Some(current) = current.filter(|current| current.needs_revocation) {
            self.request("auth/token/revoke-self", Some(&current.token), Some(&json!({}))).await?;
        }
        Ok(())
    }

    pub(super) async fn request(
        &self,
        path: &str,
        token: Option<&Arc<Secret>>,
        body: Option<&Value>,
    ) -> Result<Value, VaultError> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let namespace = self.settings.namespace.as_str();
        let token = token.map(|token| token.expose());
        self.connection.request(&VaultRequest { method, path, namespace, token, body }).await
    }
}
