//! The problems of workers that start and stop at run time. A problem disappears with its worker.

use std::sync::{Arc, Mutex, Weak};

use super::lock;

#[derive(Default)]
pub struct WorkerProblems(Mutex<Vec<Weak<WorkerProblem>>>);

/// The current problem of one worker.
#[derive(Default)]
pub struct WorkerProblem(Mutex<Option<String>>);

impl WorkerProblems {
    pub fn register(&self) -> Arc<WorkerProblem> {
        let mut workers = lock(&self.0);
        let problem = Arc::default();
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(&problem));
        problem
    }

    /// Returns the problem of the oldest failing worker. Workers usually fail for the same cause.
    pub(super) fn first(&self) -> Option<String> {
        lock(&self.0).iter().filter_map(Weak::upgrade).find_map(|worker| lock(&worker.0).clone())
    }
}

impl WorkerProblem {
    /// Replaces the problem, and returns the previous one.
    pub fn replace(&self, problem: Option<String>) -> Option<String> {
        std::mem::replace(&mut lock(&self.0), problem)
    }
}
