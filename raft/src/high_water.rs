//! The high-water file, which stores the Raft vote and the last log index known to be durable.
//!
//! sled silently drops a corrupt tail of its database. A log that ends before the high-water index has lost
//! acknowledged entries, so the server must not start under its old node ID.

use std::sync::Arc;

use carrack_authority::id::{NodeId, StoreId};
use carrack_ports::Files;
use carrack_proto::stored::{
    self, Kind, Schema,
    v1::{HighWater, Vote},
};
use tokio::time::{Duration, Instant};

const NAME: &str = "high-water";
/// Maximum age of the index in the high-water file. Only the loss of entries written within this period can go
/// undetected.
pub(crate) const INDEX_AGE_MAX: Duration = Duration::from_secs(1);

/// The high-water file and a cached copy of its content.
pub(crate) struct HighWaterFile {
    files: Arc<dyn Files>,
    written: HighWater,
    written_at: Instant,
    last_index: Option<u64>,
}

impl HighWaterFile {
    /// Reads the high-water file. Returns `None` if it does not exist.
    pub(crate) fn read(files: &Arc<dyn Files>, node: NodeId) -> Result<Option<HighWater>, HighWaterError> {
        let Some(bytes) = files.read(NAME).map_err(HighWaterError::Read)? else { return Ok(None) };
        stored::decode(Kind::HighWater, &bytes).map(Some).map_err(|source| match source {
            stored::DecodeError::UnknownSchema { .. } => HighWaterError::NewerSchema(source),
            _ => HighWaterError::Damaged { node, source },
        })
    }

    /// Creates a handle for a file that holds `content`. Does not write to disk.
    pub(crate) fn new(files: Arc<dyn Files>, content: HighWater) -> Self {
        let last_index = content.last_index;
        Self { files, written: content, written_at: Instant::now(), last_index }
    }

    /// Writes the Raft vote durably.
    pub(crate) fn save_vote(&mut self, vote: Vote) -> Result<(), HighWaterError> {
        self.write(HighWater { vote: Some(vote), last_index: self.last_index, ..self.written.clone() })
    }

    /// Lowers the high-water index to `last_index` and writes the file. Call it before truncating the log.
    pub(crate) fn lower(&mut self, last_index: Option<u64>) -> Result<(), HighWaterError> {
        self.last_index = last_index;
        self.save()
    }

    /// Records that the log is durable up to `last_index`. Writes the high-water file only if its last write is at
    /// least `INDEX_AGE_MAX` old.
    pub(crate) fn raise(&mut self, last_index: Option<u64>) -> Result<(), HighWaterError> {
        self.last_index = self.last_index.max(last_index);
        if self.written_at.elapsed() >= INDEX_AGE_MAX { self.save() } else { Ok(()) }
    }

    /// Writes the high-water file if the last durable log index has changed since the previous write.
    pub(crate) fn save(&mut self) -> Result<(), HighWaterError> {
        if self.last_index == self.written.last_index {
            return Ok(());
        }
        self.write(HighWater { last_index: self.last_index, ..self.written.clone() })
    }

    /// Records that the log is durable up to `last_index` and writes the file unconditionally. The write also syncs the
    /// directory, which makes all of its entries durable.
    pub(crate) fn rewrite(&mut self, last_index: Option<u64>) -> Result<(), HighWaterError> {
        self.last_index = self.last_index.max(last_index);
        self.write(HighWater { last_index: self.last_index, ..self.written.clone() })
    }

    fn write(&mut self, content: HighWater) -> Result<(), HighWaterError> {
        let bytes = stored::encode(Kind::HighWater, Schema::FIRST, &content).map_err(HighWaterError::Encode)?;
        self.files.replace(NAME, &bytes).map_err(HighWaterError::Write)?;

        self.written = content;
        self.written_at = Instant::now();
        Ok(())
    }
}

/// Checks that the high-water file belongs to `store`, and that a log ending at `last_index` has lost no durable
/// entries.
pub(crate) fn check(
    file: &HighWater,
    node: NodeId,
    store: StoreId,
    last_index: Option<u64>,
) -> Result<(), HighWaterError> {
    if file.store != store {
        return Err(HighWaterError::StoreMismatch { node, expected: file.store, found: store });
    }
    if last_index < file.last_index {
        let expected = file.last_index.unwrap_or(0);
        return Err(HighWaterError::LogTruncated { node, expected, found: last_index.unwrap_or(0) });
    }
    Ok(())
}

/// Returns the operator instructions for replacing a server that has lost acknowledged data.
pub fn rejoin_instructions(node: NodeId) -> String {
    format!(
        "server {node} must not restart with its current identity, and must rejoin with a new node id. Keep its \
         data directory until `carrack status` on another server shows a leader, because the other servers may \
         need the data until then. Next, on that other server, run `carrack members remove {node}` and `carrack \
         token join --node <name>`. After the removal is confirmed, empty the data directory of server {node} and \
         run `carrack server --join <token>` on its host"
    )
}

/// An error from accessing the high-water file or from checking the log against it.
#[derive(Debug, thiserror::Error)]
pub enum HighWaterError {
    #[error("cannot read the high-water file, which records the Raft vote and the last durable log index")]
    Read(#[source] std::io::Error),
    #[error("cannot write the high-water file, which records the Raft vote and the last durable log index")]
    Write(#[source] std::io::Error),
    #[error("the high-water file (Raft vote and last durable log index) cannot be encoded")]
    Encode(#[source] stored::EncodeError),
    /// The high-water file is corrupt.
    #[error("the high-water file is damaged, so this server cannot verify that its Raft log is complete: {}", rejoin_instructions(*node))]
    Damaged { node: NodeId, source: stored::DecodeError },
    /// The file was written by a newer build, which can still read it.
    #[error("the Raft log's high-water file was written by a newer version of carrack")]
    NewerSchema(#[source] stored::DecodeError),
    /// The log has lost entries that were durable.
    #[error("the Raft log has lost entries: it ends at entry {found}, but this server had durably stored entry \
         {expected}: {}", rejoin_instructions(*node))]
    LogTruncated {
        node: NodeId,
        /// The last index that was known to be durable.
        expected: u64,
        /// The last index in the log.
        found: u64,
    },
    /// The log's store ID differs from the one in the high-water file, or from the one recorded for this server.
    #[error("this server's Raft log has store ID {found}, but should have store ID {expected}: {}", rejoin_instructions(*node))]
    StoreMismatch {
        node: NodeId,
        expected: StoreId,
        /// The store ID in the log.
        found: StoreId,
    },
    /// The store was created earlier but no longer exists.
    #[error("this server's Raft log (store {expected}) is missing: {}", rejoin_instructions(*node))]
    LogLost {
        node: NodeId,
        /// The ID of the missing store.
        expected: StoreId,
    },
    /// The log exists, but the high-water file, which holds the Raft vote, is missing.
    #[error("the high-water file of store {found} is missing, so this server has lost its last Raft vote: {}", rejoin_instructions(*node))]
    FileLost {
        node: NodeId,
        /// The store ID in the log.
        found: StoreId,
    },
    /// The store belongs to another server.
    #[error(
        "this data directory belongs to server {found}, not to server {node}: start the server with its own data \
         directory or with an empty one"
    )]
    NodeMismatch {
        /// The server that is starting.
        node: NodeId,
        /// The server that owns the store.
        found: NodeId,
    },
}
