//! The audit log: who changed what, who logged in, and which requests were denied.
//!
//! Every server records a committed change when it applies the Raft entry. Only the server that handles a request
//! records an event that commits nothing, such as a denial. One worker thread owns the files.
//!
//! Start at `trail`, which attributes a request, and at `committed`, which turns an applied command into records.
//! `writer` is the worker, and `segments` appends the records to the hash chain in a log's files.

mod committed;
mod copies;
pub mod objects;
pub mod query;
pub mod record;
mod refusals;
mod retention;
mod segments;
#[cfg(test)]
mod tests;
pub mod trail;
pub mod verify;
mod writer;

use std::{
    io,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{State, time::Timestamp};
use carrack_base::{
    config::AuditSettings,
    data_directory::{AuditFiles, NodeIdentity},
    log,
    telemetry::metrics::Metrics,
};
use carrack_ports::{Files, Workers};
use carrack_raft::{
    Replica,
    ports::{AuditSink, CommittedChange},
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    time::timeout,
};

pub use self::committed::{Describe, Description};
use self::{
    copies::Copies,
    query::{Page, Query},
    record::Record,
    refusals::Refusals,
    retention::Deleted,
    writer::{Job, Writer},
};

/// Maximum number of queued jobs. A queued change keeps two versions of the state in memory.
const QUEUE_MAX: usize = 256;
/// How long a caller waits for the worker before it considers the disk unresponsive.
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between writes of logins and denials, and between retries after an error.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of queued reads, which delay the writes behind them.
const READS_MAX: usize = 2;

/// A failed read from or write to this server's audit log. In the messages, "it" is the log.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AuditError {
    #[error("its disk does not respond")]
    Unresponsive,
    #[error("too many clients are reading it")]
    TooManyReaders,
    #[error(transparent)]
    Io(Arc<io::Error>),
}

impl From<io::Error> for AuditError {
    fn from(error: io::Error) -> Self {
        Self::Io(Arc::new(error))
    }
}

/// The host interfaces of the audit log.
pub struct AuditPorts {
    pub files: Arc<dyn AuditFiles>,
    /// The storage for the checkpoint file.
    pub checkpoint: Arc<dyn Files>,
    pub workers: Arc<dyn Workers>,
    pub metrics: Arc<Metrics>,
    pub describe: Describe,
}

/// The status that the worker shares with the rest of the server.
#[derive(Default)]
struct Health {
    /// The error of the last write.
    error: Mutex<Option<AuditError>>,
    /// Whether the worker has records or a checkpoint to write.
    has_backlog: AtomicBool,
    /// Whether the queue has been full for [`WORKER_TIMEOUT`].
    is_stalled: AtomicBool,
    /// The number of dropped records that no `audit.gap` record has reported yet.
    dropped: AtomicU64,
    deleted: Mutex<Deleted>,
}

/// A handle to one server's audit log.
pub struct AuditLog {
    jobs: mpsc::Sender<Job>,
    health: Arc<Health>,
    copies: Arc<Copies>,
    refusals: Mutex<Refusals>,
    reads: Semaphore,
    blocks_on_failure: bool,
    min_age: Duration,
}

impl AuditLog {
    /// Starts the worker. Returns `None` if the audit log is disabled.
    pub fn start(
        settings: &AuditSettings,
        identity: &NodeIdentity,
        ports: AuditPorts,
    ) -> io::Result<Option<Arc<Self>>> {
        if settings.is_disabled {
            return Ok(None);
        }

        let (jobs, queue) = mpsc::channel(QUEUE_MAX);
        let health = Arc::<Health>::default();
        let workers = ports.workers.clone();
        let copies = Arc::new(Copies::start(settings, &*ports.workers)?);

        let writer = Writer::new(settings.size_max, identity.clone(), ports, health.clone(), copies.clone());
        workers.run("audit-log", Box::pin(writer.run(queue)))?;

        let refusals = Mutex::default();
        let reads = Semaphore::new(READS_MAX);
        Ok(Some(Arc::new(Self {
            jobs,
            health,
            copies,
            refusals,
            reads,
            blocks_on_failure: settings.blocks_on_failure,
            min_age: settings.min_age,
        })))
    }

    /// Returns the problem to report while the log or one of its copies cannot be written.
    pub fn problem(&self) -> Option<String> {
        let stalled = self.health.is_stalled.load(Ordering::Relaxed).then_some(AuditError::Unresponsive);
        let Some(error) = stalled.or_else(|| self.health.error.lock().clone()) else { return self.copies.problem() };

        let effect =
            if self.blocks_on_failure { "refuses changes, logins and joins" } else { "may lose audit records" };
        Some(format!(
            "the audit log cannot be written: {error}. The server {effect} until the `audit` directory in its data \
             directory is writable and has free space"
        ))
    }

    /// Returns the problem to report while a deleted record is younger than `audit.min_age`.
    pub fn retention_problem(&self, now: Timestamp) -> Option<String> {
        self.health.deleted.lock().problem(self.min_age, now)
    }

    /// Records that this server continues without the other voters.
    pub async fn record_quorum_recovery(&self, now: Timestamp) {
        self.submit(Job::Recovered("an operator restarted this server as the only voter", now)).await;
    }

    /// Returns one page of a log, including everything that has been recorded so far.
    pub async fn read(&self, query: Query) -> Result<Page, AuditError> {
        let read = async {
            let _permit = self.reads.acquire().await;
            let first = self.refusals.lock().take_first_occurrences();
            self.request(first, |reply| Job::Read(Box::new(query), reply)).await
        };
        timeout(2 * WORKER_TIMEOUT, read).await.unwrap_or(Err(AuditError::TooManyReaders))
    }

    /// Writes logins and denials periodically, and retries failed writes, until the server stops.
    pub async fn flush_periodically(self: Arc<Self>, replica: Replica, mut stopped: watch::Receiver<bool>) {
        while timeout(FLUSH_INTERVAL, stopped.wait_for(|stopped| *stopped)).await.is_err() {
            let due = self.refusals.lock().take_due();
            let is_stalled = self.health.is_stalled.load(Ordering::Relaxed);
            if !due.is_empty() || is_stalled || self.health.has_backlog.load(Ordering::Relaxed) {
                // `status` reports a failure, and the next iteration retries.
                drop(self.write(due, replica.cluster_time()).await);
            }
        }
    }

    /// Writes everything that is still in memory. Call it after Raft has stopped.
    pub async fn close(&self, now: Timestamp) {
        let remaining = self.refusals.lock().take_all();
        if let Err(error) = self.write(remaining, now).await {
            log::error!(error = error.to_string(), "cannot write the last audit records before exiting");
        }
    }

    /// Adds records, and waits until all records so far are durable. After an error, they stay queued for a retry.
    async fn write(&self, records: Vec<Record>, now: Timestamp) -> Result<(), AuditError> {
        self.request(records, |reply| Job::Flush(now, reply)).await
    }

    async fn request<T>(
        &self,
        records: Vec<Record>,
        job: impl FnOnce(oneshot::Sender<Result<T, AuditError>>) -> Job,
    ) -> Result<T, AuditError> {
        if !records.is_empty() {
            self.submit(Job::Records(records)).await;
        }

        let (reply, response) = oneshot::channel();
        self.submit(job(reply)).await;

        let response = timeout(WORKER_TIMEOUT, response).await.ok().and_then(Result::ok);
        self.health.is_stalled.store(response.is_none(), Ordering::Relaxed);
        response.unwrap_or(Err(AuditError::Unresponsive))
    }

    /// Queues a job. While the worker is stalled, a job that does not fit is dropped without waiting, so that an
    /// unresponsive audit disk cannot stop the state machine.
    async fn submit(&self, job: Job) {
        let wait_max = if self.health.is_stalled.load(Ordering::Relaxed) { Duration::ZERO } else { WORKER_TIMEOUT };
        if let Ok(Ok(slot)) = timeout(wait_max, self.jobs.reserve()).await {
            return slot.send(job);
        }

        self.health.is_stalled.store(true, Ordering::Relaxed);
        self.health.dropped.fetch_add(job.record_count(), Ordering::Relaxed);
    }
}

impl AuditSink for AuditLog {
    fn opened(&self, snapshot: u64, state: &State, log_end: u64) {
        if self.jobs.try_send(Job::Opened { snapshot, state: Box::new(state.clone()), log_end }).is_err() {
            log::error!("the audit log's worker has stopped");
        }
    }

    fn applied(&self, change: CommittedChange) -> BoxFuture<'_, ()> {
        Box::pin(self.submit(Job::Change(Box::new(change))))
    }

    fn installed(&self, skipped: RangeInclusive<u64>, state: &State) -> BoxFuture<'_, ()> {
        Box::pin(self.submit(Job::Installed(skipped, Box::new(state.clone()))))
    }

    fn checkpoint(&self, index: u64) -> BoxFuture<'_, ()> {
        // A failing audit log must not stop Raft from compacting its log. The checkpoint then stays behind, and a
        // restart records the gap.
        Box::pin(async move { drop(self.request(Vec::new(), |reply| Job::Checkpoint(index, reply)).await) })
    }
}
