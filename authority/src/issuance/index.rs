//! An index from a key to the issuance records that have it. It stores only positions, and reads keys from the records.
//!
//! The first key with a fingerprint owns that fingerprint until its last record is removed. Other keys with the same
//! fingerprint are stored in full, in an ordered set. A lookup therefore compares one record and takes logarithmic
//! time, even if a client chooses keys that all collide.

use imbl::{OrdMap, OrdSet};

use super::{
    keys::RecordKey,
    pages::Pages,
    positions::{Position, PositionSet},
    record::IssuanceRecord,
};

/// An index over the records in [`Pages`]. Cloning is cheap.
#[derive(Clone, Debug)]
pub(super) struct RecordIndex<K: RecordKey> {
    /// All records with the same fingerprint in this set have the same key.
    positions: PositionSet,
    /// The keys and sequence numbers of the records whose fingerprint had another owner. A key's records here are older
    /// than its records in `positions`.
    collisions: OrdMap<u32, OrdSet<(K, u64)>>,
}

/// Two records that have the same key.
pub(super) struct RepeatedKey<K> {
    pub(super) key: K,
    pub(super) former: u64,
    pub(super) sequence: u64,
}

impl<K: RecordKey> Default for RecordIndex<K> {
    fn default() -> Self {
        Self { positions: PositionSet::default(), collisions: OrdMap::new() }
    }
}

impl<K: RecordKey> RecordIndex<K> {
    /// Indexes the selected records with one sort, which is several times faster than inserting each.
    pub(super) fn from_records(records: &Pages, is_selected: fn(&IssuanceRecord) -> bool) -> Self {
        let mut positions = Vec::with_capacity(records.count());
        for record in records.after(0).filter(|record| is_selected(record)) {
            let key = K::from_issuance(&record.issuance);
            positions.extend(key.map(|key| Position { fingerprint: key.fingerprint(), sequence: record.sequence }));
        }
        positions.sort_unstable();

        let mut index = Self::default();
        let mut owned = Vec::with_capacity(positions.len());
        for group in positions.chunk_by(|left, right| left.fingerprint == right.fingerprint) {
            owned.push(group[0]);
            if group.len() == 1 {
                continue;
            }

            let owner = key_at::<K>(records, group[0].sequence);
            for position in &group[1..] {
                let key = key_at::<K>(records, position.sequence);
                if key == owner { owned.push(*position) } else { index.insert_collision(key, *position) }
            }
        }

        index.positions = PositionSet::from_sorted(&owned);
        index
    }

    /// Indexes a record that is newer than all indexed records.
    pub(super) fn insert(&mut self, records: &Pages, record: &IssuanceRecord) {
        let Some(key) = K::from_issuance(&record.issuance) else { return };
        let position = Position { fingerprint: key.fingerprint(), sequence: record.sequence };

        let owner = self.positions.newest(position.fingerprint).map(|sequence| key_at::<K>(records, sequence));
        if owner.is_none_or(|owner| owner == key) {
            self.positions.insert(position);
        } else {
            self.insert_collision(key, position);
        }
    }

    /// Does nothing if the record is not indexed.
    pub(super) fn remove(&mut self, record: &IssuanceRecord) {
        let Some(key) = K::from_issuance(&record.issuance) else { return };
        let fingerprint = key.fingerprint();
        if self.positions.remove(Position { fingerprint, sequence: record.sequence }) {
            return;
        }

        let Some(colliding) = self.collisions.get_mut(&fingerprint) else { return };
        colliding.remove(&(key, record.sequence));
        if colliding.is_empty() {
            self.collisions.remove(&fingerprint);
        }
    }

    /// Returns the newest record with this key.
    pub(super) fn newest<'a>(&self, records: &'a Pages, key: &K) -> Option<&'a IssuanceRecord> {
        let fingerprint = key.fingerprint();
        let newest_colliding = || records.find(self.colliding(key, fingerprint).next_back()?);
        self.newest_if_owner(records, key, fingerprint).or_else(newest_colliding)
    }

    /// Returns the records with this key, in order.
    pub(super) fn find<'a>(
        &'a self,
        records: &'a Pages,
        key: &K,
    ) -> impl DoubleEndedIterator<Item = &'a IssuanceRecord> + use<'a, K> {
        let fingerprint = key.fingerprint();
        let owned = self.newest_if_owner(records, key, fingerprint).map(|_| self.positions.sequences(fingerprint));

        let sequences = self.colliding(key, fingerprint).chain(owned.into_iter().flatten());
        sequences.filter_map(|sequence| records.find(sequence))
    }

    /// Returns the oldest record that repeats a key, in an index that [`Self::from_records`] has just built.
    pub(super) fn first_repeated_key(&self, records: &Pages) -> Option<RepeatedKey<K>> {
        let neighbors = self.positions.iter().zip(self.positions.iter().skip(1));
        let owned = neighbors
            .filter(|(former, next)| former.fingerprint == next.fingerprint)
            .map(|(former, next)| (next.sequence, former.sequence));

        let neighbors = self.collisions.values().flat_map(|keys| keys.iter().zip(keys.iter().skip(1)));
        let colliding = neighbors
            .filter(|((former_key, _), (key, _))| former_key == key)
            .map(|((_, former), (_, sequence))| (*sequence, *former));

        let (sequence, former) = owned.chain(colliding).min()?;
        Some(RepeatedKey { key: key_at(records, sequence), former, sequence })
    }

    fn insert_collision(&mut self, key: K, position: Position) {
        self.collisions.entry(position.fingerprint).or_default().insert((key, position.sequence));
    }

    fn newest_if_owner<'a>(&self, records: &'a Pages, key: &K, fingerprint: u32) -> Option<&'a IssuanceRecord> {
        let newest = records.find(self.positions.newest(fingerprint)?);
        newest.filter(|record| K::from_issuance(&record.issuance).as_ref() == Some(key))
    }

    fn colliding<'a>(&'a self, key: &K, fingerprint: u32) -> impl DoubleEndedIterator<Item = u64> + use<'a, K> {
        let keys = self.collisions.get(&fingerprint);
        let entries = keys.map(|keys| keys.range((key.clone(), 0)..=(key.clone(), u64::MAX)));
        entries.into_iter().flatten().map(|(_, sequence)| *sequence)
    }
}

fn key_at<K: RecordKey>(records: &Pages, sequence: u64) -> K {
    let key = records.find(sequence).and_then(|record| K::from_issuance(&record.issuance));
    key.expect("an indexed record exists and has a key")
}
