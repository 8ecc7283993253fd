//! The Raft log on a simulated disk: its written state, its durable state, and the ordered list of unsynced changes. A
//! crash keeps a prefix of the unsynced changes and may tear the last one, as in a log-structured store with checksums.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use carrack_raft::engine::{EngineError, IndexedEntry, Slot};
use rand::RngExt;

use crate::random::Stream;

/// The storage overhead of each value: its key, checksum, number of parts and length.
const VALUE_OVERHEAD_BYTES: u64 = 20;
/// The maximum number of unsynced changes. This models a finite cache: beyond it, the oldest changes become durable.
const PENDING_MAX: usize = 65_536;

/// A stored value with its checksum.
#[derive(Clone)]
pub(super) struct Page {
    checksum: u32,
    pub(super) bytes: Arc<[u8]>,
    /// Whether the value was written completely. False if a crash interrupted the write.
    pub(super) is_whole: bool,
}

impl Page {
    pub(super) fn new(location: PageLocation, bytes: Arc<[u8]>) -> Self {
        Self { checksum: checksum(location, &bytes), bytes, is_whole: true }
    }

    /// Returns a copy of the stored value without a random prefix, to simulate a torn write.
    fn torn(&self, random: &mut Stream) -> Self {
        let from = random.random_range(1..=self.bytes.len().max(1)).min(self.bytes.len());
        Self { checksum: self.checksum, bytes: self.bytes[from..].into(), is_whole: false }
    }

    pub(super) fn with_flipped_bit(&self, random: &mut Stream) -> Self {
        let bit = 1u8 << random.random_range(0..8u32);
        let mut bytes = self.bytes.to_vec();
        let mut checksum = self.checksum;

        match bytes.len() {
            0 => checksum ^= u32::from(bit),
            length => bytes[random.random_range(0..length)] ^= bit,
        }
        Self { checksum, bytes: bytes.into(), is_whole: self.is_whole }
    }

    fn verify(&self, location: PageLocation) -> Result<(), EngineError> {
        let found = self.checksum;
        let computed = checksum(location, &self.bytes);
        if found == computed {
            return Ok(());
        }

        let reason = format!("the stored checksum is {found:#010x}, but the computed one is {computed:#010x}");
        Err(EngineError::Damaged { location: location.to_string(), reason })
    }

    fn size(&self) -> u64 {
        self.bytes.len() as u64 + VALUE_OVERHEAD_BYTES
    }

    fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.bytes, &other.bytes) && self.is_whole == other.is_whole && self.checksum == other.checksum
    }
}

/// The location of a value in the log store: a log index or a metadata slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PageLocation {
    Entry(u64),
    Slot(Slot),
}

impl std::fmt::Display for PageLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Entry(index) => write!(f, "entry {index}"),
            Self::Slot(slot) => f.write_str(slot.name()),
        }
    }
}

fn checksum(location: PageLocation, bytes: &[u8]) -> u32 {
    let sum = match location {
        PageLocation::Entry(index) => crc32c::crc32c(&index.to_be_bytes()),
        PageLocation::Slot(slot) => crc32c::crc32c(slot.name().as_bytes()),
    };
    crc32c::crc32c_append(sum, bytes)
}

/// A write to a location, or a deletion if the value is `None`.
type Change = (PageLocation, Option<Page>);

/// One version of the log store's contents, either as written or as durable.
#[derive(Clone, Default)]
pub(super) struct LogContents {
    pub(super) entries: BTreeMap<u64, Page>,
    pub(super) slots: BTreeMap<Slot, Page>,
    bytes: u64,
}

impl LogContents {
    fn get(&self, location: PageLocation) -> Option<&Page> {
        match location {
            PageLocation::Entry(index) => self.entries.get(&index),
            PageLocation::Slot(slot) => self.slots.get(&slot),
        }
    }

    fn set(&mut self, location: PageLocation, page: Option<Page>) {
        self.bytes += page.as_ref().map_or(0, Page::size);
        let old = match (location, page) {
            (PageLocation::Entry(index), Some(page)) => self.entries.insert(index, page),
            (PageLocation::Entry(index), None) => self.entries.remove(&index),
            (PageLocation::Slot(slot), Some(page)) => self.slots.insert(slot, page),
            (PageLocation::Slot(slot), None) => self.slots.remove(&slot),
        };
        self.bytes -= old.as_ref().map_or(0, Page::size);
    }
}

/// The indexes of the log entries that a crash lost or brought back.
#[derive(Default)]
pub(super) struct CrashChanges {
    pub(super) lost: Vec<u64>,
    pub(super) returned: Vec<u64>,
}

/// The Raft log entries and metadata slots on a simulated disk.
#[derive(Default)]
pub(super) struct Log {
    pub(super) written: LogContents,
    pub(super) durable: LogContents,
    pending: VecDeque<Change>,
}

impl Log {
    /// Creates a log whose contents are all durable.
    pub(super) fn from_contents(contents: LogContents) -> Self {
        Self { written: contents.clone(), durable: contents, pending: VecDeque::new() }
    }

    /// Returns the size of the log on disk.
    pub(super) fn bytes(&self) -> u64 {
        self.written.bytes
    }

    /// Returns the size of a value on disk, including overhead.
    pub(super) fn size_of(bytes: &[u8]) -> u64 {
        bytes.len() as u64 + VALUE_OVERHEAD_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.written.entries.is_empty() && self.written.slots.is_empty()
    }

    pub(super) fn write(&mut self, location: PageLocation, page: Option<Page>) {
        self.written.set(location, page.clone());
        self.pending.push_back((location, page));

        if self.pending.len() > PENDING_MAX
            && let Some((location, page)) = self.pending.pop_front()
        {
            self.durable.set(location, page);
        }
    }

    /// Deletes the entries after `last`, newest first, so that a crash cannot leave a gap.
    pub(super) fn truncate_after(&mut self, last: Option<u64>) {
        while let Some(index) = self.written.entries.keys().next_back().copied().filter(|index| Some(*index) > last) {
            self.write(PageLocation::Entry(index), None);
        }
    }

    /// Deletes the entries up to and including `last`, oldest first.
    pub(super) fn purge(&mut self, last: u64) {
        while let Some(index) = self.written.entries.keys().next().copied().filter(|index| *index <= last) {
            self.write(PageLocation::Entry(index), None);
        }
    }

    /// Reads a metadata slot and verifies its checksum.
    pub(super) fn record(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        let Some(page) = self.written.slots.get(&slot) else { return Ok(None) };
        page.verify(PageLocation::Slot(slot))?;
        Ok(Some(page.bytes.to_vec()))
    }

    /// Returns the entries after `purged` and verifies their checksums. Deletes any entries that a crash left partly
    /// written or partly deleted at either end.
    pub(super) fn recover(&mut self, purged: Option<u64>) -> Result<Vec<IndexedEntry>, EngineError> {
        if let Some(purged) = purged {
            self.purge(purged);
        }

        let mut entries: Vec<IndexedEntry> = Vec::with_capacity(self.written.entries.len());
        let mut torn = Vec::new();
        for (index, page) in &self.written.entries {
            if !page.is_whole {
                torn.push(*index);
                continue;
            }

            let next = entries.last().map(|(last, _)| last + 1).or(purged.map(|purged| purged + 1)).unwrap_or(*index);
            let missing = torn.first().copied().unwrap_or(next);
            if missing != *index {
                return Err(EngineError::Gap { missing, found: *index });
            }

            page.verify(PageLocation::Entry(*index))?;
            entries.push((*index, page.bytes.to_vec()));
        }

        for index in torn {
            self.write(PageLocation::Entry(index), None);
        }
        Ok(entries)
    }

    /// Makes all unsynced changes to the Raft log durable.
    pub(super) fn sync(&mut self) {
        for (location, page) in self.pending.drain(..) {
            self.durable.set(location, page);
        }
    }

    /// Simulates a process kill. A prefix of the unsynced changes has reached the page cache, and the next change may
    /// be torn.
    pub(super) fn kill(&mut self, random: &mut Stream) -> CrashChanges {
        let length = self.pending.len();
        let surviving = match random.random_range(0..4u32) {
            0 => 0,
            1 => length,
            _ => random.random_range(0..=length),
        };
        let dropped = self.pending.split_off(surviving);

        let locations: BTreeSet<PageLocation> = dropped.iter().map(|(location, _)| *location).collect();
        let before: Vec<(PageLocation, Option<Page>)> =
            locations.into_iter().map(|location| (location, self.written.get(location).cloned())).collect();

        let reached: BTreeMap<PageLocation, &Option<Page>> =
            self.pending.iter().map(|(location, page)| (*location, page)).collect();
        for (location, _) in &before {
            let page =
                reached.get(location).map_or_else(|| self.durable.get(*location).cloned(), |page| (*page).clone());
            self.written.set(*location, page);
        }

        if let Some(change) = dropped.front().filter(|_| random.random_bool(0.5)) {
            self.tear(change, random);
        }

        self.compare(before)
    }

    /// Simulates a power loss. A prefix of the unsynced changes becomes durable, and the rest is lost.
    pub(super) fn crash(&mut self, random: &mut Stream) -> CrashChanges {
        let changes = self.kill(random);
        self.sync();
        changes
    }

    /// Applies the write or deletion of a log entry only partly, to simulate a torn write.
    fn tear(&mut self, change: &Change, random: &mut Stream) {
        let &(PageLocation::Entry(index), ref page) = change else { return };
        let half = match (page, self.written.entries.get(&index)) {
            (Some(page), None) if self.is_after_the_last(index) => page.torn(random),
            (None, Some(old)) if old.is_whole => old.torn(random),
            _ => return,
        };
        self.write(PageLocation::Entry(index), Some(half));
    }

    fn is_after_the_last(&self, index: u64) -> bool {
        self.written.entries.keys().next_back().is_none_or(|last| *last < index)
    }

    fn compare(&self, before: Vec<(PageLocation, Option<Page>)>) -> CrashChanges {
        let mut changes = CrashChanges::default();
        for (location, old) in before {
            let PageLocation::Entry(index) = location else { continue };
            let old = old.filter(|page| page.is_whole);
            let new = self.written.get(location).filter(|page| page.is_whole);
            if let (Some(old), Some(new)) = (&old, new)
                && old.is_same(new)
            {
                continue;
            }

            if old.is_some() {
                changes.lost.push(index);
            }
            if new.is_some() {
                changes.returned.push(index);
            }
        }

        changes
    }

    /// Silently overwrites or deletes a durable value, to simulate corruption.
    pub(super) fn damage(&mut self, location: PageLocation, page: Option<Page>) {
        let is_visible = match (self.written.get(location), self.durable.get(location)) {
            (Some(written), Some(durable)) => written.is_same(durable),
            (None, None) => true,
            _ => false,
        };

        if is_visible {
            self.written.set(location, page.clone());
        }
        self.durable.set(location, page);
    }

    /// Silently drops this many entries from the end of the log.
    pub(super) fn cut(&mut self, entries: u64) {
        self.sync();
        for _ in 0..entries {
            let Some(last) = self.durable.entries.keys().next_back().copied() else { return };
            self.damage(PageLocation::Entry(last), None);
        }
    }
}
