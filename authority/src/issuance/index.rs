//! Indexes for the issuance log, from a key to pages and from a fingerprint to sequence numbers. Both return only
//! candidates, so the caller must compare the records.

use std::{fmt::Debug, sync::Arc};

use imbl::{OrdMap, OrdSet};

/// Maps a key to the pages that contain records with that key. Cloning is cheap.
#[derive(Clone, Debug)]
pub(super) struct PageIndex<K: Ord>(OrdMap<K, PageSet>);

/// A set of page numbers, optimized for the common case of one page.
#[derive(Clone, Debug)]
enum PageSet {
    One(u64),
    Many(Arc<OrdSet<u64>>),
}

impl<K: Ord> Default for PageIndex<K> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord + Clone + Debug> PageIndex<K> {
    /// Records that an issuance log page contains `key`, and returns the stored key so that equal keys can share
    /// memory. A new key is first passed to `prepare`, together with an arbitrary existing key.
    pub(super) fn insert(&mut self, key: &K, page: u64, prepare: impl FnOnce(K, Option<&K>) -> K) -> K {
        if let Some((key, pages)) = self.0.get_key_value_mut(key) {
            pages.insert(page);
            return key.clone();
        }

        let key = prepare(key.clone(), self.0.get_min().map(|(key, _)| key));
        self.0.insert(key.clone(), PageSet::One(page));
        key
    }

    pub(super) fn remove(&mut self, key: &K, page: u64) {
        let is_empty = match self.0.get_mut(key) {
            Some(PageSet::One(only)) => *only == page,
            Some(PageSet::Many(pages)) => {
                let pages = Arc::make_mut(pages);
                pages.remove(&page);
                pages.is_empty()
            }
            None => false,
        };

        if is_empty {
            self.0.remove(key);
        }
    }

    /// Returns the pages for `key`, in ascending order.
    pub(super) fn pages_of(&self, key: &K) -> impl DoubleEndedIterator<Item = u64> + use<'_, K> {
        let (one, many) = match self.0.get(key) {
            Some(PageSet::One(page)) => (Some(*page), None),
            Some(PageSet::Many(pages)) => (None, Some(pages)),
            None => (None, None),
        };
        one.into_iter().chain(many.into_iter().flat_map(|pages| pages.iter().copied()))
    }
}

impl PageSet {
    fn insert(&mut self, page: u64) {
        match self {
            Self::One(only) if *only == page => {}
            Self::One(only) => *self = Self::Many(Arc::new(OrdSet::from_iter([*only, page]))),
            Self::Many(pages) if pages.get_max() == Some(&page) => {}
            Self::Many(pages) => drop(Arc::make_mut(pages).insert(page)),
        }
    }
}

/// Maps a 64-bit fingerprint of a lookup key to sequence numbers. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Fingerprints {
    newest: OrdMap<u64, u64>,
    /// The older entries for fingerprints that collide. It is empty unless someone has deliberately searched for
    /// collisions.
    older: OrdSet<(u64, u64)>,
}

impl Fingerprints {
    /// Indexes an issuance record's sequence number under `fingerprint`, and removes that of the record it replaces.
    pub(super) fn insert(&mut self, fingerprint: u64, sequence: u64, replaced: Option<u64>) {
        let former = self.newest.insert(fingerprint, sequence);
        if let Some(former) = former.filter(|former| Some(*former) != replaced) {
            self.older.insert((fingerprint, former));
        }
        if let Some(replaced) = replaced.filter(|replaced| Some(*replaced) != former) {
            self.older.remove(&(fingerprint, replaced));
        }
    }

    pub(super) fn remove(&mut self, fingerprint: u64, sequence: u64) {
        if self.older.remove(&(fingerprint, sequence)).is_none() && self.newest.get(&fingerprint) == Some(&sequence) {
            self.newest.remove(&fingerprint);
        }
    }

    /// Returns the sequence numbers that have this fingerprint.
    pub(super) fn find(&self, fingerprint: u64) -> impl Iterator<Item = u64> + use<'_> {
        let older = (!self.older.is_empty()).then(|| self.older.range((fingerprint, 0)..=(fingerprint, u64::MAX)));
        let older = older.into_iter().flatten().map(|(_, sequence)| *sequence);
        self.newest.get(&fingerprint).copied().into_iter().chain(older)
    }

    pub(super) fn count(&self) -> usize {
        self.newest.len() + self.older.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fingerprints_find_all_that_were_added_and_not_removed(
            steps in prop::collection::vec((0_u64..3, any::<bool>(), any::<prop::sample::Index>()), 0..60),
        ) {
            let mut fingerprints = Fingerprints::default();
            let mut model = BTreeMap::<u64, BTreeSet<u64>>::new();

            for (sequence, (fingerprint, adds, choice)) in (1..).zip(steps) {
                let existing: Vec<u64> = model.entry(fingerprint).or_default().iter().copied().collect();
                let chosen = (!existing.is_empty()).then(|| *choice.get(&existing));

                let sequences = model.entry(fingerprint).or_default();
                match chosen {
                    Some(chosen) if !adds => {
                        fingerprints.remove(fingerprint, chosen);
                        sequences.remove(&chosen);
                    }
                    replaced => {
                        let replaced = replaced.filter(|replaced| replaced % 2 == 0);
                        fingerprints.insert(fingerprint, sequence, replaced);
                        replaced.map(|replaced| sequences.remove(&replaced));
                        sequences.insert(sequence);
                    }
                }

                for (fingerprint, sequences) in &model {
                    prop_assert_eq!(&fingerprints.find(*fingerprint).collect::<BTreeSet<_>>(), sequences);
                }
                prop_assert_eq!(fingerprints.count(), model.values().map(BTreeSet::len).sum::<usize>());
            }
        }

        #[test]
        fn page_index_returns_each_page_once_in_order(
            steps in prop::collection::vec((0_u8..3, 0_u64..6, any::<bool>()), 0..60),
        ) {
            let mut index = PageIndex::default();
            let mut model = BTreeSet::new();

            for (key, page, adds) in steps {
                if adds {
                    prop_assert_eq!(index.insert(&key, page, |key, _| key), key);
                    model.insert((key, page));
                } else {
                    index.remove(&key, page);
                    model.remove(&(key, page));
                }

                for key in 0..3 {
                    let pages = model.iter().filter(|(other, _)| *other == key).map(|(_, page)| *page);
                    prop_assert_eq!(index.pages_of(&key).collect::<Vec<_>>(), pages.collect::<Vec<_>>());
                }
            }
        }
    }
}
