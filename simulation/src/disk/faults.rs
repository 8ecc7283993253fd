//! Disk faults: error rates that apply until they are changed, and one-off faults that are injected individually.

use std::time::Duration;

use carrack_raft::engine::Slot;

/// A probability, in occurrences per million operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rate(pub u32);

impl Rate {
    /// A probability of zero.
    pub const NEVER: Self = Self(0);
    /// A probability of one.
    pub const ALWAYS: Self = Self(Self::OUT_OF);

    pub(super) const OUT_OF: u32 = 1_000_000;
}

/// The error rates, latencies and capacity of a disk. The default is a healthy disk with no latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// The rate at which syncs of the Raft log fail. The unsynced writes may then be lost in the next crash.
    pub sync_error: Rate,
    /// The rate at which log writes fail. A failed write may be partly applied.
    pub write_error: Rate,
    /// The rate at which reads of the log or its metadata slots fail.
    pub read_error: Rate,
    /// The rate at which writes of files and keys fail. A failed write may still take effect.
    pub file_write_error: Rate,
    /// The rate at which reads of files and keys fail.
    pub file_read_error: Rate,
    /// The minimum sync latency.
    pub sync_time_min: Duration,
    /// The maximum sync latency.
    pub sync_time_max: Duration,
    /// The rate at which a sync starts a period of slow syncs.
    pub slow_spell: Rate,
    /// The length of a slow period, in syncs. It is not a duration because instants of different processes cannot be
    /// compared.
    pub slow_spell_syncs: u32,
    /// The maximum sync latency in a slow period. The minimum is then `sync_time_max`.
    pub slow_sync_time_max: Duration,
    /// The combined capacity for the log and files. `None` means unlimited.
    pub capacity_bytes: Option<u64>,
    /// For tests of the simulated disk: the log's sync reports success and makes nothing durable.
    pub lies_about_sync: bool,
    /// For tests of the simulated disk: a file's replacement reports success and is not durable.
    pub lies_about_files: bool,
}

/// A one-off disk fault. The variants up to `SlowSyncs` affect the next matching operations. The others corrupt data
/// that is already on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskFault {
    /// The next sync of the log fails.
    SyncError,
    /// The next write of the log fails.
    WriteError,
    /// The next read of the log or of a record fails.
    ReadError,
    /// The next write of a file or a key fails.
    FileWriteError,
    /// The next read of a file or a key fails.
    FileReadError,
    /// The next write of the log, a file or a key fails because the disk is full.
    StorageFull,
    /// The next sync of the log reports success and makes nothing durable.
    LyingSync,
    /// Slows down this many of the next syncs of the Raft log.
    SlowSyncs(u32),

    /// Flips one bit of a durable log entry.
    FlipBit,
    /// Flips one bit of a metadata record (slot) in the Raft log store.
    FlipBitInSlot(Slot),
    /// Flips one bit of the newest snapshot.
    FlipBitInSnapshot,
    /// Flips one bit of the high-water file, which records the Raft vote and the last durable log index.
    FlipBitInHighWater,
    /// Overwrites a durable log entry with a copy of another entry.
    MisdirectedWrite,
    /// Deletes a durable log entry other than the last, as if it had never been written.
    LostWrite,
    /// Silently drops this many entries from the end of the log, as sled does with a damaged tail. This happens
    /// immediately if no process has the log open, and otherwise when it is reopened.
    CutTail(u64),
    /// Deletes the newest snapshot and restores the most recently deleted one.
    RestoreOldSnapshotFile,
    /// Deletes the high-water file, which records the Raft vote and the last durable log index.
    RemoveHighWater,
}

impl DiskFault {
    /// Whether the fault is queued for a later operation instead of taking effect immediately.
    pub(super) fn is_queued(self) -> bool {
        matches!(
            self,
            Self::SyncError
                | Self::WriteError
                | Self::ReadError
                | Self::FileWriteError
                | Self::FileReadError
                | Self::StorageFull
                | Self::LyingSync
                | Self::SlowSyncs(_)
        )
    }
}
