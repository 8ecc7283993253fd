//! The public keys of platforms: asked for when a login needs them, and kept for a while.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_host::log;
use carrack_outside::platform::remote::{Remote, body_of, failed};
use jsonwebtoken::DecodingKey;
use serde_json::Value;
use tokio::{sync::Semaphore, time::Instant};

use super::jwt::{KeySource, given_keys};

/// Keys are asked for again after this, so that a key that the platform has withdrawn counts no longer.
const FRESH_FOR: Duration = Duration::from_secs(300);
/// A token of a key that is not known makes it ask at once, but not more often than this.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Keys that cannot be asked for are taken for so long.
const KEPT_FOR: Duration = Duration::from_secs(3600);
/// A platform that does not answer in this time is away.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The longest answer.
const ANSWER_BYTES_MAX: usize = 256 * 1024;
/// How many platforms are asked at once.
const ASKED_AT_ONCE: usize = 8;
/// How many key sets are kept: one for each auth method.
const KEPT_MAX: usize = 256;

/// Public keys, some with their ids.
#[derive(Clone, Default)]
pub(super) struct KeySet(Vec<(Option<String>, DecodingKey)>);

impl KeySet {
    pub(super) fn add(&mut self, id: Option<String>, key: DecodingKey) {
        self.0.push((id, key));
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The key of this id, and those that have none; all of them for a token that names none.
    pub(super) fn candidates<'a>(&'a self, id: Option<&'a str>) -> impl Iterator<Item = &'a DecodingKey> {
        let fits = move |own: &Option<String>| own.is_none() || id.is_none_or(|id| own.as_deref() == Some(id));
        self.0.iter().filter(move |(own, _)| fits(own)).map(|(_, key)| key)
    }

    fn has(&self, id: Option<&str>) -> bool {
        self.candidates(id).next().is_some()
    }
}

struct Kept {
    keys: Arc<KeySet>,
    at: Instant,
}

/// The keys of every method that has them behind a URL.
pub(in crate::http) struct PlatformKeys {
    kept: Mutex<BTreeMap<Remote, Kept>>,
    places: Semaphore,
}

impl Default for PlatformKeys {
    fn default() -> Self {
        Self { kept: Mutex::default(), places: Semaphore::new(ASKED_AT_ONCE) }
    }
}

impl PlatformKeys {
    /// The keys of a method, by which a token of the key `id` is to be verified.
    pub(super) async fn of(&self, source: &KeySource, id: Option<&str>) -> Result<Arc<KeySet>, String> {
        let (remote, is_discovery) = match source {
            KeySource::Given(texts) => return given_keys(texts).map(Arc::new).map_err(|error| error.to_string()),
            KeySource::Url(remote) => (remote, false),
            KeySource::Discovery(remote) => (remote, true),
        };
        let known = |least: Duration| {
            let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
            kept.get(remote).filter(|kept| kept.at.elapsed() < least).map(|kept| kept.keys.clone())
        };
        let is_enough = |keys: &Arc<KeySet>| keys.has(id);
        if let Some(keys) = known(FRESH_FOR).filter(is_enough).or_else(|| known(ASK_AGAIN_AFTER)) {
            return Ok(keys);
        }
        let place = self.places.try_acquire().map_err(|_| "too many platforms are being asked for their keys")?;
        let asked = ask(remote, is_discovery).await;
        drop(place);
        match asked {
            Ok(keys) => {
                let (keys, at) = (Arc::new(keys), Instant::now());
                let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
                kept.retain(|_, kept| kept.at.elapsed() < KEPT_FOR);
                if kept.len() < KEPT_MAX {
                    kept.insert(remote.clone(), Kept { keys: keys.clone(), at });
                }
                Ok(keys)
            }
            Err(why) => match known(KEPT_FOR) {
                Some(keys) => {
                    log::warn!(
                        url = remote.url,
                        why,
                        "the keys of an auth method cannot be asked for: those from before count"
                    );
                    Ok(keys)
                }
                None => Err(format!("the keys at {} cannot be asked for: {why}", remote.url)),
            },
        }
    }
}

async fn ask(remote: &Remote, is_discovery: bool) -> Result<KeySet, String> {
    let client = remote.client(ANSWER_WITHIN)?;
    let mut url = remote.url.clone();
    if is_discovery {
        let about = get(&client, &format!("{}/.well-known/openid-configuration", url.trim_end_matches('/'))).await?;
        let about: Value = serde_json::from_str(&about).map_err(|_| "the OpenID configuration is no JSON")?;
        if about["issuer"].as_str().map(|issuer| issuer.trim_end_matches('/')) != Some(url.trim_end_matches('/')) {
            return Err("the OpenID configuration there is of another issuer".into());
        }
        url = about["jwks_uri"].as_str().ok_or("the OpenID configuration has no jwks_uri")?.to_owned();
        Remote { url: url.clone(), ca: None }.check()?;
    }
    let mut keys = KeySet::default();
    keys.add_set(&get(&client, &url).await?)?;
    Ok(keys)
}

async fn get(client: &reqwest::Client, url: &str) -> Result<String, String> {
    let answer = client.get(url).send().await.map_err(failed)?;
    if !answer.status().is_success() {
        return Err(format!("the answer has the status {}", answer.status().as_u16()));
    }
    String::from_utf8(body_of(answer, ANSWER_BYTES_MAX).await?).map_err(|_| "the answer is no text".into())
}
