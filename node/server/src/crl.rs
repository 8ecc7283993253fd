//! The background tasks that sign CRLs, exchange them with the primary, and release the issuers that wait for
//! subscribers. docs/internals/crls.md describes the protocol.
//!
//! Start at [`tasks`]. Each server signs its issuers' CRLs in `signing`, and the primary's leader has the roots' CRLs
//! signed in `roots`. `sync` exchanges them with the primary, and `delivery` releases the pending issuers.

mod delivery;
mod roots;
mod signing;
mod sync;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use carrack_authority::{Command, WatchKey, backoff::Backoff, plan::renew::RECHECK_INTERVAL};
use carrack_base::log;
use carrack_keys::server_keys::IssuerKeys;
use carrack_ports::error_chain::format_chain;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

pub use self::sync::FETCH_WAIT;
use crate::{
    context::ServerContext,
    keys::RootKeys,
    reconciler::{PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope},
};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), RECHECK_INTERVAL);
pub(crate) const SYNC_TASK_NAME: &str = "exchange CRLs with the primary";

/// The number of consecutive failures before one is logged. A few are expected during an election.
const FAILURES_BEFORE_LOGGING: u32 = 4;

pub fn tasks(context: &Arc<ServerContext>, keys: IssuerKeys, root_keys: RootKeys) -> Vec<Arc<dyn Task>> {
    let all: [Box<dyn Task>; 4] = [
        Box::new(signing::IssuerCrlTask { context: context.clone(), keys }),
        Box::new(roots::RootCrlTask::new(context.clone(), root_keys)),
        Box::new(delivery::DeliveryTask(context.clone())),
        Box::new(sync::SyncTask::new(context.clone())),
    ];
    all.map(|task| Arc::new(OptInTask { task, failures: AtomicU32::new(0) }) as Arc<dyn Task>).into()
}

/// Runs a task whose failures appear in `carrack status` only if there are subscribers, because a provider or a
/// primary that cannot supply CRLs affects no other verifier.
struct OptInTask {
    task: Box<dyn Task>,
    failures: AtomicU32,
}

impl Task for OptInTask {
    fn name(&self) -> &'static str {
        self.task.name()
    }

    fn scope(&self) -> TaskScope {
        self.task.scope()
    }

    fn watches(&self) -> &'static [WatchKey] {
        self.task.watches()
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let has_subscribers = observed.state.revocation().has_crl_subscribers(observed.state.cluster());
            match self.task.step(observed).await {
                Err(error) if !has_subscribers => {
                    let earlier = self.failures.fetch_add(1, Ordering::Relaxed);
                    if earlier == FAILURES_BEFORE_LOGGING {
                        let task = self.name();
                        let error = format_chain(&*error);
                        log::info!(task, %error, "verifiers cannot subscribe to CRLs until this task succeeds");
                    }
                    Ok(Step::Idle(RETRY_BACKOFF.delay_after(earlier)))
                }
                result => {
                    self.failures.store(0, Ordering::Relaxed);
                    result
                }
            }
        }
        .boxed()
    }
}

/// Commits a command, and waits until this server has applied it, so that the next step does not repeat it.
async fn commit(replica: &Replica, command: Command) -> Result<(), StepError> {
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let proposed = replica.propose(command, deadline).await?;
    proposed.outcome.into_result()?;
    replica.wait_index(proposed.index, deadline).await;
    Ok(())
}
