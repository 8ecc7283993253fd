//! Shares one serialized list of all tokens among concurrent requests. With 20,000 tokens the list is several
//! megabytes, and every token change wakes all blocking queries on it.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use carrack_authority::{State, WatchKey, id::Revision};
use serde::Serialize;
use tokio::{
    sync::{Mutex, watch},
    task::yield_now,
    time::{Instant, sleep_until},
};

use crate::http::error::HttpError;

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
    rest_until: watch::Sender<Instant>,
}

impl Default for TokenListCache {
    fn default() -> Self {
        Self { last: Mutex::default(), rest_until: watch::Sender::new(Instant::now()) }
    }
}

impl TokenListCache {
    /// Waits until blocking queries may get a new list. Returns whether it had to wait.
    pub(crate) async fn throttle(&self) -> bool {
        let until = *self.rest_until.borrow();
        let waits = until > Instant::now();
        if waits {
            sleep_until(until).await;
        }
        waits
    }

    /// Returns the token list for `state`, either from the cache or by serializing `rows`.
    pub(crate) async fn list<R: Serialize>(
        &self,
        state: &State,
        is_pretty: bool,
        rows: impl FnOnce() -> Vec<R>,
    ) -> Result<Arc<Vec<u8>>, HttpError> {
        let now = Instant::now();
        let (tokens, policies) = (state.modified(&WatchKey::Tokens), state.modified(&WatchKey::Policies));
        let version = TokenListVersion { tokens, policies, is_pretty, at: now };
        // Hold the lock while serializing, so that concurrent requests reuse the result.
        let mut last = self.last.lock().await;
        let is_same = |last: &TokenListVersion| {
            TokenListVersion { at: last.at, ..version } == *last && now.duration_since(last.at) < CACHE_TTL
        };
        if let Some(list) = last.as_ref().filter(|(last, _)| is_same(last)).and_then(|(_, list)| list.upgrade()) {
            return Ok(list);
        }
        let list = Arc::new(if is_pretty {
            crate::http::response::to_json(&rows(), true)
        } else {
            serialize_in_chunks(&rows()).await
        }?);
        if list.len() >= LARGE_LIST_BYTES {
            self.rest_until.send_replace(now + CACHE_TTL);
        }
        *last = Some((version, Arc::downgrade(&list)));
        Ok(list)
    }
}

/// Serializes `rows` as a JSON array, and yields to the runtime between chunks.
async fn serialize_in_chunks<R: Serialize>(rows: &[R]) -> Result<Vec<u8>, HttpError> {
    let mut list = vec![b'['];
    for part in rows.chunks(ROWS_PER_CHUNK) {
        let written = crate::http::response::to_json(&part, false)?;
        if list.len() > 1 {
            list.push(b',');
        }
        list.extend_from_slice(&written[1..written.len() - 1]);
        yield_now().await;
    }
    list.push(b']');
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_list_is_written_once_for_those_who_ask_together_and_kept_no_longer() {
        let (lists, state) = (TokenListCache::default(), State::default());
        let first = lists.list(&state, false, || vec![1, 2]).await.unwrap();
        assert_eq!(*first, b"[1,2]");
        let again = lists.list(&state, false, || -> Vec<u8> { panic!("it is there") }).await.unwrap();
        assert!(Arc::ptr_eq(&first, &again));
        assert_eq!(*lists.list(&state, true, || vec![3]).await.unwrap(), b"[\n    3\n]\n");
        drop((first, again));
        assert_eq!(*lists.list(&state, false, || vec![4]).await.unwrap(), b"[4]");
        assert!(!lists.throttle().await, "it is short");
    }

    #[tokio::test(start_paused = true)]
    async fn many_rows_are_one_array_and_a_long_list_makes_who_waits_for_changes_rest() {
        let (lists, state) = (TokenListCache::default(), State::default());
        let rows: Vec<usize> = (0..200_000).collect();
        let list = lists.list(&state, false, || rows.clone()).await.unwrap();
        assert_eq!(serde_json::from_slice::<Vec<usize>>(&list).unwrap(), rows);
        assert_eq!(*lists.list(&state, true, Vec::<u8>::new).await.unwrap(), b"[]\n");
        let began = Instant::now();
        assert!(lists.throttle().await);
        assert_eq!(began.elapsed(), CACHE_TTL);
        assert!(!lists.throttle().await);
    }
}
