//! Caches the key sets of identity providers. Each endpoint has at most one fetch in progress, which all logins share.
//! The fetch runs in its own task, so it completes even if the login that started it is cancelled.

mod fetch;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::access::login::METHODS_MAX;
use carrack_base::{
    jwt::token::{SignedToken, VerifiedPayload},
    log,
};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

pub(crate) use self::fetch::KeyEndpoint;
use self::fetch::ProviderKeys;
use super::{KeySource, static_keys};
use crate::auth::{
    endpoint::RemoteEndpoint,
    oidc::discovery::ProviderMetadata,
    provider_client::{HttpsProviders, ProviderClientFactory},
};

/// The age at which a login triggers a background refresh of cached keys, so that a key that the provider has withdrawn
/// stops working.
const REFRESH_AFTER: Duration = Duration::from_secs(300);
/// Keys that could not be refreshed are discarded at this age.
const KEY_AGE_MAX: Duration = Duration::from_secs(3600);
/// The minimum interval between fetches while keys are cached. It is needed because anonymous clients can trigger a
/// fetch with an unknown key ID.
const FETCH_PAUSE: Duration = Duration::from_secs(10);
/// The minimum interval between fetches while no keys are cached, during which every login fails.
const FETCH_PAUSE_WITHOUT_KEYS: Duration = Duration::from_secs(2);
/// Maximum number of cached endpoints. Each auth method has at most one.
const ENDPOINTS_MAX: usize = METHODS_MAX;

/// The reason why a token's signature was not verified.
#[derive(Debug, PartialEq, Eq)]
pub enum VerifyError {
    /// The available keys do not verify the token.
    Refused(String),
    /// No keys are available. The login may succeed later.
    Unavailable(String),
}

impl VerifyError {
    pub(super) fn refused(reason: impl std::error::Error) -> Self {
        Self::Refused(reason.to_string())
    }
}

/// A token with a valid signature.
pub(crate) struct VerifiedToken<'a> {
    pub(crate) payload: VerifiedPayload<'a>,
    /// The `issuer` of the OIDC discovery document through which the key was found.
    pub(crate) discovered_issuer: Option<String>,
}

#[derive(Clone, Default)]
struct FetchState {
    /// The result of the last successful fetch, and when it finished.
    keys: Option<(Arc<ProviderKeys>, Instant)>,
    /// When the last fetch finished, successfully or not.
    finished_at: Option<Instant>,
    /// The error of the last fetch, if it failed.
    error: Option<String>,
    is_fetching: bool,
}

impl FetchState {
    fn keys_newer_than(&self, age: Duration) -> Option<&ProviderKeys> {
        self.keys.as_ref().filter(|(_, fetched_at)| fetched_at.elapsed() < age).map(|(keys, _)| &**keys)
    }

    fn may_fetch(&self) -> bool {
        let pause = if self.keys_newer_than(KEY_AGE_MAX).is_some() { FETCH_PAUSE } else { FETCH_PAUSE_WITHOUT_KEYS };
        !self.is_fetching && self.finished_at.is_none_or(|finished_at| finished_at.elapsed() >= pause)
    }

    fn unavailable(&self, endpoint: &KeyEndpoint) -> VerifyError {
        let error = self.error.as_deref().unwrap_or("no request for the JWKS has completed yet");
        VerifyError::Unavailable(format!("the keys at {endpoint} cannot be fetched: {error}"))
    }

    fn metadata(&self) -> Option<Arc<ProviderMetadata>> {
        self.keys_newer_than(KEY_AGE_MAX)?.metadata.clone()
    }

    fn verify<'a>(&self, endpoint: &KeyEndpoint, token: &SignedToken<'a>) -> Result<VerifiedToken<'a>, VerifyError> {
        let provider = self.keys_newer_than(KEY_AGE_MAX).ok_or_else(|| self.unavailable(endpoint))?;
        let discovered_issuer = provider.metadata.as_ref().map(|metadata| metadata.issuer.clone());

        match (provider.keys.verify(token), &self.error) {
            (Ok(payload), _) => Ok(VerifiedToken { payload, discovered_issuer }),
            (Err(reason), None) => Err(VerifyError::Refused(reason.to_string())),
            (Err(reason), Some(error)) => Err(VerifyError::Refused(format!(
                "{reason}; the cached keys may be outdated, because refreshing them from {endpoint} failed: {error}"
            ))),
        }
    }
}

struct CacheEntry {
    state: watch::Sender<FetchState>,
    used_at: Instant,
}

/// A cache of the key sets of all auth methods with `JWKSURL` or `OIDCDiscoveryURL`.
pub struct JwksCache {
    factory: Arc<dyn ProviderClientFactory>,
    entries: Mutex<BTreeMap<KeyEndpoint, CacheEntry>>,
}

impl Default for JwksCache {
    fn default() -> Self {
        Self::new(Arc::new(HttpsProviders))
    }
}

impl JwksCache {
    pub fn new(factory: Arc<dyn ProviderClientFactory>) -> Self {
        Self { factory, entries: Mutex::default() }
    }

    /// Returns a provider's discovery document, which is refreshed and discarded together with its keys.
    pub(crate) async fn discover(&self, provider: &RemoteEndpoint) -> Result<Arc<ProviderMetadata>, VerifyError> {
        let endpoint = KeyEndpoint::Discovery(provider.clone());
        let state = self.state_of(&endpoint);
        let is_stale = state.borrow().keys_newer_than(REFRESH_AFTER).is_none();
        if is_stale {
            start_fetch(&endpoint, &state, self.factory.clone());
        }

        let mut updates = state.subscribe();
        let latest = updates.wait_for(|state| !state.is_fetching || state.metadata().is_some()).await;
        let latest = latest.expect("`state` keeps the channel open");
        latest.metadata().ok_or_else(|| latest.unavailable(&endpoint))
    }

    /// Verifies the signature. A login waits for a fetch only if no cached key verifies its token.
    pub(crate) async fn verify<'a>(
        &self,
        source: &KeySource,
        token: &SignedToken<'a>,
    ) -> Result<VerifiedToken<'a>, VerifyError> {
        let endpoint = match source {
            KeySource::Static(texts) => {
                let keys = static_keys(texts).map_err(VerifyError::refused)?;
                let payload = keys.verify(token).map_err(VerifyError::refused)?;
                return Ok(VerifiedToken { payload, discovered_issuer: None });
            }
            KeySource::Remote(endpoint) => endpoint,
        };

        let state = self.state_of(endpoint);
        let cached = state.borrow().clone();
        let result = cached.verify(endpoint, token);

        // A bad signature also triggers a fetch: a provider may replace a key and keep its ID, or use no IDs.
        if result.is_err() || cached.keys_newer_than(REFRESH_AFTER).is_none() {
            start_fetch(endpoint, &state, self.factory.clone());
        }
        if result.is_ok() {
            return result;
        }

        let mut updates = state.subscribe();
        let latest =
            updates.wait_for(|state| !state.is_fetching).await.expect("`state` keeps the channel open").clone();
        if latest.finished_at == cached.finished_at { result } else { latest.verify(endpoint, token) }
    }

    /// Finds or creates the cache entry for an endpoint, and evicts the least recently used entry if the cache is full.
    fn state_of(&self, endpoint: &KeyEndpoint) -> watch::Sender<FetchState> {
        let mut entries = self.entries.lock();
        if entries.len() >= ENDPOINTS_MAX
            && !entries.contains_key(endpoint)
            && let Some(oldest) = entries.iter().min_by_key(|(_, entry)| entry.used_at).map(|(key, _)| key.clone())
        {
            entries.remove(&oldest);
        }

        let used_at = Instant::now();
        let entry = entries
            .entry(endpoint.clone())
            .or_insert_with(|| CacheEntry { state: watch::Sender::new(FetchState::default()), used_at });
        entry.used_at = used_at;
        entry.state.clone()
    }
}

/// Starts a background fetch of the endpoint's keys, unless one is in progress or finished recently.
fn start_fetch(endpoint: &KeyEndpoint, state: &watch::Sender<FetchState>, factory: Arc<dyn ProviderClientFactory>) {
    let is_started = state.send_if_modified(|state| {
        let may_fetch = state.may_fetch();
        state.is_fetching |= may_fetch;
        may_fetch
    });
    if !is_started {
        return;
    }

    let endpoint = endpoint.clone();
    let state = state.clone();
    tokio::spawn(async move {
        // The inner task turns a panic into an error, which would otherwise leave `is_fetching` set forever.
        let result = match tokio::spawn(endpoint.clone().fetch(factory)).await {
            Ok(fetched) => fetched.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = &result {
            log::warn!(url = %endpoint, error, "cannot fetch the keys of an auth method");
        }

        let now = Instant::now();
        state.send_modify(|state| {
            match result {
                Ok(keys) => {
                    state.keys = Some((Arc::new(keys), now));
                    state.error = None;
                }
                Err(error) => state.error = Some(error),
            }
            state.finished_at = Some(now);
            state.is_fetching = false;
        });
    });
}

#[cfg(test)]
mod tests;
