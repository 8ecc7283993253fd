//! Records whether partners poll this server, so that a rotation waits for them regardless of which server is the leader.

use std::{sync::Arc, time::Duration};

use carrack_authority::{WatchKey, id::NodeId, partners::BundleHost, plan::renew::LOOK_AGAIN};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use crate::server::reconciler::{PROPOSE_WITHIN, Runs, Step, StepError, Task};

/// Keeps this server's recorded refresh hint equal to its configuration.
pub struct RefreshHintTask {
    pub node: NodeId,
    /// `None` if partners do not poll this server.
    pub refresh_hint: Option<Duration>,
    pub replica: Replica,
}

impl Task for RefreshHintTask {
    fn name(&self) -> &'static str {
        "record the bundle refresh hint"
    }

    fn runs(&self) -> Runs {
        Runs::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members, WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let update = state.refresh_hint_update(BundleHost::Server(self.node), self.refresh_hint);
            let Some(update) = update.filter(|_| state.member(self.node).is_some()) else {
                return Ok(Step::Idle(LOOK_AGAIN));
            };
            let proposed = self.replica.propose(update, Instant::now() + PROPOSE_WITHIN).await?;
            proposed.outcome.accepted()?;
            // Otherwise the next step would propose the same update.
            self.replica.wait_index(proposed.index, Instant::now() + PROPOSE_WITHIN).await;
            Ok(Step::Acted)
        }
        .boxed()
    }
}
