//! A concurrency limit with one queue for each key, so that one key's backlog does not delay another key.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

type Semaphores<K> = Arc<Mutex<BTreeMap<K, Arc<Semaphore>>>>;

/// One semaphore for each key that holds a permit or waits for one. The caller must bound the number of waiters.
pub struct KeyedSemaphore<K> {
    permits_per_key: usize,
    semaphores: Semaphores<K>,
}

/// Dropping the permit releases it. Dropping a key's last permit deletes the key's semaphore.
#[must_use]
pub struct KeyedSemaphorePermit<K: Ord> {
    semaphores: Semaphores<K>,
    key: K,
    /// `None` while the request waits.
    permit: Option<OwnedSemaphorePermit>,
}

impl<K: Clone + Ord> KeyedSemaphore<K> {
    pub fn new(permits_per_key: usize) -> Self {
        Self { permits_per_key, semaphores: Arc::default() }
    }

    /// Waits for a permit of `key`, behind the earlier requests for that key. The future may be cancelled.
    pub async fn acquire(&self, key: K) -> KeyedSemaphorePermit<K> {
        // The guard is created first, so that it also cleans up after a cancelled wait.
        let mut guard = KeyedSemaphorePermit { semaphores: self.semaphores.clone(), key: key.clone(), permit: None };

        let new_semaphore = || Arc::new(Semaphore::new(self.permits_per_key));
        let semaphore = self.semaphores.lock().entry(key).or_insert_with(new_semaphore).clone();

        guard.permit = Some(semaphore.acquire_owned().await.expect("the semaphore is never closed"));
        guard
    }

    /// Returns whether no key holds a permit or waits for one.
    pub fn is_empty(&self) -> bool {
        self.semaphores.lock().is_empty()
    }
}

impl<K: Ord> Drop for KeyedSemaphorePermit<K> {
    fn drop(&mut self) {
        drop(self.permit.take());

        // Every other permit and every waiter has a reference to the semaphore.
        let mut semaphores = self.semaphores.lock();
        if semaphores.get(&self.key).is_some_and(|semaphore| Arc::strong_count(semaphore) == 1) {
            semaphores.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_key_waits_only_for_its_own_permits() {
        let semaphore = KeyedSemaphore::new(1);
        let first = semaphore.acquire("a").now_or_never().unwrap();

        let mut waiting = pin!(semaphore.acquire("a"));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(semaphore.acquire("b").now_or_never().is_some());

        drop(first);
        assert!(semaphore.acquire("a").now_or_never().is_none(), "a later request must not pass the waiting one");
        assert!(waiting.now_or_never().is_some());
        assert!(semaphore.is_empty());
    }

    #[test]
    fn a_cancelled_wait_leaves_no_semaphore() {
        let semaphore = KeyedSemaphore::new(1);
        let first = semaphore.acquire("a").now_or_never().unwrap();
        let mut waiting = Box::pin(semaphore.acquire("a"));
        assert!(waiting.as_mut().now_or_never().is_none());

        drop(first);
        assert!(!semaphore.is_empty());

        drop(waiting);
        assert!(semaphore.is_empty());
    }
}
