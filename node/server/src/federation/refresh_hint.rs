//! Records whether federated trust domains poll this server for its bundle, so that a rotation waits for them
//! regardless of which server is the leader.

use std::{sync::Arc, time::Duration};

use carrack_authority::{WatchKey, id::NodeId, plan::renew::RECHECK_INTERVAL, roots::partners::BundleHost};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use crate::reconciler::{PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope};

/// The task that keeps this server's refresh hint in the replicated state equal to the configured one.
pub struct RefreshHintTask {
    pub node: NodeId,
    /// The configured refresh hint, or `None` if no federated trust domain polls this server.
    pub refresh_hint: Option<Duration>,
    pub replica: Replica,
}

impl Task for RefreshHintTask {
    fn name(&self) -> &'static str {
        "record the bundle refresh hint"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let update = state.refresh_hint_update(BundleHost::Server(self.node), self.refresh_hint);
            let Some(update) = update.filter(|_| state.cluster().member(self.node).is_some()) else {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            };

            let proposed = self.replica.propose(update, Instant::now() + PROPOSE_TIMEOUT).await?;
            proposed.outcome.into_result()?;

            // Wait until the update is applied locally, or the next step would propose it again.
            self.replica.wait_index(proposed.index, Instant::now() + PROPOSE_TIMEOUT).await;
            Ok(Step::Acted)
        }
        .boxed()
    }
}
