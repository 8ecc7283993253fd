//! Removes the agents that have been disconnected for longer than `agent.remove_after`.

use std::{sync::Arc, time::Duration};

use carrack_authority::{WatchKey, roots::party::PartyId};
use carrack_base::log;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use super::service_accounts::watches_pod_of;
use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of agents that are removed before the state is read again, since others may have reconnected.
const REMOVALS_PER_STEP_MAX: usize = 32;

pub struct RemoveAgentsTask {
    pub context: Arc<ServerContext>,
    pub remove_after: Duration,
}

impl Task for RemoveAgentsTask {
    fn name(&self) -> &'static str {
        "remove disconnected agents"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let replica = &self.context.replica;
            let now = self.context.now();

            // After an outage of the servers, the agents first need time to reconnect.
            if !self.context.cluster.presence.is_established_leader(replica)
                || state.cluster().clock().is_unreliable(now)
            {
                return Ok(Step::Idle(CHECK_INTERVAL));
            }

            let overdue = state.roots().parties().all().filter_map(|party| match &party.id {
                // Removing a pod agent deletes its instances and tokens, which a running pod still needs.
                PartyId::Agent(name) if watches_pod_of(state, name) => None,
                PartyId::Agent(name) if party.disconnected_for(now)? >= self.remove_after => {
                    state.cluster().agent(name)
                }
                _ => None,
            });
            let overdue: Vec<_> = overdue.take(REMOVALS_PER_STEP_MAX).collect();

            for agent in &overdue {
                propose(replica, state.cluster().retirement_command(agent)).await?;
                log::warn!(node = %agent.node, "removed an agent that has exceeded agent.remove_after");
            }
            Ok(if overdue.is_empty() { Step::Idle(CHECK_INTERVAL) } else { Step::Acted })
        }
        .boxed()
    }
}
