//! The control loop of the leader's reconcilers and of the tasks that maintain this server's certificates: observe,
//! decide, act, wait.
//!
//! A failure never ends the loop or blocks leadership. The error is stored in [`TaskErrors`] for `carrack status`, and
//! the step is retried.

use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use carrack_authority::{Command, Outcome, WatchKey, backoff::Backoff};
use carrack_base::log;
use carrack_ports::error_chain::describe;
use carrack_raft::{AppliedState, Leadership, Replica};
use futures::future::{BoxFuture, FutureExt, select_all};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

/// Timeout for committing a command that a background task proposes.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first delay after a failure. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(200);
/// The maximum delay between retries. It is short, so that an operator who fixes the cause sees the effect soon.
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// The minimum delay before a change of watched state retries a failed task. Changes can arrive in quick succession.
const RETRY_AFTER_CHANGE_MIN: Duration = Duration::from_secs(1);
/// Timeout of the linearizable read that precedes a leader task's step.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of failed items that one task names in `carrack status`. The rest are only counted.
const FAILURES_NAMED_MAX: usize = 64;

/// The result of a successful step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The step changed something, so the next step runs immediately.
    Acted,
    /// There is nothing to do until the watched state changes or this duration elapses.
    Idle(Duration),
}

/// The error of a failed step. Its message is shown to the operator.
pub type StepError = Box<dyn std::error::Error + Send + Sync>;

/// Collects the errors of independent items, so that a task can continue with the others and report them together.
#[derive(Debug, Default)]
pub(crate) struct ItemFailures {
    items_by_error: BTreeMap<String, Vec<String>>,
    count: usize,
}

impl ItemFailures {
    pub(crate) fn add(&mut self, item: impl Display, error: impl Display) {
        self.count += 1;
        if self.count <= FAILURES_NAMED_MAX {
            self.items_by_error.entry(error.to_string()).or_default().push(item.to_string());
        }
    }

    /// Records the error of `result`, or returns its value.
    pub(crate) fn check<T>(&mut self, item: impl Display, result: Result<T, StepError>) -> Option<T> {
        result.map_err(|error| self.add(item, describe(&*error))).ok()
    }

    /// Returns a list of the failed items, grouped by error.
    pub(crate) fn summary(&self) -> Option<String> {
        let named = self.items_by_error.iter().map(|(error, items)| format!("{}: {error}", items.join(", ")));
        let unnamed = self.count.saturating_sub(FAILURES_NAMED_MAX);
        let rest = (unnamed > 0).then(|| format!("and {unnamed} more"));
        (self.count > 0).then(|| named.chain(rest).collect::<Vec<_>>().join("; "))
    }

    /// Returns `Ok(step)` if no error was collected, or else one error that lists the failed items.
    pub(crate) fn into_result(self, step: Step) -> Result<Step, StepError> {
        self.summary().map_or(Ok(step), |summary| Err(summary.into()))
    }
}

/// The servers on which a task runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskScope {
    /// Only the leader, on state from a linearizable read.
    OnLeader,
    /// Every server, on its local applied state.
    Everywhere,
}

/// A background task that reconciles one aspect of the system.
pub trait Task: Send + Sync + 'static {
    /// Returns the task's name for logs and `carrack status`.
    fn name(&self) -> &'static str;
    /// Returns the servers on which the task runs.
    fn scope(&self) -> TaskScope;
    /// Returns the parts of the state whose changes wake the task.
    fn watches(&self) -> &'static [WatchKey];
    /// Returns the part of the state that the task's errors refer to. A change to that part clears the stored error.
    fn error_watch_key(&self) -> Option<WatchKey> {
        None
    }
    /// Returns errors to report after a successful step. Unlike a failed step, they do not delay the next one.
    fn persistent_errors(&self) -> Option<String> {
        None
    }
    /// Examines the observed state and performs at most one action.
    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>>;
}

/// The current error of each failing task, by task name.
#[derive(Clone, Debug, Default)]
pub struct TaskErrors(Arc<Mutex<BTreeMap<&'static str, String>>>);

impl TaskErrors {
    /// Returns the name and the error of every failing task.
    pub fn list(&self) -> Vec<(&'static str, String)> {
        self.0.lock().iter().map(|(task, text)| (*task, text.clone())).collect()
    }

    /// Returns the current error of `task`.
    pub fn error_for(&self, task: &str) -> Option<String> {
        self.0.lock().get(task).cloned()
    }

    fn set(&self, task: &'static str, text: Option<String>) {
        match text {
            Some(text) => self.0.lock().insert(task, text),
            None => self.0.lock().remove(task),
        };
    }
}

/// Runs a task until `stop` becomes `true`.
pub async fn run(task: Arc<dyn Task>, replica: Replica, errors: TaskErrors, mut stop: watch::Receiver<bool>) {
    let mut stopped = stop.clone();
    let work = async {
        loop {
            wait_until_eligible(&*task, &replica).await;
            run_while_eligible(&*task, &replica, &errors).await;
        }
    };

    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
    stop.mark_unchanged();
}

async fn wait_until_eligible(task: &dyn Task, replica: &Replica) {
    if task.scope() == TaskScope::OnLeader {
        let mut status = replica.subscribe();
        // The sender is dropped only with the replica. In that case, wait for the stop signal to end this task.
        if status.wait_for(Leadership::is_ready_leader).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Runs steps until this server loses leadership. Never returns for a task that runs on every server.
async fn run_while_eligible(task: &dyn Task, replica: &Replica, errors: &TaskErrors) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    while task.scope() == TaskScope::Everywhere || is_ready_leader(replica) {
        let before = replica.state();
        let result = match observe(task, replica).await {
            Ok(observed) => task.step(observed).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(step) => {
                errors.set(task.name(), task.persistent_errors());
                backoff.reset();
                if let Step::Idle(delay) = step {
                    let changed = wait_for_change(task, replica, &before, delay);
                    drop(before);
                    changed.await;
                }
            }
            Err(error) => {
                let text = describe(&*error);
                if errors.error_for(task.name()).as_ref() != Some(&text) {
                    log::warn!(task = task.name(), error = %text, "a background task failed and will be retried");
                }
                errors.set(task.name(), Some(text));

                let failed_at = Instant::now();
                let delay = backoff.next_delay();
                let changed = wait_for_change(task, replica, &before, delay);
                let error_revision = task.error_watch_key().map(|key| (key, before.state.modified(&key)));
                drop(before);
                changed.await;

                if error_revision.is_some_and(|(key, revision)| replica.state().state.modified(&key) != revision) {
                    errors.set(task.name(), None);
                }
                tokio::time::sleep_until(failed_at + delay.min(RETRY_AFTER_CHANGE_MIN)).await;
            }
        }
    }

    if task.scope() == TaskScope::OnLeader {
        errors.set(task.name(), None);
    }
}

fn is_ready_leader(replica: &Replica) -> bool {
    replica.subscribe().borrow().is_ready_leader()
}

async fn observe(task: &dyn Task, replica: &Replica) -> Result<Arc<AppliedState>, StepError> {
    match task.scope() {
        TaskScope::OnLeader => Ok(replica.read_linearizable(Instant::now() + OBSERVE_TIMEOUT).await?),
        TaskScope::Everywhere => Ok(replica.state()),
    }
}

/// Waits until the state that the task watches differs from `before`, or until `delay` has elapsed.
///
/// The future does not borrow `before`, so the caller can free that version of the state while it waits.
pub(super) fn wait_for_change<'a>(
    task: &dyn Task,
    replica: &'a Replica,
    before: &AppliedState,
    delay: Duration,
) -> BoxFuture<'a, ()> {
    let deadline = Instant::now() + delay;
    let changes = task.watches().iter().map(|key| {
        let after = before.state.modified(key);
        async move {
            if replica.wait_for(*key, after, deadline).await.is_err() {
                // The limit on watchers is reached, so fall back to polling at the deadline.
                tokio::time::sleep_until(deadline).await;
            }
        }
        .boxed()
    });

    let mut waits: Vec<BoxFuture<'_, ()>> = changes.collect();
    waits.push(tokio::time::sleep_until(deadline).boxed());
    if task.scope() == TaskScope::OnLeader {
        let mut status = replica.subscribe();
        waits.push(async move { drop(status.wait_for(|status| !status.is_ready_leader()).await) }.boxed());
    }

    select_all(waits).map(drop).boxed()
}

/// Proposes a planned command. A rejection is returned as an error, so it appears in `carrack status` and the next step
/// plans again.
pub async fn propose(replica: &Replica, command: Command) -> Result<Outcome, StepError> {
    let proposed = replica.propose(command, Instant::now() + PROPOSE_TIMEOUT).await?;
    Ok(proposed.outcome.into_result()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_items_are_named_up_to_a_bound() {
        let mut failures = ItemFailures::default();
        assert_eq!((failures.check("a", Ok(1)), failures.summary()), (Some(1), None));

        for (item, error) in [("b", "denied"), ("c", "missing"), ("d", "denied")] {
            assert_eq!(failures.check::<()>(item, Err(error.into())), None);
        }
        assert_eq!(failures.summary().unwrap(), "b, d: denied; c: missing");

        (0..FAILURES_NAMED_MAX).for_each(|item| failures.add(item, "slow"));
        assert!(failures.into_result(Step::Acted).unwrap_err().to_string().ends_with("60: slow; and 3 more"));
    }
}
