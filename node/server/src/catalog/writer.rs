//! Commits the queued updates: at most four commands a second, and one at a time.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome, State,
    catalog::{InstanceChange, NodeResult, NodeUpdate},
    id::Revision,
};
use carrack_base::log;
use carrack_raft::ProposeError;
use tokio::time::{Instant, sleep_until};

use super::{ReportError, queue::Reply};
use crate::{context::ServerContext, reconciler::PROPOSE_TIMEOUT};

/// Minimum interval between two commands. The first command after a quiet period is proposed immediately.
const COMMAND_INTERVAL: Duration = Duration::from_millis(250);

/// Commits the agents' updates until the server stops.
pub async fn write_instances(context: Arc<ServerContext>) {
    let mut stopped = context.stopped.clone();
    let is_current =
        |update: &NodeUpdate| context.replica.state().state.catalog().node_revision(&update.node) == update.based_on;

    let work = async {
        loop {
            let batch = context.agent_feed.instance_reports.queue.next_batch(is_current).await;
            let next_command_at = Instant::now() + COMMAND_INTERVAL;

            write_batch(&context, batch).await;
            sleep_until(next_command_at).await;
        }
    };

    tokio::select! {
        () = work => {}
        // An error means that the server was dropped, which also ends this task.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn write_batch(context: &ServerContext, batch: Vec<(NodeUpdate, Reply)>) {
    let (updates, replies): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
    let committed = commit(context, updates.clone()).await;

    if matches!(committed, Err(ReportError::Propose(ProposeError::InsufficientDiskSpace(_)))) {
        commit_without_additions(context, updates).await;
    }

    let results = match committed {
        Ok((revision, results)) => results.into_iter().map(|result| Ok((revision, result))).collect(),
        Err(error) => vec![Err(error); replies.len()],
    };
    for (reply, result) in replies.into_iter().zip(results) {
        // An agent whose call has ended reports again.
        let _ = reply.send(result);
    }
}

/// Nearly full disks refuse new records. Removals and changes of health in the same batch must still be stored.
async fn commit_without_additions(context: &ServerContext, mut updates: Vec<NodeUpdate>) {
    remove_additions(&context.replica.state().state, &mut updates);

    if !updates.is_empty()
        && let Err(error) = commit(context, updates).await
    {
        log::debug!(%error, "cannot update the existing instances; their agents will report again");
    }
}

fn remove_additions(state: &State, updates: &mut Vec<NodeUpdate>) {
    updates.retain_mut(|NodeUpdate { node, changes, .. }| {
        changes.retain(|change| match change {
            InstanceChange::Put(instance) => state.catalog().instance(node, &instance.definition.key()).is_some(),
            InstanceChange::SetStatuses(..) | InstanceChange::Remove(_) => true,
            InstanceChange::SetOutputs(..) => false,
        });
        !changes.is_empty()
    });
}

async fn commit(context: &ServerContext, updates: Vec<NodeUpdate>) -> Result<(Revision, Vec<NodeResult>), ReportError> {
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let proposed = context.replica.propose(Command::UpdateInstances(updates), deadline).await;
    let proposed = proposed.map_err(ReportError::Propose)?;
    context.metrics.count_catalog_command();

    // The next batch is compared with this server's state. After a timeout, the state machine skips outdated updates.
    context.replica.wait_index(proposed.index, deadline).await;

    match proposed.outcome.into_result().map_err(ReportError::Rejected)? {
        Outcome::InstancesUpdated(results) => Ok((Revision(proposed.index), results)),
        _ => Err(ReportError::UnexpectedOutcome),
    }
}
