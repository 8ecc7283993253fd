//! The production executor for signing jobs: named threads that take batches of jobs from a bounded queue.

use std::{
    collections::VecDeque,
    io,
    num::NonZero,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread,
};

use super::{Executor, Job, PoolError};

/// Maximum number of jobs that a thread dequeues at once. It is large enough to keep lock contention low, and small
/// enough to leave work for the other threads.
const BATCH_JOBS_MAX: usize = 16;

/// A thread pool for signing jobs. When the pool is dropped, each thread finishes its current batch and exits.
#[derive(Debug)]
pub struct SigningThreads {
    queue: Arc<Queue>,
}

impl SigningThreads {
    /// Starts `threads` worker threads with a queue that holds at most `jobs_max` jobs.
    pub fn start(threads: NonZero<usize>, jobs_max: usize) -> io::Result<Self> {
        let pool = Self { queue: Arc::new(Queue::new(jobs_max, threads.get())) };
        for number in 0..threads.get() {
            let queue = pool.queue.clone();
            thread::Builder::new().name(format!("signing-{number}")).spawn(move || queue.work())?;
        }
        Ok(pool)
    }

    /// Starts one thread for each core that this process may use.
    pub fn start_default() -> io::Result<Self> {
        Self::start(thread::available_parallelism()?, super::SIGNING_QUEUE_MAX)
    }
}

impl Executor for SigningThreads {
    fn execute(&self, job: Job) -> Result<(), PoolError> {
        self.queue.push(job)
    }

    fn waiting(&self) -> usize {
        self.queue.lock().jobs.len()
    }
}

impl Drop for SigningThreads {
    fn drop(&mut self) {
        let mut state = self.queue.lock();
        state.is_stopped = true;
        let abandoned = std::mem::take(&mut state.jobs);
        drop(state);

        self.queue.jobs_available.notify_all();
        drop(abandoned);
    }
}

struct Queue {
    state: Mutex<State>,
    jobs_available: Condvar,
    jobs_max: usize,
    threads: usize,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    idle: usize,
    is_stopped: bool,
}

impl Queue {
    fn new(jobs_max: usize, threads: usize) -> Self {
        Self { state: Mutex::default(), jobs_available: Condvar::new(), jobs_max, threads }
    }

    fn push(&self, job: Job) -> Result<(), PoolError> {
        let mut state = self.lock();
        if state.is_stopped {
            return Err(PoolError::Stopped);
        }
        if state.jobs.len() >= self.jobs_max {
            return Err(PoolError::Overloaded { jobs: state.jobs.len() });
        }

        state.jobs.push_back(job);
        let has_idle_thread = state.idle > 0;
        drop(state);

        if has_idle_thread {
            self.jobs_available.notify_one();
        }
        Ok(())
    }

    fn work(&self) {
        let mut batch = Vec::with_capacity(BATCH_JOBS_MAX);
        while self.take(&mut batch) {
            // A job cannot unwind into this thread, because `SigningPool::run` wraps it in `catch_unwind`.
            batch.drain(..).for_each(|job| job());
        }
    }

    /// Waits for jobs and moves this thread's share of them into `batch`. Returns `false` if the pool was stopped.
    fn take(&self, batch: &mut Vec<Job>) -> bool {
        let mut state = self.lock();
        while state.jobs.is_empty() {
            if state.is_stopped {
                return false;
            }
            state.idle += 1;
            state = self.jobs_available.wait(state).expect("no code panics while it holds this lock");
            state.idle -= 1;
        }

        let share = state.jobs.len().div_ceil(self.threads).min(BATCH_JOBS_MAX);
        batch.extend(state.jobs.drain(..share));
        true
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Queue({} of {})", self.lock().jobs.len(), self.jobs_max)
    }
}
