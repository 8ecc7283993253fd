//! After quorum loss, a server that continues as the sole survivor removes the other servers from the replicated state.
//! If they ever return, they learn that they were removed.

use std::{sync::Arc, time::Duration};

use carrack_authority::{Command, WatchKey, id::NodeId};
use carrack_base::{data_directory::DataDirectory, log};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::reconciler::{Step, StepError, Task, TaskScope, propose};

/// Interval between checks once the data directory no longer requests a recovery.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

/// The leader task that removes lost servers. It runs only after an operator has started the server as the sole
/// survivor, and only until the other servers are removed.
pub struct SurvivorTask {
    pub own_id: NodeId,
    pub replica: Replica,
    pub data: Arc<DataDirectory>,
}

impl Task for SurvivorTask {
    fn name(&self) -> &'static str {
        "remove lost servers"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            if !self.data.is_recovery_requested()? {
                return Ok(Step::Idle(IDLE_INTERVAL));
            }

            let mut others = observed.state.cluster().members().filter(|member| member.node != self.own_id && !member.is_leaving);
            let Some(other) = others.next() else {
                // New servers may join from now on, and must not be mistaken for lost ones after a restart.
                self.data.clear_recovery_request()?;
                return Ok(Step::Acted);
            };

            log::warn!(name = %other.name, node = %other.node, "removing a lost server from the cluster during recovery");
            propose(&self.replica, Command::RemoveLostServer { node: other.node }).await?;
            Ok(Step::Acted)
        }
        .boxed()
    }
}
