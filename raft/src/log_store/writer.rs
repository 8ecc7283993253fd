//! The Raft log's single writer. It writes all queued entries, syncs once, and then notifies the callers (group
//! commit).
//!
//! A failed write exits the process and is never retried, because it is unknown how much of it reached the disk.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use carrack_ports::error_chain::format_chain;
use carrack_proto::stored::{self, Kind, Schema};
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use super::open::LogError;
use crate::{
    engine::{Engine, IndexedEntry, Slot},
    high_water::HighWaterFile,
    ports::FatalHook,
    type_config::{Entry, LogId, TypeConfig, Vote, entry_to_stored, log_id_to_stored, vote_to_stored},
};

/// Maximum number of jobs per sync. It bounds the latency of the first job, and is more than openraft ever queues.
const JOBS_PER_COMMIT_MAX: usize = 256;

/// A request to the log writer. `committed` is the last entry known to be committed.
pub(super) enum Job {
    /// Appends entries to the log.
    Append { entries: Vec<Entry>, committed: Option<LogId>, callback: IOFlushed<TypeConfig> },
    /// Persists a vote.
    Vote { vote: Vote, done: oneshot::Sender<()> },
    /// Deletes the entries after `last`.
    Truncate { last: Option<u64>, done: oneshot::Sender<()> },
    /// Deletes the entries up to and including `last`.
    Purge { last: LogId, purged: Arc<watch::Sender<Option<u64>>> },
    /// Updates the high-water file if it is due.
    Tick { committed: Option<LogId> },
    /// Flushes pending writes and stops the writer.
    Stop { committed: Option<LogId>, done: oneshot::Sender<()> },
}

/// The time at which the writer started its current jobs. `None` while it is idle.
pub(super) type BusySince = Arc<Mutex<Option<Instant>>>;

/// The log writer, which owns the storage engine and the high-water file.
pub(super) struct Writer {
    engine: Box<dyn Engine>,
    high_water: HighWaterFile,
    fatal: FatalHook,
    size_on_disk: Arc<AtomicU64>,
    /// Index of the last durable entry.
    durable: Arc<AtomicU64>,
    busy_since: BusySince,
    /// The last entry known to be committed. Persisting it lets a restarted server apply entries without waiting for a
    /// leader. If a crash loses it, the state lacks the latest entries until there is a leader.
    committed: Option<LogId>,
    /// The value of `committed` that was last written.
    written_committed: Option<LogId>,
}

/// The appends that the next sync makes durable.
#[derive(Default)]
struct AppendBatch {
    entries: Vec<IndexedEntry>,
    callbacks: Vec<IOFlushed<TypeConfig>>,
}

impl Writer {
    pub(super) fn new(
        engine: Box<dyn Engine>,
        high_water: HighWaterFile,
        fatal: FatalHook,
        size_on_disk: Arc<AtomicU64>,
        durable: Arc<AtomicU64>,
        busy_since: BusySince,
    ) -> Self {
        Self { engine, high_water, fatal, size_on_disk, durable, busy_since, committed: None, written_committed: None }
    }

    /// Processes jobs until the queue is closed or a `Stop` job arrives.
    pub(super) async fn run(mut self, mut jobs: mpsc::Receiver<Job>) {
        let mut queue = Vec::new();
        self.update_size_on_disk();

        while jobs.recv_many(&mut queue, JOBS_PER_COMMIT_MAX).await > 0 {
            *self.busy_since.lock() = Some(Instant::now());
            let result = self.process_jobs(&mut queue).await;
            *self.busy_since.lock() = None;

            match result {
                Ok(None) => {}
                Ok(Some(stopped)) => {
                    drop(self);
                    // The receiver is gone if the replica was dropped in the meantime.
                    let _ = stopped.send(());
                    return;
                }
                Err(error) => return (self.fatal)(&format_chain(&error)),
            }
        }
    }

    /// Processes the queued jobs. If one of them is `Stop`, returns its completion sender.
    async fn process_jobs(&mut self, queue: &mut Vec<Job>) -> Result<Option<oneshot::Sender<()>>, LogError> {
        let mut group = AppendBatch::default();
        for job in queue.drain(..) {
            if let Job::Append { committed, .. } | Job::Tick { committed } | Job::Stop { committed, .. } = job {
                self.committed = self.committed.max(committed);
            }

            match job {
                Job::Append { entries, callback, .. } => group.add(&entries, callback)?,
                other => {
                    self.commit(std::mem::take(&mut group)).await?;
                    if let Some(stopped) = self.process_single_job(other).await? {
                        return Ok(Some(stopped));
                    }
                }
            }
        }

        self.commit(group).await?;
        Ok(None)
    }

    async fn process_single_job(&mut self, job: Job) -> Result<Option<oneshot::Sender<()>>, LogError> {
        match job {
            Job::Vote { vote, done } => {
                self.high_water.save_vote(vote_to_stored(&vote))?;
                let _ = done.send(());
            }
            Job::Truncate { last, done } => {
                self.high_water.lower(last)?;
                self.durable.store(last.unwrap_or_default(), Ordering::Relaxed);
                self.engine.truncate_after(last)?;
                self.engine.sync().await?;
                let _ = done.send(());
            }
            Job::Purge { last, purged } => {
                self.purge(last).await?;
                purged.send_replace(Some(last.index));
            }
            Job::Tick { .. } => {
                self.write_committed()?;
                self.high_water.raise(None)?;
                self.update_size_on_disk();
            }
            Job::Stop { done, .. } => {
                self.write_committed()?;
                self.engine.sync().await?;
                self.high_water.save()?;
                return Ok(Some(done));
            }
            Job::Append { .. } => {}
        }

        Ok(None)
    }

    async fn commit(&mut self, group: AppendBatch) -> Result<(), LogError> {
        if group.is_empty() {
            return Ok(());
        }

        if let Err(error) = self.write(&group).await {
            for callback in group.callbacks {
                callback.io_completed(Err(std::io::Error::other(format_chain(&error))));
            }
            return Err(error);
        }

        let last = group.entries.last().map(|(index, _)| *index);
        if let Some(last) = last {
            self.durable.store(last, Ordering::Relaxed);
        }
        for callback in group.callbacks {
            callback.io_completed(Ok(()));
        }

        self.high_water.raise(last)?;
        Ok(())
    }

    async fn write(&mut self, group: &AppendBatch) -> Result<(), LogError> {
        self.engine.append(&group.entries)?;
        self.write_committed()?;
        if !group.callbacks.is_empty() {
            self.engine.sync().await?;
        }
        Ok(())
    }

    fn write_committed(&mut self) -> Result<(), LogError> {
        if let Some(committed) = self.committed.filter(|_| self.committed != self.written_committed) {
            let record = stored::encode(Kind::Committed, Schema::FIRST, &log_id_to_stored(&committed))?;
            self.engine.put(Slot::Committed, &record)?;
            self.written_committed = Some(committed);
        }
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> Result<(), LogError> {
        let record = stored::encode(Kind::Purged, Schema::FIRST, &log_id_to_stored(&last))?;
        self.engine.purge(last.index, &record)?;
        self.engine.sync().await?;

        self.durable.fetch_max(last.index, Ordering::Relaxed);
        self.high_water.raise(Some(last.index))?;
        Ok(())
    }

    fn update_size_on_disk(&self) {
        match self.engine.size_on_disk() {
            Ok(bytes) => self.size_on_disk.store(bytes, Ordering::Relaxed),
            Err(error) => {
                tracing::warn!(
                    error = format_chain(&LogError::from(error)),
                    "cannot determine the size of the Raft log on disk"
                )
            }
        }
    }
}

impl AppendBatch {
    fn add(&mut self, entries: &[Entry], callback: IOFlushed<TypeConfig>) -> Result<(), LogError> {
        for entry in entries {
            let bytes = stored::encode(Kind::LogEntry, Schema::FIRST, &entry_to_stored(entry))?;
            self.entries.push((entry.log_id.index, bytes));
        }
        self.callbacks.push(callback);
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.callbacks.is_empty()
    }
}
