//! The token with which Vault is asked. One that can be renewed is; where an auth method gives them, the next one is taken before it ends.

use std::{sync::Arc, time::Duration};

use reqwest::Method;
use serde_json::{Map, Value, json};
use tokio::{sync::Mutex, time::Instant};

use super::{
    connection::{Asked, Connection, Trouble, read},
    settings::{Login, VaultSettings},
};
use crate::provider::outside::secret::Secret;

/// A token that is renewed, and comes back with less than this, is near the end that its maker has set.
const WORTH_RENEWING: Duration = Duration::from_secs(60);
/// The longest life that is counted.
const LIFE_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The access of one server to a Vault.
pub(super) struct Session {
    settings: Arc<VaultSettings>,
    connection: Arc<Connection>,
    held: Mutex<Option<Held>>,
}

struct Held {
    token: Arc<Secret>,
    /// When half of its life is over; `None`: it does not end, or others renew it.
    renew_at: Option<Instant>,
    ends_at: Option<Instant>,
    is_renewable: bool,
}

impl Held {
    fn new(token: Arc<Secret>, life: &Value, is_renewable: bool) -> Self {
        let life = Duration::from_secs(life.as_u64().unwrap_or_default()).min(LIFE_MAX);
        let now = Instant::now();
        let (renew_at, ends_at) = match life.is_zero() {
            true => (None, None),
            false => (Some(now + life / 2), Some(now + life)),
        };
        Self { token, renew_at, ends_at, is_renewable }
    }
}

impl Session {
    pub(super) fn new(settings: Arc<VaultSettings>, connection: Arc<Connection>) -> Self {
        Self { settings, connection, held: Mutex::const_new(None) }
    }

    /// The token to ask with.
    pub(super) async fn token(&self) -> Result<Arc<Secret>, Trouble> {
        if let Login::TokenFile(path) = &self.settings.login {
            let text = read(path.as_ref()).await?;
            return Ok(Arc::new(text.trim().to_owned().into()));
        }
        let mut held = self.held.lock().await;
        if let Some(held) = held.as_ref() {
            return Ok(held.token.clone());
        }
        let new = self.log_in().await?;
        let token = new.token.clone();
        *held = Some(new);
        Ok(token)
    }

    /// Forgets a token that is refused; `false`: there is no other way to get one than an operator's.
    pub(super) async fn forget(&self, refused: &Arc<Secret>) -> bool {
        let mut held = self.held.lock().await;
        held.take_if(|held| Arc::ptr_eq(&held.token, refused));
        matches!(self.settings.login, Login::Method { .. })
    }

    /// Whether the token may look at itself. OpenBao refuses a token that it does not know in the same words as one without a right.
    pub(super) async fn knows_itself(&self) -> bool {
        let Ok(token) = self.token().await else { return false };
        self.ask("auth/token/lookup-self", Some(&token), None).await.is_ok()
    }

    /// Renews the token when half of its life is over.
    pub(super) async fn keep(&self) -> Result<(), Trouble> {
        let token = self.token().await?;
        let mut held = self.held.lock().await;
        let Some(due) = held.as_ref().filter(|held| held.renew_at.is_some_and(|at| at <= Instant::now())) else {
            return Ok(());
        };
        let is_own = matches!(self.settings.login, Login::Method { .. });
        if due.is_renewable {
            match self.ask("auth/token/renew-self", Some(&token), Some(&json!({}))).await {
                Ok(answer) => {
                    let auth = &answer["auth"];
                    let renewed = Held::new(token, &auth["lease_duration"], auth["renewable"] == true);
                    let is_ending = renewed.ends_at.is_some_and(|at| at <= Instant::now() + WORTH_RENEWING);
                    *held = Some(renewed);
                    if !is_ending || !is_own {
                        return Ok(());
                    }
                }
                Err(Trouble::Unknown { .. } | Trouble::Forbidden { .. } | Trouble::Refused { .. }) if is_own => {}
                Err(trouble) => return Err(trouble),
            }
        }
        if is_own {
            *held = Some(self.log_in().await?);
            return Ok(());
        }
        let left = held.as_ref().and_then(|held| held.ends_at).map(|at| at.saturating_duration_since(Instant::now()));
        Err(Trouble::Away(format!(
            "its Token cannot be renewed and ends in {} minutes: write another one with `carrack ca config Token=@FILE`, or use AuthMethod",
            left.unwrap_or_default().as_secs() / 60
        )))
    }

    async fn log_in(&self) -> Result<Held, Trouble> {
        match &self.settings.login {
            Login::Unset => Err(Trouble::Away("no Token and no AuthMethod is configured".into())),
            Login::TokenFile(path) => {
                let text = read(path.as_ref()).await?;
                Ok(Held::new(Arc::new(text.trim().to_owned().into()), &Value::Null, false))
            }
            Login::Token(token) => {
                let token = Arc::new(token.clone());
                let found = self.ask("auth/token/lookup-self", Some(&token), None).await;
                match found {
                    Ok(found) => Ok(Held::new(token, &found["data"]["ttl"], found["data"]["renewable"] == true)),
                    // A token may not be allowed to look at itself, and work all the same.
                    Err(Trouble::Forbidden { .. }) => Ok(Held::new(token, &Value::Null, false)),
                    Err(trouble) => Err(trouble),
                }
            }
            Login::Method { .. } => {
                let login = self.settings.login.method().map_err(Trouble::Away)?;
                let login = login.ok_or_else(|| Trouble::Away("no AuthMethod is configured".into()))?;
                let given = login.given.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value)));
                let mut body: Map<String, Value> = given.collect();
                for (name, path) in login.in_files {
                    body.insert(name.into(), read(path.as_ref()).await?.trim().into());
                }
                let answer = self.ask(&login.path, None, Some(&Value::Object(body))).await?;
                let auth = &answer["auth"];
                let token = auth["client_token"].as_str().filter(|token| !token.is_empty());
                let token = token.ok_or_else(|| Trouble::Away("it accepts the login and gives no token".into()))?;
                let token = Arc::new(token.to_owned().into());
                Ok(Held::new(token, &auth["lease_duration"], auth["renewable"] == true))
            }
        }
    }

    async fn ask(&self, path: &str, token: Option<&Arc<Secret>>, body: Option<&Value>) -> Result<Value, Trouble> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let (namespace, token) = (self.settings.namespace.as_str(), token.map(|token| token.expose()));
        self.connection.ask(&Asked { method, path, namespace, token, body }).await
    }
}
