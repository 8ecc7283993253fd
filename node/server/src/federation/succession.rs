//! Finds out why a secondary's primary no longer replicates. The secondary then follows that primary's successor, or
//! declines a switchover to itself that was interrupted.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    WatchKey,
    plan::renew::RECHECK_INTERVAL,
    recovery::{
        command::RecoveryCommand,
        switchover::{FENCE_MAX, SwitchoverId, SwitchoverPhase},
    },
};
use carrack_base::log;
use carrack_federation::takeover::{promotion::query_role, succession::find_successor};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// The interval between queries while the primary does not replicate.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);

/// The leader task of a secondary that has lost its primary.
pub struct SuccessionTask {
    context: Arc<ServerContext>,
    /// The switchover to this datacenter that has fenced the primary, and when this server first saw that.
    fenced: Mutex<Option<(SwitchoverId, Instant)>>,
}

impl SuccessionTask {
    pub fn new(context: Arc<ServerContext>) -> Self {
        Self { context, fenced: Mutex::default() }
    }

    fn is_replicating(&self) -> bool {
        let status = self.context.federation.secondary.borrow();
        status.as_ref().is_some_and(|status| status.streams.values().any(|stream| stream.is_open))
    }

    /// Returns whether the switchover `id` has kept the primary fenced for too long.
    fn is_overdue(&self, id: &SwitchoverId) -> bool {
        let mut fenced = self.fenced.lock();
        fenced.take_if(|(seen, _)| seen != id);

        let (_, since) = fenced.get_or_insert_with(|| (id.clone(), Instant::now()));
        since.elapsed() >= FENCE_MAX
    }
}

impl Task for SuccessionTask {
    fn name(&self) -> &'static str {
        "find the primary's successor"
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
            let primary = state.cluster().primary().and_then(|name| state.federation().datacenter(name));
            let Some(primary) = primary else {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            };

            if self.is_replicating() {
                // The status reports an earlier error until a step succeeds.
                if self.context.status.task_errors.error_for(self.name()).is_some() {
                    return Ok(Step::Acted);
                }

                // Each step costs a linearizable read, so a healthy secondary waits here.
                while self.is_replicating() {
                    sleep(QUERY_INTERVAL).await;
                }
                return Ok(Step::Acted);
            }

            let port = &*self.context.federation.forwarder;
            let report = query_role(port, primary).await.and_then(|role| role.report);

            if let Some(switchover) = report.as_ref().and_then(|report| report.switchover.as_ref())
                && switchover.phase == SwitchoverPhase::Fenced
                && state.cluster().is_own_datacenter(&switchover.id.to)
                && state.recovery().declined_switchover() != Some(&switchover.id)
                && self.is_overdue(&switchover.id)
            {
                propose(&self.context.replica, RecoveryCommand::DeclineSwitchover(switchover.id.clone()).into()).await?;
                log::warn!(primary = %primary.name, "declined an interrupted switchover, so that the primary can resume");
                return Ok(Step::Acted);
            }

            let Some(command) = find_successor(port, state, (primary, report.as_ref()), self.context.now()).await else {
                return Ok(Step::Idle(QUERY_INTERVAL));
            };
            propose(&self.context.replica, command.into()).await?;
            log::warn!(former_primary = %primary.name, "this datacenter now follows its primary's successor");
            Ok(Step::Acted)
        }
        .boxed()
    }
}
