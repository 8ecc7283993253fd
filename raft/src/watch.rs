//! Tracks the readers that wait for a key of the state to change (blocking queries). Dropping a watch unregisters it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::outcome::WatchKey;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of concurrent blocking queries on one server. Each holds a request of a few hundred bytes, which adds
/// up to tens of MiB at most.
pub const WATCHERS_MAX: usize = 32_768;

/// The limit on concurrent blocking queries has been reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this server has reached its limit of {WATCHERS_MAX} concurrent blocking queries")]
pub struct TooManyWatchers;

/// The registered watches, by key.
#[derive(Clone, Default)]
pub(crate) struct Watchers(Arc<Mutex<WatchRegistry>>);

#[derive(Default)]
struct WatchRegistry {
    next: u64,
    by_key: BTreeMap<(WatchKey, u64), oneshot::Sender<()>>,
}

/// A registered watch on one key.
pub(crate) struct Watch {
    watchers: Watchers,
    id: (WatchKey, u64),
    woken: oneshot::Receiver<()>,
}

impl Watchers {
    /// Registers a watch for the next change of `key`.
    pub(crate) fn register(&self, key: WatchKey) -> Result<Watch, TooManyWatchers> {
        let (wake, woken) = oneshot::channel();
        let mut waiting = self.0.lock();
        if waiting.by_key.len() >= WATCHERS_MAX {
            return Err(TooManyWatchers);
        }

        let id = (key, waiting.next);
        waiting.next += 1;
        waiting.by_key.insert(id, wake);
        drop(waiting);
        Ok(Watch { watchers: self.clone(), id, woken })
    }

    /// Wakes the watches on any of the keys in `touched`.
    pub(crate) fn wake(&self, touched: &BTreeSet<WatchKey>) {
        let mut waiting = self.0.lock();
        if waiting.by_key.is_empty() {
            return;
        }

        for key in touched {
            let ids: Vec<_> = waiting.by_key.range((*key, 0)..=(*key, u64::MAX)).map(|(id, _)| *id).collect();
            for id in ids {
                // Sending fails only if the watch was just dropped.
                waiting.by_key.remove(&id).map(|wake| wake.send(()));
            }
        }
    }

    /// Wakes all watches.
    pub(crate) fn wake_all(&self) {
        for wake in std::mem::take(&mut self.0.lock().by_key).into_values() {
            // Sending fails only if the watch was just dropped.
            let _ = wake.send(());
        }
    }

    /// Returns the number of registered watches.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().by_key.len()
    }
}

impl Watch {
    /// Waits until the key changes.
    pub(crate) async fn woken(mut self) {
        // An error means that the sender was dropped. The caller should check the state again in that case too.
        drop((&mut self.woken).await);
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.watchers.0.lock().by_key.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_touched_key_wakes_its_waiters() {
        let watchers = Watchers::default();
        let members = watchers.register(WatchKey::Members).unwrap();
        let issuers = watchers.register(WatchKey::Issuers).unwrap();

        watchers.wake(&BTreeSet::from([WatchKey::Members]));
        members.woken().await;
        assert_eq!(watchers.count(), 1);

        drop(issuers);
        assert_eq!(watchers.count(), 0);
    }

    #[tokio::test]
    async fn watcher_limit_is_enforced_and_woken_watches_free_their_slots() {
        let watchers = Watchers::default();
        let all: Vec<Watch> = (0..WATCHERS_MAX).map(|_| watchers.register(WatchKey::Tokens).unwrap()).collect();
        assert_eq!(watchers.register(WatchKey::Tokens).err(), Some(TooManyWatchers));

        watchers.wake_all();
        for watch in all {
            watch.woken().await;
        }

        watchers.register(WatchKey::Tokens).unwrap();
        assert_eq!(watchers.count(), 0);
    }
}
