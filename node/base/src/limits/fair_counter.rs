//! A limit that tenants share. One tenant can use most of it, but not the part that is reserved for the others.

use super::{CounterPermit, KeyedCounter};

/// The reserve holds this many shares.
const RESERVED_SHARES: usize = 2;

/// Counts the permits of each key. A key can exceed its share only while the reserve is unused.
pub struct FairCounter<K> {
    total: usize,
    share: usize,
    /// The key `None` counts all permits.
    counts: KeyedCounter<Option<K>>,
}

/// Dropping the permit releases it.
pub type FairPermit<K> = CounterPermit<Option<K>>;

impl<K: Clone + Ord> FairCounter<K> {
    pub fn new(total: usize, share: usize) -> Self {
        Self { total, share, counts: KeyedCounter::default() }
    }

    /// Returns `None` if the limit is reached, or if `key` has its share and only the reserve is left.
    pub fn try_acquire(&self, key: K) -> Option<FairPermit<K>> {
        if let Ok(permit) = self.counts.try_acquire(&[(Some(key.clone()), self.share), (None, self.total)]) {
            return Some(permit);
        }

        let unreserved = self.total.saturating_sub(RESERVED_SHARES * self.share);
        self.counts.try_acquire(&[(Some(key), unreserved), (None, unreserved)]).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn a_greedy_key_leaves_a_share_for_two_others() {
        let counter = FairCounter::new(16, 2);
        let take_all = |key| Vec::from_iter(iter::from_fn(|| counter.try_acquire(key)));

        let permits = ["a", "b", "c", "d"].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [12, 2, 2, 0]);

        drop(permits);
        assert_eq!(take_all("d").len(), 12);
    }
}
