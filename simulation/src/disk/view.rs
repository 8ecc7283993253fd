//! Read-only views of a simulated disk for the invariants and secret searches, and whole-disk images that can be
//! restored later.

use std::{collections::BTreeMap, sync::Arc};

use carrack_base::keys::store::KeySlot;
use carrack_proto::stored::{
    self, Kind,
    v1::{LogId, StoredIncarnations},
};
use carrack_raft::engine::Slot;

use super::{
    file_table::FileTable,
    log::{LogContents, Page},
    state::{DiskState, Keys},
};

/// The written contents of a disk, and the durable contents that survive a crash.
#[derive(Clone, PartialEq, Eq)]
pub struct DiskView {
    /// The contents that a reader sees, including unsynced writes.
    pub written: DiskContent,
    /// The contents that are certain to survive a power loss.
    pub durable: DiskContent,
}

/// The contents of a disk, excluding the key bytes in the key store, which is the one place where keys are allowed.
#[derive(Clone, PartialEq, Eq)]
pub struct DiskContent {
    /// The raw log entries by index, including damaged ones.
    pub log: BTreeMap<u64, Arc<[u8]>>,
    /// The partly written log entries that a crash left behind, by index.
    pub torn: BTreeMap<u64, Arc<[u8]>>,
    /// The log store's metadata slots.
    pub slots: BTreeMap<Slot, Arc<[u8]>>,
    /// The files by directory and name.
    pub files: BTreeMap<String, BTreeMap<String, Arc<[u8]>>>,
    /// The occupied key slots. Keys are always durable.
    pub keys: Vec<KeySlot>,
}

impl DiskView {
    pub(super) fn from_state(state: &DiskState) -> Self {
        let areas = &state.files.areas;
        let keys: Vec<KeySlot> = state.keys.keys().copied().collect();
        let written = areas.iter().map(|(name, area)| (name.clone(), area.written.clone())).collect();
        let durable = areas.iter().map(|(name, area)| (name.clone(), area.durable())).collect();

        Self {
            written: content_of(&state.log.written, written, keys.clone()),
            durable: content_of(&state.log.durable, durable, keys),
        }
    }
}

impl DiskContent {
    /// Whether `secret` occurs in any log entry, metadata slot or file.
    pub fn holds(&self, secret: &[u8]) -> bool {
        let files = self.files.values().flat_map(BTreeMap::values);
        let mut all = self.log.values().chain(self.torn.values()).chain(self.slots.values()).chain(files);
        !secret.is_empty() && all.any(|bytes| bytes.windows(secret.len()).any(|window| window == secret))
    }
}

fn content_of(
    log: &LogContents,
    files: BTreeMap<String, BTreeMap<String, Arc<[u8]>>>,
    keys: Vec<KeySlot>,
) -> DiskContent {
    let entries = |is_whole: bool| {
        let pages = log.entries.iter().filter(move |(_, page)| page.is_whole == is_whole);
        pages.map(|(index, page): (&u64, &Page)| (*index, page.bytes.clone())).collect()
    };
    let slots = log.slots.iter().map(|(slot, page)| (*slot, page.bytes.clone())).collect();

    DiskContent { log: entries(true), torn: entries(false), slots, files, keys }
}

/// A copy of everything that a reader sees on a disk. It contains private keys, so its contents are never printed.
#[derive(Clone)]
pub struct DiskImage {
    pub(super) log: LogContents,
    pub(super) files: FileTable,
    pub(super) keys: Keys,
}

impl DiskImage {
    /// Returns the incarnation numbers that the server had stored in its `starts` file when the image was taken.
    pub fn starts(&self) -> Option<StoredIncarnations> {
        stored::decode(Kind::Incarnations, self.files.get("snapshots", "starts")?).ok()
    }

    /// Returns the index of the last log entry, or of the last purged entry if the log is empty.
    pub fn last_entry(&self) -> Option<u64> {
        let purged = self.log.slots.get(&Slot::Purged).and_then(|page| stored::decode(Kind::Purged, &page.bytes).ok());
        self.log.entries.keys().next_back().copied().max(purged.map(|purged: LogId| purged.index))
    }
}
