//! Stores Raft snapshots as plain files. A worker thread writes each snapshot atomically from an immutable version of
//! the state.

mod file;
mod loader;

use std::{
    io::{self, Read, Write},
    iter,
    sync::Arc,
};

use carrack_authority::state::State;
use carrack_ports::{Files, NewFile, Workers};
use futures::{StreamExt, stream};
use openraft::RaftSnapshotBuilder;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

pub use self::file::{RECORDS_MAX, SnapshotError, write_in_batches};
use self::{
    file::{CHUNK_BYTES, Writer},
    loader::{LoadedSnapshot, load_chunks},
};
use crate::{
    ports::AuditSink,
    type_config::{SnapshotMeta, TypeConfig},
};

/// Number of snapshots to retain: the current one, and the previous one for operators to inspect.
const RETAINED_SNAPSHOTS: usize = 2;
/// File name prefix of snapshots.
const PREFIX: &str = "snapshot-";
/// The thread name of every worker that reads or writes a snapshot.
const WORKER: &str = "raft-snapshot";
/// Number of snapshot chunks buffered between a worker and the network, or between two workers. It is enough to absorb
/// short stalls on either side.
const CHUNKS_QUEUED_MAX: usize = 8;

/// openraft's snapshot type with carrack's snapshot data.
pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// The snapshot handle that openraft passes between the network layer and the state machine.
pub(crate) enum SnapshotData {
    /// A snapshot file on disk.
    Stored(StoredSnapshot),
    /// A snapshot that has been received and verified, but whose file is not yet committed.
    Received(Box<ReceivedSnapshot>),
}

/// A reference to a snapshot file on disk.
#[derive(Clone)]
pub(crate) struct StoredSnapshot {
    files: Arc<dyn Files>,
    name: String,
    pub(crate) bytes: u64,
}

/// A verified snapshot received from the leader.
pub(crate) struct ReceivedSnapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: State,
    file: Box<dyn NewFile>,
    bytes: u64,
}

/// The chunks of a snapshot file, in order.
pub(crate) type SnapshotChunks = mpsc::Receiver<io::Result<Vec<u8>>>;
/// The channels for receiving a snapshot: a sender for its chunks, and a receiver for the verified result.
pub(crate) type SnapshotReceiveChannels =
    (mpsc::Sender<Vec<u8>>, oneshot::Receiver<Result<ReceivedSnapshot, SnapshotError>>);

/// The snapshot files of one server.
#[derive(Clone)]
pub(crate) struct Snapshots {
    files: Arc<dyn Files>,
    workers: Arc<dyn Workers>,
    current: Arc<Mutex<Option<(SnapshotMeta, StoredSnapshot)>>>,
}

impl Snapshots {
    /// Opens the snapshot store and loads the newest snapshot, if there is one.
    pub(crate) async fn open(
        files: Arc<dyn Files>,
        workers: Arc<dyn Workers>,
    ) -> Result<(Self, Option<(SnapshotMeta, State)>), SnapshotError> {
        let snapshots = Self { files, workers, current: Arc::default() };
        let files = snapshots.files.clone();
        let workers = snapshots.workers.clone();
        let loaded = on_worker(&*snapshots.workers, async move { load_newest(&*files, &*workers).await }).await??;
        let Some((name, LoadedSnapshot { meta, state, bytes })) = loaded else { return Ok((snapshots, None)) };

        snapshots.set_current(&meta, name, bytes);
        Ok((snapshots, Some((meta, state))))
    }

    /// Returns the current snapshot, which is the one sent to followers.
    pub(crate) fn current(&self) -> Option<Snapshot> {
        let current = self.current.lock();
        let current = current.as_ref();
        current.map(|(meta, stored)| Snapshot { meta: meta.clone(), snapshot: SnapshotData::Stored(stored.clone()) })
    }

    /// Returns the size of the current snapshot in bytes, or 0 if there is none.
    pub(crate) fn current_bytes(&self) -> u64 {
        let current = self.current.lock();
        current.as_ref().map_or(0, |(_, stored)| stored.bytes)
    }

    /// Loads a snapshot file. If the file belongs to another snapshot store, a copy is written to this one.
    pub(crate) async fn load(&self, stored: StoredSnapshot) -> Result<(SnapshotMeta, State), SnapshotError> {
        let is_ours = Arc::ptr_eq(&stored.files, &self.files);
        let workers = self.workers.clone();
        let loading = async move { load(&*stored.files, &stored.name, &*workers).await };
        let LoadedSnapshot { meta, state, .. } = on_worker(&*self.workers, loading).await??;

        if !is_ours {
            self.builder(meta.clone(), state.clone()).build().await?;
        }
        Ok((meta, state))
    }

    /// Durably commits the file of a received snapshot and makes it the current snapshot.
    pub(crate) async fn commit_received(
        &self,
        received: ReceivedSnapshot,
    ) -> Result<(SnapshotMeta, State), SnapshotError> {
        let ReceivedSnapshot { meta, state, file, bytes } = received;
        let name = snapshot_file_name(&meta);
        let files = self.files.clone();
        on_worker(&*self.workers, async move {
            file.commit().map_err(SnapshotError::Io)?;
            delete_old(&*files)
        })
        .await??;

        self.set_current(&meta, name, bytes);
        Ok((meta, state))
    }

    /// Streams a snapshot file in chunks.
    pub(crate) fn stream_chunks(&self, stored: StoredSnapshot) -> Result<SnapshotChunks, SnapshotError> {
        let (chunks, queue) = mpsc::channel(CHUNKS_QUEUED_MAX);
        let work = async move {
            let file = match stored.files.open(&stored.name) {
                Ok(file) => file,
                Err(error) => return drop(chunks.send(Err(error)).await),
            };

            for chunk in read_chunks(file) {
                let has_failed = chunk.is_err();
                if chunks.send(chunk).await.is_err() || has_failed {
                    return;
                }
            }
        };

        self.workers.run(WORKER, Box::pin(work)).map_err(SnapshotError::Io)?;
        Ok(queue)
    }

    /// Starts a worker that writes and verifies the chunks of an incoming snapshot. The result is sent once the chunk
    /// sender is dropped.
    pub(crate) fn receive(&self, meta: SnapshotMeta) -> Result<SnapshotReceiveChannels, SnapshotError> {
        let (chunks, queue) = mpsc::channel::<Vec<u8>>(CHUNKS_QUEUED_MAX);
        let (done, received) = oneshot::channel();
        let mut file = self.files.create(&snapshot_file_name(&meta)).map_err(SnapshotError::Io)?;
        let workers = self.workers.clone();

        let work = async move {
            let written = ReceiverStream::new(queue).map(|chunk| file.write_all(&chunk).map(|()| chunk));
            let received = load_chunks(&*workers, written).await.and_then(|loaded| {
                if loaded.meta != meta {
                    return Err(SnapshotError::MetadataMismatch);
                }
                Ok(ReceivedSnapshot { meta, state: loaded.state, file, bytes: loaded.bytes })
            });

            // If the transfer was cancelled, dropping the result deletes the temporary file.
            drop(done.send(received));
        };

        self.workers.run(WORKER, Box::pin(work)).map_err(SnapshotError::Io)?;
        Ok((chunks, received))
    }

    /// Returns a builder that writes a snapshot of `state`.
    pub(crate) fn builder(&self, meta: SnapshotMeta, state: State) -> Builder {
        Builder { snapshots: self.clone(), meta, state, audit: None }
    }

    fn set_current(&self, meta: &SnapshotMeta, name: String, bytes: u64) -> StoredSnapshot {
        let stored = StoredSnapshot { files: self.files.clone(), name, bytes };
        let mut current = self.current.lock();
        // A snapshot build that finishes after a newer snapshot was installed must not replace the newer one.
        if current.as_ref().is_none_or(|(old, _)| old.last_log_id <= meta.last_log_id) {
            *current = Some((meta.clone(), stored.clone()));
        }
        stored
    }
}

/// Runs `work` on its own worker, and returns its result.
async fn on_worker<T: Send + 'static>(
    workers: &dyn Workers,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, SnapshotError> {
    let (done, result) = oneshot::channel();
    // The caller may have been cancelled, in which case the result is not needed.
    let work = async move { drop(done.send(work.await)) };
    workers.run(WORKER, Box::pin(work)).map_err(SnapshotError::Io)?;
    result.await.map_err(|_| SnapshotError::WorkerGone)
}

/// Builds one snapshot.
pub(crate) struct Builder {
    snapshots: Snapshots,
    meta: SnapshotMeta,
    state: State,
    audit: Option<Arc<dyn AuditSink>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.build().await.map_err(io::Error::other)
    }
}

impl Builder {
    /// Makes the snapshot wait until the audit records of its entries are durable, because a restart does not apply
    /// those entries again.
    pub(crate) fn after_checkpoint_of(self, audit: Option<Arc<dyn AuditSink>>) -> Self {
        Self { audit, ..self }
    }

    async fn build(&mut self) -> Result<Snapshot, SnapshotError> {
        if let Some((audit, last)) = self.audit.as_ref().zip(self.meta.last_log_id) {
            audit.checkpoint(last.index).await;
        }

        let meta = self.meta.clone();
        let state = self.state.clone();
        let files = self.snapshots.files.clone();
        let name = snapshot_file_name(&meta);
        let file_name = name.clone();
        let workers = self.snapshots.workers.clone();
        let work = async move {
            workers.lower_priority();
            let mut writer = Writer::new(files.create(&file_name).map_err(SnapshotError::Io)?);
            writer.write(&meta, &state)?;
            let (file, bytes) = writer.finish()?;
            file.commit().map_err(SnapshotError::Io)?;
            delete_old(&*files).map(|()| bytes)
        };

        let bytes = on_worker(&*self.snapshots.workers, work).await??;
        let stored = self.snapshots.set_current(&self.meta, name, bytes);
        Ok(Snapshot { meta: self.meta.clone(), snapshot: SnapshotData::Stored(stored) })
    }
}

/// Returns the snapshot's file name. Names sort by log index.
fn snapshot_file_name(meta: &SnapshotMeta) -> String {
    let (index, term) = meta.last_log_id.map_or((0, 0), |last| (last.index, last.leader_id.term));
    format!("{PREFIX}{index:020}-{term}")
}

fn names(files: &dyn Files) -> Result<Vec<String>, SnapshotError> {
    let names = files.list().map_err(SnapshotError::Io)?;
    Ok(names.into_iter().filter(|name| name.starts_with(PREFIX)).collect())
}

fn delete_old(files: &dyn Files) -> Result<(), SnapshotError> {
    let names = names(files)?;
    let old = names.len().saturating_sub(RETAINED_SNAPSHOTS);
    names[..old].iter().try_for_each(|name| files.remove(name).map_err(SnapshotError::Io))
}

async fn load_newest(
    files: &dyn Files,
    workers: &dyn Workers,
) -> Result<Option<(String, LoadedSnapshot)>, SnapshotError> {
    let Some(name) = names(files)?.pop() else { return Ok(None) };
    let damaged = |source| SnapshotError::File { name: name.clone(), source: Box::new(source) };
    let loaded = load(files, &name, workers).await.map_err(damaged)?;
    Ok(Some((name, loaded)))
}

async fn load(files: &dyn Files, name: &str, workers: &dyn Workers) -> Result<LoadedSnapshot, SnapshotError> {
    let file = files.open(name).map_err(SnapshotError::Io)?;
    load_chunks(workers, stream::iter(read_chunks(file))).await
}

/// Returns the chunks of a file. The caller must stop at the first error.
fn read_chunks(mut file: Box<dyn Read + Send>) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        match file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk) {
            Ok(0) => None,
            read => Some(read.map(|_| chunk)),
        }
    })
}

#[cfg(test)]
mod tests;
