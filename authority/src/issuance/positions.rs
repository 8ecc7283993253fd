//! A sorted set of record positions, packed into immutable chunks. A change replaces at most two chunks, and
//! snapshots share all others.

use std::sync::Arc;

use imbl::OrdMap;

/// Maximum number of positions in a chunk. Each change copies a chunk, which has at most 1.5 KiB.
const CHUNK_POSITIONS_MAX: usize = 128;
/// A chunk that shrinks below this number of positions is merged into its predecessor.
const CHUNK_POSITIONS_MIN: usize = CHUNK_POSITIONS_MAX / 4;

/// The sequence number of a record, with the fingerprint of its key. Without padding, it takes 12 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
pub(super) struct Position {
    pub(super) fingerprint: u32,
    pub(super) sequence: u64,
}

/// A sorted set of positions. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct PositionSet {
    /// The key of a chunk is its first position. No chunk is empty.
    chunks: OrdMap<Position, Arc<[Position]>>,
}

impl PositionSet {
    pub(super) fn from_sorted(positions: &[Position]) -> Self {
        let mut set = Self::default();
        set.store(positions);
        set
    }

    pub(super) fn insert(&mut self, position: Position) {
        let first_chunk = || self.chunks.get_min().map(|(_, chunk)| &**chunk);
        let chunk = self.chunk_at(position).or_else(first_chunk).unwrap_or_default();
        let Err(offset) = chunk.binary_search(&position) else { return };
        let positions = [&chunk[..offset], &[position], &chunk[offset..]].concat();

        if offset == 0
            && let Some(former_key) = positions.get(1)
        {
            self.chunks.remove(former_key);
        }
        self.store(&positions);
    }

    /// Returns whether the set contained the position.
    pub(super) fn remove(&mut self, position: Position) -> bool {
        let Some(chunk) = self.chunk_at(position) else { return false };
        let Ok(offset) = chunk.binary_search(&position) else { return false };
        let former_key = chunk[0];

        let is_too_small = chunk.len() <= CHUNK_POSITIONS_MIN;
        let predecessor = if is_too_small { self.chunks.range(..former_key).next_back() } else { None };
        let merged = predecessor.map(|(_, chunk)| &**chunk).unwrap_or_default();
        let positions = [merged, &chunk[..offset], &chunk[offset + 1..]].concat();

        if positions.first() != Some(&former_key) {
            self.chunks.remove(&former_key);
        }
        self.store(&positions);
        true
    }

    /// Returns the highest sequence number with this fingerprint.
    pub(super) fn newest(&self, fingerprint: u32) -> Option<u64> {
        let chunk = self.chunk_at(Position { fingerprint, sequence: u64::MAX })?;
        with_fingerprint(chunk, fingerprint).last().map(|position| position.sequence)
    }

    /// Returns the sequence numbers with this fingerprint, in ascending order.
    pub(super) fn sequences(&self, fingerprint: u32) -> impl DoubleEndedIterator<Item = u64> + use<'_> {
        let lowest = Position { fingerprint, sequence: 0 };
        let highest = Position { fingerprint, sequence: u64::MAX };
        let first_key = self.chunk_at(lowest).map_or(lowest, |chunk| chunk[0]);

        let chunks = self.chunks.range(first_key..=highest);
        chunks.flat_map(move |(_, chunk)| with_fingerprint(chunk, fingerprint)).map(|position| position.sequence)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Position> {
        self.chunks.values().flat_map(|chunk| chunk.iter())
    }

    /// Returns the last chunk that starts at or before `position`.
    fn chunk_at(&self, position: Position) -> Option<&[Position]> {
        self.chunks.get_prev(&position).map(|(_, chunk)| &**chunk)
    }

    /// Stores sorted positions in chunks of equal size. A new chunk replaces an existing chunk with the same key.
    fn store(&mut self, positions: &[Position]) {
        if positions.is_empty() {
            return;
        }

        let chunk_count = positions.len().div_ceil(CHUNK_POSITIONS_MAX);
        for chunk in positions.chunks(positions.len().div_ceil(chunk_count)) {
            self.chunks.insert(chunk[0], chunk.into());
        }
    }
}

fn with_fingerprint(chunk: &[Position], fingerprint: u32) -> &[Position] {
    let start = chunk.partition_point(|position| position.fingerprint < fingerprint);
    let end = chunk.partition_point(|position| position.fingerprint <= fingerprint);
    &chunk[start..end]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const FINGERPRINTS: u32 = 4;

    fn assert_matches(set: &PositionSet, model: &BTreeSet<Position>) {
        for fingerprint in 0..=FINGERPRINTS {
            let positions = model.iter().filter(|position| position.fingerprint == fingerprint);
            let expected: Vec<u64> = positions.map(|position| position.sequence).collect();

            assert_eq!(set.newest(fingerprint), expected.last().copied());
            assert_eq!(Vec::from_iter(set.sequences(fingerprint)), expected);
            assert!(set.sequences(fingerprint).rev().eq(expected.into_iter().rev()));
        }

        assert!(set.chunks.iter().all(|(key, chunk)| *key == chunk[0] && chunk.len() <= CHUNK_POSITIONS_MAX));
        assert!(set.chunks.values().skip(1).all(|chunk| chunk.len() >= CHUNK_POSITIONS_MIN));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn position_set_matches_a_btree_set(
            initial_count in prop_oneof![Just(0), 0_u32..4000],
            steps in prop::collection::vec((0..FINGERPRINTS, 0_u64..300, 0_u64..300, any::<bool>()), 0..24),
        ) {
            let initial = (0..initial_count)
                .map(|number| Position { fingerprint: number % FINGERPRINTS, sequence: u64::from(number / 3) });
            let mut model: BTreeSet<_> = initial.collect();
            let mut set = PositionSet::from_sorted(&Vec::from_iter(model.clone()));

            for (fingerprint, start, count, inserts) in steps {
                for position in (start..start + count).map(|sequence| Position { fingerprint, sequence }) {
                    if inserts {
                        set.insert(position);
                        model.insert(position);
                    } else {
                        prop_assert_eq!(set.remove(position), model.remove(&position));
                    }
                }
                assert_matches(&set, &model);
            }
        }
    }

    #[test]
    fn an_insertion_copies_one_chunk_of_a_snapshot() {
        let positions = Vec::from_iter((0..10_000).map(|fingerprint| Position { fingerprint, sequence: 1 }));
        let snapshot = PositionSet::from_sorted(&positions);

        let mut set = snapshot.clone();
        set.insert(Position { fingerprint: 5000, sequence: 2 });

        let copied = snapshot.chunks.iter().filter(|(key, chunk)| !Arc::ptr_eq(chunk, &set.chunks[*key]));
        assert_eq!(copied.count(), 1);
        assert_eq!((snapshot.newest(5000), set.newest(5000)), (Some(1), Some(2)));
    }
}
