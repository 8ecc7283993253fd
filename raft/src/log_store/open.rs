//! Opens the Raft log. The whole log is read and verified before it is used, and each kind of corruption is reported as
//! a specific error.

use std::sync::Arc;

use carrack_authority::id::NodeId;
use carrack_ports::Files;
use carrack_proto::stored::{
    self, DecodeError, EncodeError, Kind, Schema,
    v1::{self, HighWater, StoreIdentity},
};
use serde::de::DeserializeOwned;

use super::{LogOwner, OpenEngine, Window};
use crate::{
    engine::{Engine, EngineError, Slot},
    high_water::{self, HighWaterError, HighWaterFile},
    type_config::{LogId, entry_from_stored, log_id_from_stored, vote_from_stored},
};

/// An error from opening or writing the Raft log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The storage engine failed or holds corrupt data.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The high-water file is unusable or does not match the log.
    #[error(transparent)]
    HighWater(#[from] HighWaterError),
    /// A stored entry is corrupt.
    #[error("entry {index} of the Raft log is damaged")]
    Entry { index: u64, source: DecodeError },
    /// An entry's own index differs from the index that it is stored under.
    #[error("Raft log entry {found} is stored under the wrong index {index}")]
    Misplaced {
        /// The index that the entry is stored under.
        index: u64,
        /// The index in the entry's log ID.
        found: u64,
    },
    /// An entry contains an invalid membership.
    #[error("the membership in Raft log entry {index} is invalid: {reason}")]
    Membership { index: u64, reason: String },
    /// A metadata record is corrupt.
    #[error("the Raft log's metadata record `{name}` is damaged")]
    Record { name: &'static str, source: DecodeError },
    /// An entry or a metadata record is too large to encode.
    #[error("a Raft log entry or metadata record cannot be encoded")]
    Encode(#[from] EncodeError),
    /// The log's writer thread could not be spawned.
    #[error("cannot start the Raft log writer thread")]
    Worker(#[source] std::io::Error),
    /// The log's writer thread exited before it had opened the log.
    #[error("the Raft log writer thread exited before it had opened the log")]
    WorkerGone,
}

impl LogError {
    /// Returns `true` if the log is permanently unreadable. I/O errors do not count because the disk may recover, and
    /// neither does data that a newer build can read. High-water errors are excluded because they include their own
    /// advice.
    pub(crate) fn is_permanent_loss(&self) -> bool {
        match self {
            Self::Engine(EngineError::Database { source, .. }) => matches!(source, sled::Error::Corruption { .. }),
            Self::Engine(error) => {
                matches!(error, EngineError::Unreadable { .. } | EngineError::Damaged { .. } | EngineError::Gap { .. })
            }
            Self::Entry { source, .. } | Self::Record { source, .. } => {
                !matches!(source, DecodeError::UnknownSchema { .. })
            }
            Self::Misplaced { .. } | Self::Membership { .. } => true,
            Self::HighWater(_) | Self::Encode(_) | Self::Worker(_) | Self::WorkerGone => false,
        }
    }
}

type OpenedLog = (Window, Box<dyn Engine>, HighWaterFile);

pub(super) async fn open(owner: LogOwner, engine: OpenEngine, files: Arc<dyn Files>) -> Result<OpenedLog, LogError> {
    let node = owner.node;
    let mut engine = engine()?;
    let file = HighWaterFile::read(&files, node)?;
    let identity: Option<StoreIdentity> = read_record(&*engine, Slot::Identity, Kind::StoreIdentity)?;
    let mut window = read_window(&mut *engine)?;
    let last = window.last_index();

    let content = match (identity, file) {
        (Some(identity), Some(file)) => {
            owner.check(identity)?;
            high_water::check(&file, node, identity.store, last)?;
            file
        }
        (None, Some(file)) => return Err(HighWaterError::LogLost { node, expected: file.store }.into()),
        (Some(identity), None) if last.is_some() => {
            return Err(HighWaterError::FileLost { node, found: identity.store }.into());
        }
        (None, None) if !owner.may_create => {
            return Err(HighWaterError::LogLost { node, expected: owner.store }.into());
        }
        (identity, None) => return create_store(owner, identity, engine, window, files).await,
    };
    window.vote = content.vote.map(vote_from_stored);

    // After a kill or a disk error, the previous process may have left entries, a vote or directory entries only in the
    // OS page cache. Sync them now, because this server relies on them from here on.
    engine.sync().await?;
    let mut high_water = HighWaterFile::new(files, content);
    high_water.rewrite(last)?;
    Ok((window, engine, high_water))
}

/// Creates a new store. The identity is written first, so a high-water file without a store identity always means that
/// the log was lost.
async fn create_store(
    owner: LogOwner,
    identity: Option<StoreIdentity>,
    mut engine: Box<dyn Engine>,
    window: Window,
    files: Arc<dyn Files>,
) -> Result<OpenedLog, LogError> {
    let identity = identity.unwrap_or(StoreIdentity { store: owner.store, node: owner.node.0 });
    owner.check(identity)?;

    engine.put(Slot::Identity, &stored::encode(Kind::StoreIdentity, Schema::FIRST, &identity)?)?;
    engine.sync().await?;

    let content = HighWater { store: identity.store, vote: None, last_index: None };
    let mut high_water = HighWaterFile::new(files, content);
    high_water.rewrite(None)?;
    Ok((window, engine, high_water))
}

impl LogOwner {
    fn check(self, identity: StoreIdentity) -> Result<(), LogError> {
        let Self { node, store, .. } = self;
        if identity.node != node.0 {
            return Err(HighWaterError::NodeMismatch { node, found: NodeId(identity.node) }.into());
        }
        if identity.store != store {
            return Err(HighWaterError::StoreMismatch { node, expected: store, found: identity.store }.into());
        }
        Ok(())
    }
}

fn read_window(engine: &mut dyn Engine) -> Result<Window, LogError> {
    let purged: Option<v1::LogId> = read_record(engine, Slot::Purged, Kind::Purged)?;
    let committed: Option<v1::LogId> = read_record(engine, Slot::Committed, Kind::Committed)?;
    let mut window = Window { purged: purged.map(log_id_from_stored), ..Window::default() };

    let entries = engine.recover(purged.map(|purged| purged.index))?;
    if let Some((found, _)) = entries.first().filter(|(first, _)| purged.is_none() && *first != 0) {
        return Err(EngineError::Gap { missing: 0, found: *found }.into());
    }

    for (index, bytes) in entries {
        let entry: v1::LogEntry =
            stored::decode(Kind::LogEntry, &bytes).map_err(|source| LogError::Entry { index, source })?;
        if entry.id.index != index {
            return Err(LogError::Misplaced { index, found: entry.id.index });
        }

        let entry =
            entry_from_stored(entry).map_err(|error| LogError::Membership { index, reason: error.to_string() })?;
        window.insert(entry);
    }

    window.committed = committed.map(log_id_from_stored).and_then(|committed| window.clamp_committed(committed));
    Ok(window)
}

fn read_record<T: DeserializeOwned>(engine: &dyn Engine, slot: Slot, kind: Kind) -> Result<Option<T>, LogError> {
    let Some(bytes) = engine.get(slot)? else { return Ok(None) };
    stored::decode(kind, &bytes).map(Some).map_err(|source| LogError::Record { name: slot.name(), source })
}

impl Window {
    pub(super) fn last_index(&self) -> Option<u64> {
        let last = self.entries.keys().next_back().copied();
        last.max(self.purged.map(|purged| purged.index))
    }

    /// Clamps the committed log ID to the end of the log. It can be ahead of the log because it is written without its
    /// own sync.
    fn clamp_committed(&self, committed: LogId) -> Option<LogId> {
        if Some(committed.index) <= self.last_index() {
            return Some(committed);
        }
        self.entries.values().next_back().map(|entry| entry.log_id).or(self.purged)
    }
}
