//! Runs cryptographic work on a dedicated thread pool instead of the async runtime. The queue is bounded and rejects
//! jobs immediately when it is full, which limits memory use and latency during a burst of requests.

mod threads;

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
};

pub use threads::SigningThreads;
use tokio::sync::oneshot;

/// Maximum number of queued signing jobs. One core handles 13,000 certificates per second (verify a CSR, sign a leaf),
/// so a full queue is a third of a second of work for one core. Further clients are asked to retry later.
pub const SIGNING_QUEUE_MAX: usize = 4096;

/// A unit of work for the signing pool.
pub type Job = Box<dyn FnOnce() + Send>;

/// The reason why the signing pool did not run a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolError {
    /// The queue is full: HTTP 429, gRPC `RESOURCE_EXHAUSTED`.
    #[error("the signing queue is full ({jobs} jobs are waiting); try again later")]
    Overloaded {
        /// Number of queued jobs.
        jobs: usize,
    },
    /// The pool was stopped before the job ran.
    #[error("the server is shutting down and no longer accepts signing requests")]
    Stopped,
}

/// Runs signing jobs. Production servers use [`SigningThreads`]. The simulator uses [`InlineExecutor`], which runs each
/// job immediately.
pub trait Executor: Send + Sync {
    /// Accepts a job or rejects it immediately, and never blocks. If a job is dropped without running, its caller gets
    /// [`PoolError::Stopped`].
    fn execute(&self, job: Job) -> Result<(), PoolError>;

    /// Returns the number of queued jobs.
    fn waiting(&self) -> usize;
}

/// An executor that runs each job immediately on the caller's thread, for the simulator and tests.
#[derive(Clone, Copy, Debug, Default)]
pub struct InlineExecutor;

impl Executor for InlineExecutor {
    fn execute(&self, job: Job) -> Result<(), PoolError> {
        job();
        Ok(())
    }

    fn waiting(&self) -> usize {
        0
    }
}

/// An async handle for running signing and verification jobs on an executor.
#[derive(Clone)]
pub struct SigningPool {
    executor: Arc<dyn Executor>,
}

impl SigningPool {
    /// Creates a pool that runs its jobs on `executor`.
    pub fn new(executor: Arc<dyn Executor>) -> Self {
        Self { executor }
    }

    /// Runs `work` on the pool and returns its result. The work is skipped if the future is dropped before the work
    /// starts. A panic in `work` is propagated to the caller.
    pub async fn run<T, F>(&self, work: F) -> Result<T, PoolError>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.executor.execute(Box::new(move || {
            if !sender.is_closed() {
                // Sending fails only if the caller has dropped the receiver, so the error can be ignored.
                drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
            }
        }))?;

        match receiver.await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => Err(PoolError::Stopped),
        }
    }

    /// Returns the number of queued jobs.
    pub fn waiting(&self) -> usize {
        self.executor.waiting()
    }
}

impl fmt::Debug for SigningPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningPool({} waiting)", self.waiting())
    }
}

#[cfg(test)]
mod tests;
