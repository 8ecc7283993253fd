//! The list of all tokens, made once for everybody who asks for the same at the same time: with twenty thousand tokens it has megabytes, and
//! each change of a token is news for every blocking query about them.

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

/// How long a list stands for the present: tokens end by time too.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// From so many bytes on, blocking queries get at most one new list each [`FRESH_FOR`].
const LONG_MIN: usize = 1 << 20;
/// So many rows are written at once; others have work too.
const ROWS_AT_ONCE: usize = 256;

/// What a list was made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Made {
    tokens: Revision,
    policies: Revision,
    is_pretty: bool,
    at: Instant,
}

/// The list that was made last. It is kept for as long as somebody is being sent it.
pub(crate) struct SharedLists {
    last: Mutex<Option<(Made, Weak<Vec<u8>>)>>,
    /// Until when no other long one is made for who waits for changes.
    rest_until: watch::Sender<Instant>,
}

impl Default for SharedLists {
    fn default() -> Self {
        Self { last: Mutex::default(), rest_until: watch::Sender::new(Instant::now()) }
    }
}

impl SharedLists {
    /// Waits until who waits for changes may have another list; whether it had to wait.
    pub(crate) async fn rest(&self) -> bool {
        let until = *self.rest_until.borrow();
        let waits = until > Instant::now();
        if waits {
            sleep_until(until).await;
        }
        waits
    }

    /// The list of this state: one that was just made, or `rows`, written now.
    pub(crate) async fn list<R: Serialize>(
        &self,
        state: &State,
        is_pretty: bool,
        rows: impl FnOnce() -> Vec<R>,
    ) -> Result<Arc<Vec<u8>>, HttpError> {
        let now = Instant::now();
        let (tokens, policies) = (state.modified(&WatchKey::Tokens), state.modified(&WatchKey::Policies));
        let made = Made { tokens, policies, is_pretty, at: now };
        // Held while it is written: who comes meanwhile gets the same.
        let mut last = self.last.lock().await;
        let is_same = |last: &Made| Made { at: last.at, ..made } == *last && now.duration_since(last.at) < FRESH_FOR;
        if let Some(list) = last.as_ref().filter(|(last, _)| is_same(last)).and_then(|(_, list)| list.upgrade()) {
            return Ok(list);
        }
        let list =
            Arc::new(if is_pretty { crate::http::response::to_json(&rows(), true) } else { in_parts(&rows()).await }?);
        if list.len() >= LONG_MIN {
            self.rest_until.send_replace(now + FRESH_FOR);
        }
        *last = Some((made, Arc::downgrade(&list)));
        Ok(list)
    }
}

/// Rows as a JSON array, written some at a time.
async fn in_parts<R: Serialize>(rows: &[R]) -> Result<Vec<u8>, HttpError> {
    let mut list = vec![b'['];
    for part in rows.chunks(ROWS_AT_ONCE) {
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
        let (lists, state) = (SharedLists::default(), State::default());
        let first = lists.list(&state, false, || vec![1, 2]).await.unwrap();
        assert_eq!(*first, b"[1,2]");
        let again = lists.list(&state, false, || -> Vec<u8> { panic!("it is there") }).await.unwrap();
        assert!(Arc::ptr_eq(&first, &again));
        assert_eq!(*lists.list(&state, true, || vec![3]).await.unwrap(), b"[\n    3\n]\n");
        drop((first, again));
        assert_eq!(*lists.list(&state, false, || vec![4]).await.unwrap(), b"[4]");
        assert!(!lists.rest().await, "it is short");
    }

    #[tokio::test(start_paused = true)]
    async fn many_rows_are_one_array_and_a_long_list_makes_who_waits_for_changes_rest() {
        let (lists, state) = (SharedLists::default(), State::default());
        let rows: Vec<usize> = (0..200_000).collect();
        let list = lists.list(&state, false, || rows.clone()).await.unwrap();
        assert_eq!(serde_json::from_slice::<Vec<usize>>(&list).unwrap(), rows);
        assert_eq!(*lists.list(&state, true, Vec::<u8>::new).await.unwrap(), b"[]\n");
        let began = Instant::now();
        assert!(lists.rest().await);
        assert_eq!(began.elapsed(), FRESH_FOR);
        assert!(!lists.rest().await);
    }
}
