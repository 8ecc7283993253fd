//! Updates this server's peer trust stores as soon as the applied state changes, without contacting any other server. A
//! root that left the bundle, or a removed server, is therefore rejected even while there is no leader.

use std::sync::Arc;

use carrack_authority::{WatchKey, plan::renew::RECHECK_INTERVAL, roots::root::Ca};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use super::transport::Transport;
use crate::reconciler::{Step, StepError, Task, TaskScope};

/// The task that applies membership, server CA and datacenter changes to the [`Transport`].
pub struct TrustTask {
    pub transport: Arc<Transport>,
}

impl Task for TrustTask {
    fn name(&self) -> &'static str {
        "update the list of trusted peer servers"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        // The last two change when a server is revoked.
        &[
            WatchKey::Members,
            WatchKey::Roots(Ca::Server),
            WatchKey::Datacenters,
            WatchKey::Rotation,
            WatchKey::RevokedIssuers,
        ]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move { self.transport.update_trust(&observed.state).map(|()| Step::Idle(RECHECK_INTERVAL)) }.boxed()
    }
}
