//! The storage engine interface for the Raft log. An engine stores opaque bytes by log index. Writes are not durable
//! until `sync` returns. Each value is checksummed together with its key.

#[cfg(test)]
pub(crate) mod memory;
mod sled;

use futures::future::BoxFuture;

pub use self::sled::SledEngine;

/// The metadata records that are stored alongside the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The store's ID and the server that owns it.
    Identity,
    /// The ID of the last entry known to be committed.
    Committed,
    /// The ID of the last entry purged from the start of the log.
    Purged,
}

impl Slot {
    /// Returns the key under which this metadata record is stored.
    pub fn name(self) -> &'static str {
        match self {
            Self::Identity => "identity",
            Self::Committed => "committed",
            Self::Purged => "purged",
        }
    }
}

/// A log index and the encoded entry at that index.
pub type IndexedEntry = (u64, Vec<u8>);

/// Storage for the Raft log on one disk. It has a single caller, which stops using it after a write error.
pub trait Engine: Send + 'static {
    /// Appends entries, whose indexes must be consecutive and follow the last stored entry.
    fn append(&mut self, entries: &[IndexedEntry]) -> Result<(), EngineError>;
    /// Deletes every entry after `last`, newest first. `None` deletes all entries.
    fn truncate_after(&mut self, last: Option<u64>) -> Result<(), EngineError>;
    /// Stores `record` as the metadata record of the last purged entry, then deletes every log entry up to and
    /// including `last`.
    fn purge(&mut self, last: u64, record: &[u8]) -> Result<(), EngineError>;
    /// Verifies and returns every entry after `purged`, in order. Cleans up partially written or partially deleted
    /// entries that a crash left at either end of the log.
    fn recover(&mut self, purged: Option<u64>) -> Result<Vec<IndexedEntry>, EngineError>;
    /// Writes a metadata record.
    fn put(&mut self, slot: Slot, record: &[u8]) -> Result<(), EngineError>;
    /// Reads a metadata record and verifies its checksum.
    fn get(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError>;
    /// Makes all previous writes durable.
    fn sync(&mut self) -> BoxFuture<'_, Result<(), EngineError>>;
    /// Returns the store's size on disk in bytes.
    fn size_on_disk(&self) -> Result<u64, EngineError>;
    /// Returns a warning with advice if synced data could be lost on power failure, or `None` if the storage is safe.
    fn durability_warning(&self) -> Option<String> {
        None
    }
}

/// An error from the Raft log's storage engine.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The database cannot be opened.
    #[error("cannot open the database in {path}: {reason}")]
    Open { path: String, reason: String },
    /// The database files are corrupt.
    #[error("the database in {path} is damaged: {reason}")]
    Unreadable { path: String, reason: String },
    /// A database read or write failed.
    #[error("the database failed to {operation}")]
    Database {
        /// The operation that failed, as a verb phrase.
        operation: &'static str,
        source: ::sled::Error,
    },
    /// A read or write failed in an engine that does not use sled, such as the simulator's.
    #[error("the log store failed to {operation}")]
    Io {
        /// The operation that failed, as a verb phrase.
        operation: &'static str,
        source: std::io::Error,
    },
    /// Syncing the database file to disk failed.
    #[error("cannot sync the database file to disk")]
    Sync(#[source] std::io::Error),
    /// A stored value is corrupt.
    #[error("the stored data of {location} is damaged: {reason}")]
    Damaged {
        /// Description of the corrupt value, such as `entry 7`.
        location: String,
        reason: String,
    },
    /// The log has a gap.
    #[error("the Raft log has a gap: entry {missing} is missing, but entry {found} exists")]
    Gap {
        /// Index of the first missing entry.
        missing: u64,
        /// Index of the next entry that exists.
        found: u64,
    },
}
