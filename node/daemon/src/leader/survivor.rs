//! A server that goes on alone removes the others from the records, so that they are told so if they ever come back.

use std::{sync::Arc, time::Duration};

use carrack_authority::{Command, WatchKey, id::NodeId};
use carrack_base::{data_directory::DataDirectory, log};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::server::reconciler::{Runs, Step, StepError, Task, propose};

/// When it is looked again at a directory that asks for nothing any more.
const LOOK_AGAIN: Duration = Duration::from_secs(3600);

/// See the module. It runs only after a start for which an operator has asked for it, until it has done its work.
pub struct SurvivorTask {
    pub me: NodeId,
    pub replica: Replica,
    pub data: Arc<DataDirectory>,
}

impl Task for SurvivorTask {
    fn name(&self) -> &'static str {
        "lost servers"
    }

    fn runs(&self) -> Runs {
        Runs::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            if !self.data.goes_on_alone()? {
                return Ok(Step::Idle(LOOK_AGAIN));
            }
            let mut others = observed.state.members().filter(|member| member.node != self.me && !member.is_leaving);
            let Some(other) = others.next() else {
                // From now on servers may join: they must not be taken for lost ones at the next start.
                self.data.has_gone_on_alone()?;
                return Ok(Step::Acted);
            };
            log::warn!(name = %other.name, node = %other.node, "removing a lost server");
            propose(&self.replica, Command::RequestRemoval { node: other.node }).await?;
            Ok(Step::Acted)
        }
        .boxed()
    }
}
