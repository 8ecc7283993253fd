//! Counts the resources that each key holds, and refuses a request that would exceed a limit.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

/// The number of permits that each key holds. A key without permits uses no memory.
pub struct KeyedCounter<K> {
    counts: Arc<Mutex<BTreeMap<K, usize>>>,
}

/// One unit of each of its keys. Dropping the permit returns them.
#[must_use]
pub struct CounterPermit<K: Ord> {
    counts: Arc<Mutex<BTreeMap<K, usize>>>,
    keys: Vec<K>,
}

/// The key that already holds as many permits as its limit allows.
#[derive(Debug, PartialEq, Eq)]
pub struct LimitReached<K> {
    pub key: K,
    pub limit: usize,
}

impl<K> Default for KeyedCounter<K> {
    fn default() -> Self {
        Self { counts: Arc::default() }
    }
}

impl<K: Clone + Ord> KeyedCounter<K> {
    /// Takes one unit of every key, or of none. The error names the first key that is at its limit.
    pub fn try_acquire(&self, limits: &[(K, usize)]) -> Result<CounterPermit<K>, LimitReached<K>> {
        let mut counts = self.counts.lock();
        for (key, limit) in limits {
            if counts.get(key).copied().unwrap_or_default() >= *limit {
                return Err(LimitReached { key: key.clone(), limit: *limit });
            }
        }

        let keys: Vec<K> = limits.iter().map(|(key, _)| key.clone()).collect();
        for key in &keys {
            *counts.entry(key.clone()).or_default() += 1;
        }
        Ok(CounterPermit { counts: self.counts.clone(), keys })
    }

    /// Returns whether no key holds a permit.
    pub fn is_empty(&self) -> bool {
        self.counts.lock().is_empty()
    }
}

impl<K: Ord> Drop for CounterPermit<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();

        for key in &self.keys {
            let Some(count) = counts.get_mut(key) else { continue };
            *count -= 1;
            if *count == 0 {
                counts.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_request_takes_no_unit_of_its_other_keys() {
        let counter = KeyedCounter::default();
        let first = counter.try_acquire(&[("a", 1), ("all", 1)]).unwrap();

        let refused = counter.try_acquire(&[("b", 1), ("all", 1)]);
        assert_eq!(refused.err(), Some(LimitReached { key: "all", limit: 1 }));

        drop(first);
        assert!(counter.is_empty());
        assert!(counter.try_acquire(&[("b", 1), ("all", 1)]).is_ok());
    }
}
