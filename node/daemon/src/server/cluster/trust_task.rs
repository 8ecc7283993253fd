//! Whom this server takes for a server: it follows the state at once, and waits for nobody. A root that has left the bundle, or a server that was
//! removed, is let in no longer also while no leader answers.

use std::sync::Arc;

use carrack_authority::{WatchKey, plan::renew::LOOK_AGAIN, root::Ca};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use super::transport::Transport;
use crate::server::reconciler::{Runs, Step, StepError, Task};

/// See the module.
pub struct TrustTask {
    pub transport: Arc<Transport>,
}

impl Task for TrustTask {
    fn name(&self) -> &'static str {
        "trust in other servers"
    }

    fn runs(&self) -> Runs {
        Runs::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members, WatchKey::Roots(Ca::Server), WatchKey::Datacenters]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move { self.transport.follow(&observed.state).map(|()| Step::Idle(LOOK_AGAIN)) }.boxed()
    }
}
