//! Revokes the leaves of a deleted namespace, and removes its record once they have expired in every datacenter.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, WatchKey,
    plan::{
        namespaces::{next_revocations, plan},
        renew::RECHECK_INTERVAL,
    },
};
use carrack_base::log;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose};

/// Minimum interval between checks.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The leader task that revokes the leaves of deleted namespaces, and makes their names available again.
pub struct NamespacesTask {
    pub replica: Replica,
}

impl Task for NamespacesTask {
    fn name(&self) -> &'static str {
        "release the names of deleted namespaces for reuse"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Policies, WatchKey::Datacenters]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let revocations = next_revocations(&observed.state);
            if !revocations.is_empty() {
                log::info!(count = revocations.len(), "revoking the certificates of deleted namespaces");
                propose(&self.replica, Command::RevokeLeaves(revocations)).await?;
                return Ok(Step::Acted);
            }

            let now = observed.state.now();
            let (commands, next_check) = plan(&observed.state, now);
            if commands.is_empty() {
                                let delay = next_check.map(|time| time.since(now).clamp(CHECK_INTERVAL_MIN, RECHECK_INTERVAL));
                                return Ok(Step::Idle(delay.unwrap_or(RECHECK_INTERVAL)));
            }

            let mut failures = ItemFailures::default();
            for (namespace, command) in commands {
                let frees_name = matches!(command, Command::DeleteRole { .. });
                let result = propose(&self.replica, command).await;
                if failures.check(format_args!("namespace {namespace}"), result).is_some() && frees_name {
                    log::info!(%namespace, "the deleted namespace has no unexpired leaves left; its name can be reused");
                }
            }
            failures.into_result(Step::Acted)
        }
        .boxed()
    }
}
