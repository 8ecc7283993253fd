//! openraft's log storage, implemented on a storage engine. Reads are served from an in-memory copy of the unpurged
//! entries. A single worker thread writes all queued entries with one fsync (group commit).

mod open;
mod retention;
mod writer;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io,
    ops::RangeBounds,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::id::{NodeId, StoreId};
use carrack_ports::{Files, Workers};
use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

pub use self::open::LogError;
pub(crate) use self::retention::LogRetention;
use self::writer::{BusySince, Job, Writer};
use crate::{
    engine::Engine,
    ports::FatalHook,
    type_config::{Entry, LogId, TypeConfig, Vote, entry_bytes},
};

/// Capacity of the writer's queue. openraft sends the next append as soon as the previous one is queued, so this limits
/// memory use on a slow disk without limiting throughput on a fast one.
const JOBS_MAX: usize = 1024;
/// Maximum bytes of commands in one message to a follower. A single larger entry is still sent.
const READ_BYTES_MAX: usize = 1 << 20;

/// A function that opens the storage engine. It runs on the worker thread that will use the engine.
pub type OpenEngine = Box<dyn FnOnce() -> Result<Box<dyn Engine>, crate::engine::EngineError> + Send>;

/// The server and store that the log must belong to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogOwner {
    pub(crate) node: NodeId,
    /// The store ID recorded for this server.
    pub(crate) store: StoreId,
    /// Whether a missing store may be created. That is allowed only if the server has never run before.
    pub(crate) may_create: bool,
}

/// The external dependencies of the log store.
pub(crate) struct LogPorts {
    pub(crate) engine: OpenEngine,
    pub(crate) files: Arc<dyn Files>,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) fatal: FatalHook,
}

/// A handle to the Raft log. Clones share the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    window: Mutex<Window>,
    jobs: mpsc::Sender<Job>,
    size_on_disk: Arc<AtomicU64>,
    /// Index of the last entry purged from disk since startup.
    purged: Arc<watch::Sender<Option<u64>>>,
    durable: Arc<AtomicU64>,
    busy_since: BusySince,
    durability_warning: Option<String>,
}

/// The in-memory copy of the unpurged log entries and the log's metadata.
#[derive(Default)]
struct Window {
    entries: BTreeMap<u64, Entry>,
    bytes: usize,
    purged: Option<LogId>,
    committed: Option<LogId>,
    vote: Option<Vote>,
}

impl LogStore {
    /// Opens the log and verifies every entry.
    pub(crate) async fn open(owner: LogOwner, ports: LogPorts) -> Result<Self, LogError> {
        let (jobs, queue) = mpsc::channel(JOBS_MAX);
        let (opened, result) = oneshot::channel();
        let size_on_disk = Arc::new(AtomicU64::new(0));
        let durable = Arc::new(AtomicU64::new(0));
        let LogPorts { engine, files, workers, fatal } = ports;
        let size = size_on_disk.clone();
        let synced = durable.clone();
        let busy_since = BusySince::default();
        let writer_busy_since = busy_since.clone();
        let work = async move {
            match open::open(owner, engine, files).await {
                Ok((window, engine, high_water)) => {
                    let warning = engine.durability_warning();
                    if let Some(warning) = &warning {
                        tracing::warn!("{warning}");
                    }

                    synced.store(window.last_index().unwrap_or_default(), Ordering::Relaxed);
                    let writer = Writer::new(engine, high_water, fatal, size, synced, writer_busy_since);
                    if opened.send(Ok((window, warning))).is_ok() {
                        writer.run(queue).await;
                    }
                }
                Err(error) => drop(opened.send(Err(error))),
            }
        };
        workers.run("raft-log", Box::pin(work)).map_err(LogError::Worker)?;

        let (window, durability_warning) = result.await.map_err(|_| LogError::WorkerGone)??;
        let shared = Shared {
            window: Mutex::new(window),
            jobs,
            size_on_disk,
            purged: Arc::default(),
            durable,
            busy_since,
            durability_warning,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Returns how long the write in progress has taken so far, or zero if there is none.
    pub(crate) fn pending_write_duration(&self) -> Duration {
        self.shared.busy_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns the log ID of the entry at `index`, if that entry is in memory.
    pub(crate) fn id_at(&self, index: u64) -> Option<LogId> {
        self.shared.window.lock().entries.get(&index).map(|entry| entry.log_id)
    }

    /// Returns the last durable vote.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.shared.window.lock().vote
    }

    /// Returns the index of the last durable entry, or 0 if the log is empty. The first entry also has index 0.
    pub(crate) fn durable_index(&self) -> u64 {
        self.shared.durable.load(Ordering::Relaxed)
    }

    /// Returns a warning with advice if synced data could be lost on power failure.
    pub(crate) fn durability_warning(&self) -> Option<&str> {
        self.shared.durability_warning.as_deref()
    }

    /// Returns the total size in bytes of the commands held in memory.
    pub(crate) fn window_bytes(&self) -> usize {
        self.shared.window.lock().bytes
    }

    /// Returns up to `count` entries that follow `index`.
    pub(crate) fn entries_after(&self, index: u64, count: usize) -> Vec<Entry> {
        self.shared.window.lock().entries.range(index + 1..).take(count).map(|(_, entry)| entry.clone()).collect()
    }

    /// Returns the ID of the last entry purged from the start of the log.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.shared.window.lock().purged
    }

    /// Returns the store's size on disk in bytes, as last measured.
    pub(crate) fn size_on_disk(&self) -> u64 {
        self.shared.size_on_disk.load(Ordering::Relaxed)
    }

    /// Prompts the writer to update the high-water file. Call it at least once per `INDEX_AGE_MAX`.
    pub(crate) fn tick(&self) {
        let committed = self.shared.window.lock().committed;
        // The tick can be dropped if the queue is full, because the queued writes also update the file.
        drop(self.shared.jobs.try_send(Job::Tick { committed }));
    }

    /// Flushes the queued writes and the high-water file, then closes the engine.
    pub(crate) async fn stop(&self) {
        let (done, stopped) = oneshot::channel();
        let committed = self.shared.window.lock().committed;
        if self.shared.jobs.send(Job::Stop { committed, done }).await.is_ok() {
            // This cannot hang: the worker drops the sender however it exits.
            drop(stopped.await);
        }
    }

    async fn send(&self, job: Job) -> io::Result<()> {
        self.shared.jobs.send(job).await.map_err(|_| worker_gone())
    }

    async fn send_and_wait(&self, job: impl FnOnce(oneshot::Sender<()>) -> Job) -> io::Result<()> {
        let (done, finished) = oneshot::channel();
        self.send(job(done)).await?;
        finished.await.map_err(|_| worker_gone())
    }
}

fn worker_gone() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the Raft log writer thread has exited")
}

impl Window {
    fn insert(&mut self, entry: Entry) {
        self.bytes += entry_bytes(&entry);
        if let Some(old) = self.entries.insert(entry.log_id.index, entry) {
            self.bytes -= entry_bytes(&old);
        }
    }

    fn truncate_after(&mut self, last: Option<u64>) {
        let removed = self.entries.split_off(&last.map_or(0, |last| last + 1));
        self.bytes -= removed.values().map(entry_bytes).sum::<usize>();
    }

    fn purge(&mut self, last: LogId) {
        // Remove entries one at a time, because far more entries may remain than are purged.
        while let Some(first) = self.entries.first_entry().filter(|first| *first.key() <= last.index) {
            self.bytes -= entry_bytes(&first.remove());
        }
        self.purged = self.purged.max(Some(last));
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.shared.window.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.window.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let window = self.shared.window.lock();
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += entry_bytes(entry).max(1);
            is_first || bytes <= READ_BYTES_MAX
        };

        Ok(window.entries.range(start..end).map(|(_, entry)| entry).take_while(fits).cloned().collect())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let window = self.shared.window.lock();
        let last = window.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: window.purged, last_log_id: last.or(window.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.send_and_wait(|done| Job::Vote { vote, done }).await?;
        self.shared.window.lock().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // The next append or tick passes it to the writer, which saves a wake-up of that thread.
        self.shared.window.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.window.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let committed = {
            let mut window = self.shared.window.lock();
            for entry in &entries {
                window.insert(entry.clone());
            }
            window.committed
        };

        self.send(Job::Append { entries, committed, callback }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last = last.map(|last| last.index);
        self.shared.window.lock().truncate_after(last);
        self.send_and_wait(|done| Job::Truncate { last, done }).await
    }

    async fn purge(&mut self, last: LogId) -> Result<(), io::Error> {
        self.shared.window.lock().purge(last);
        self.send(Job::Purge { last, purged: self.shared.purged.clone() }).await
    }
}

#[cfg(test)]
mod tests;
