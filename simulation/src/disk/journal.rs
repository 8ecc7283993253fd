//! Records the operations on a simulated disk until they are collected for the invariants and the trace. The journal is
//! bounded and counts the events that it drops.

use std::{collections::VecDeque, fmt, sync::Arc};

use carrack_base::keys::store::KeySlot;
use carrack_raft::engine::Slot;

use super::DiskFault;

/// The maximum number of events in a disk's journal. One simulation step produces far fewer.
const EVENTS_MAX: usize = 16_384;
/// The maximum size of the entries and files that queued events reference. It bounds memory use if the journal is never
/// collected.
const BYTES_MAX: usize = 64 << 20;

/// An operation or other event on a simulated disk.
#[derive(Clone, PartialEq, Eq)]
pub enum DiskEvent {
    /// Earlier events were dropped because the journal was full.
    Forgotten {
        /// The number of dropped events.
        events: u64,
    },
    /// A process opened the log.
    Opened,
    /// A Raft log entry was written. It is durable after the next `Synced` event.
    Appended {
        /// The entry's log index.
        index: u64,
        /// The entry as the process wrote it.
        bytes: Arc<[u8]>,
    },
    /// The end of the log was truncated.
    TruncatedAfter {
        /// The last index that was kept, or `None` if all entries were deleted.
        last: Option<u64>,
    },
    /// The start of the log was purged.
    Purged {
        /// The last index that was deleted.
        last: u64,
    },
    /// A metadata slot of the log store was written.
    Put {
        /// The slot that was written.
        slot: Slot,
        /// The value as the process wrote it.
        bytes: Arc<[u8]>,
    },
    /// The disk reported all earlier log writes as durable.
    Synced,
    /// A file was replaced or appended to.
    FileReplaced {
        /// The directory that contains the written file.
        area: String,
        /// The name of the written file.
        name: String,
        /// The new contents, or only the new bytes for an append.
        bytes: Arc<[u8]>,
        /// Whether the write reported success. If it reported an error, the contents may or may not be durable.
        reported_success: bool,
    },
    /// A file was deleted.
    FileRemoved {
        /// The directory that contained the deleted file.
        area: String,
        /// The name of the deleted file.
        name: String,
    },
    /// A key was written.
    KeyWritten {
        /// The key store slot that the key was written to.
        slot: KeySlot,
    },
    /// A key was moved.
    KeyRenamed {
        /// The key's previous slot.
        from: KeySlot,
        /// The key's new slot.
        to: KeySlot,
    },
    /// A key was deleted.
    KeyDeleted {
        /// The key store slot that held the deleted key.
        slot: KeySlot,
    },
    /// The process was killed or the host lost power.
    Crashed {
        /// The indexes of the written entries that were lost.
        lost: Vec<u64>,
        /// The indexes of the deleted entries that reappeared.
        returned: Vec<u64>,
        /// The files that reverted to an earlier state, as `area/name`.
        files: Vec<String>,
    },
    /// The disk, or one part of it, was emptied.
    Wiped {
        /// The erased part, or `None` for the whole disk.
        part: Option<String>,
    },
    /// The disk was restored from an image.
    Restored,
    /// A fault was injected.
    FaultInjected {
        /// The injected fault.
        what: DiskFault,
    },
}

impl DiskEvent {
    fn bytes(&self) -> usize {
        match self {
            Self::Appended { bytes, .. } | Self::Put { bytes, .. } | Self::FileReplaced { bytes, .. } => bytes.len(),
            _ => 0,
        }
    }
}

impl fmt::Debug for DiskEvent {
    /// Prints the length of written data instead of the data. The data would make the trace unreadable, and files in
    /// the `root` directory hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forgotten { events } => write!(f, "Forgotten({events})"),
            Self::Opened => f.write_str("Opened"),
            Self::Appended { index, bytes } => write!(f, "Appended({index}, {} bytes)", bytes.len()),
            Self::TruncatedAfter { last } => write!(f, "TruncatedAfter({last:?})"),
            Self::Purged { last } => write!(f, "Purged({last})"),
            Self::Put { slot, bytes } => write!(f, "Put({}, {} bytes)", slot.name(), bytes.len()),
            Self::Synced => f.write_str("Synced"),
            Self::FileReplaced { area, name, bytes, reported_success } => {
                let how = if *reported_success { "" } else { ", reported as failed" };
                write!(f, "FileReplaced({area}/{name}, {} bytes{how})", bytes.len())
            }
            Self::FileRemoved { area, name } => write!(f, "FileRemoved({area}/{name})"),
            Self::KeyWritten { slot } => write!(f, "KeyWritten({slot})"),
            Self::KeyRenamed { from, to } => write!(f, "KeyRenamed({from}, {to})"),
            Self::KeyDeleted { slot } => write!(f, "KeyDeleted({slot})"),
            Self::Crashed { lost, returned, files } => {
                write!(f, "Crashed(lost {lost:?}, returned {returned:?}, files {files:?})")
            }
            Self::Wiped { part } => write!(f, "Wiped({part:?})"),
            Self::Restored => f.write_str("Restored"),
            Self::FaultInjected { what } => write!(f, "FaultInjected({what:?})"),
        }
    }
}

/// A bounded queue of disk events that have not been collected yet.
#[derive(Default)]
pub(super) struct Journal {
    events: VecDeque<DiskEvent>,
    bytes: usize,
    forgotten: u64,
}

impl Journal {
    pub(super) fn note(&mut self, event: DiskEvent) {
        self.bytes += event.bytes();
        self.events.push_back(event);

        while self.events.len() > EVENTS_MAX || self.bytes > BYTES_MAX {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.bytes();
            self.forgotten += 1;
        }
    }

    pub(super) fn take(&mut self) -> Vec<DiskEvent> {
        let mut events = Vec::with_capacity(self.events.len() + 1);
        if self.forgotten > 0 {
            events.push(DiskEvent::Forgotten { events: self.forgotten });
        }
        events.extend(std::mem::take(self).events);
        events
    }
}
