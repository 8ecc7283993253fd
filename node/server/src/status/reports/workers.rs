//! The problems of workers that start and stop at run time. A problem disappears with its worker.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

#[derive(Default)]
pub struct WorkerProblems(Mutex<Vec<Weak<WorkerProblem>>>);

/// The current problem of one worker.
#[derive(Default)]
pub struct WorkerProblem(Mutex<Option<String>>);

impl WorkerProblems {
    pub fn register(&self) -> Arc<WorkerProblem> {
        let mut workers = self.0.lock();
        let problem = Arc::default();
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(&problem));
        problem
    }

    /// Returns the problem of the oldest failing worker. Workers usually fail for the same cause.
    pub(crate) fn first(&self) -> Option<String> {
        self.0.lock().iter().filter_map(Weak::upgrade).find_map(|worker| worker.0.lock().clone())
    }
}

impl WorkerProblem {
    /// Replaces the problem, and returns the previous one.
    pub fn replace(&self, problem: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.0.lock(), problem)
    }
}
