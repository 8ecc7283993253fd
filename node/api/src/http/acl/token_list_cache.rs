//! Shares one serialized list of all tokens among concurrent requests. With 20,000 tokens the list is several
//! megabytes, and every token change wakes all blocking queries on it.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use carrack_authority::{State, WatchKey, id::Revision};
use carrack_http::error::HttpError;
use serde::Serialize;
use tokio::{
    sync::{Mutex, watch},
    task::yield_now,
    time::{Instant, sleep_until},
};

/// How long a cached list is valid. Tokens also expire without any change to the state.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// If the serialized token list has at least this many bytes, blocking queries get at most one new list per
/// [`CACHE_TTL`].
const LARGE_LIST_BYTES: usize = 1 << 20;
/// The number of rows to serialize before yielding to other tasks.
const ROWS_PER_CHUNK: usize = 256;

/// The state revisions, format and time for which a list was serialized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TokenListVersion {
    tokens: Revision,
    policies: Revision,
    is_pretty: bool,
    at: Instant,
}

/// A cache of the most recent token list. The list stays in memory only while a response is sending it.
pub(crate) struct TokenListCache {
    last: Mutex<Option<(TokenListVersion, Weak<Vec<u8>>)>>,
    /// The time until which blocking queries must wait before another large list is serialized.
    throttled_until: watch::Sender<Instant>,
}

impl Default for TokenListCache {
    fn default() -> Self {
        Self { last: Mutex::default(), throttled_until: watch::Sender::new(Instant::now()) }
    }
}

impl TokenListCache {
    /// Waits until blocking queries may get a new list. Returns whether it had to wait.
    pub(crate) async fn throttle(&self) -> bool {
        let until = *self.throttled_until.borrow();
        let must_wait = until > Instant::now();
        if must_wait {
            sleep_until(until).await;
        }
        must_wait
    }

    /// Returns the token list for `state`, either from the cache or by serializing `rows`.
    pub(crate) async fn list<R: Serialize>(
        &self,
        state: &State,
        is_pretty: bool,
        rows: impl FnOnce() -> Vec<R>,
    ) -> Result<Arc<Vec<u8>>, HttpError> {
        let now = Instant::now();
        let tokens = state.modified(&WatchKey::Tokens);
        let policies = state.modified(&WatchKey::Policies);
        let version = TokenListVersion { tokens, policies, is_pretty, at: now };

        // Hold the lock while serializing, so that concurrent requests reuse the result.
        let mut last = self.last.lock().await;
        let is_current = |last: &TokenListVersion| {
            TokenListVersion { at: last.at, ..version } == *last && now.duration_since(last.at) < CACHE_TTL
        };
        if let Some(list) = last.as_ref().filter(|(last, _)| is_current(last)).and_then(|(_, list)| list.upgrade()) {
            return Ok(list);
        }

        let list = Arc::new(if is_pretty {
            carrack_http::response::to_json(&rows(), true)
        } else {
            serialize_in_chunks(&rows()).await
        }?);
        if list.len() >= LARGE_LIST_BYTES {
            self.throttled_until.send_replace(now + CACHE_TTL);
        }
        *last = Some((version, Arc::downgrade(&list)));
        Ok(list)
    }
}

/// Serializes `rows` as a JSON array, and yields to the runtime between chunks.
async fn serialize_in_chunks<R: Serialize>(rows: &[R]) -> Result<Vec<u8>, HttpError> {
    let mut list = vec![b'['];
    for chunk in rows.chunks(ROWS_PER_CHUNK) {
        let json = carrack_http::response::to_json(&chunk, false)?;
        if list.len() > 1 {
            list.push(b',');
        }
        list.extend_from_slice(&json[1..json.len() - 1]);
        yield_now().await;
    }
    list.push(b']');
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn list_is_shared_only_while_a_response_holds_it() {
        let cache = TokenListCache::default();
        let state = State::default();

        let first = cache.list(&state, false, || vec![1, 2]).await.unwrap();
        assert_eq!(*first, b"[1,2]");

        let cached = cache.list(&state, false, || -> Vec<u8> { panic!("the list should be cached") }).await.unwrap();
        assert!(Arc::ptr_eq(&first, &cached));
        assert_eq!(*cache.list(&state, true, || vec![3]).await.unwrap(), b"[\n    3\n]\n");

        drop((first, cached));
        assert_eq!(*cache.list(&state, false, || vec![4]).await.unwrap(), b"[4]");
        assert!(!cache.throttle().await, "a small list should not be throttled");
    }

    #[tokio::test(start_paused = true)]
    async fn large_list_is_one_json_array_and_throttles_blocking_queries() {
        let cache = TokenListCache::default();
        let state = State::default();
        let rows: Vec<usize> = (0..200_000).collect();

        let list = cache.list(&state, false, || rows.clone()).await.unwrap();
        assert_eq!(serde_json::from_slice::<Vec<usize>>(&list).unwrap(), rows);
        assert_eq!(*cache.list(&state, true, Vec::<u8>::new).await.unwrap(), b"[]\n");

        let start = Instant::now();
        assert!(cache.throttle().await);
        assert_eq!(start.elapsed(), CACHE_TTL);
        assert!(!cache.throttle().await);
    }
}
