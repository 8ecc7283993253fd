//! Records the service-to-service flows that this server's agents report. To limit writes to the Raft log, new flows
//! are recorded promptly and known flows only once an hour.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    access::traffic::{FLOWS_PER_REPORT_MAX, TrafficObservation},
    time::Timestamp,
};
use carrack_base::log;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{context::ServerContext, reconciler::PROPOSE_TIMEOUT};

/// The interval over which reports are batched into one log entry.
const BATCH_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which the last-seen time of an unchanged flow is updated.
const UNCHANGED_FLOW_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum interval between updates of a flow whose decision keeps alternating between allow and deny.
const CHANGED_FLOW_INTERVAL: Duration = Duration::from_secs(300);

/// Records the agents' traffic reports until `stopped` becomes true. Counts from the last hour are lost when this
/// server exits.
pub async fn record_flows(context: Arc<ServerContext>, mut stopped: watch::Receiver<bool>) {
    let work = async {
        loop {
            if context.agent_feed.traffic.is_empty() {
                context.agent_feed.traffic.wait_for_new_flow().await;
            }
            sleep(BATCH_INTERVAL).await;
            record(&context).await;
        }
    };

    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

async fn record(context: &ServerContext) {
    let state = context.replica.state().state.clone();
    let now = context.replica.cluster_time();

    let due = context.agent_feed.traffic.take(FLOWS_PER_REPORT_MAX, |flow| is_due(&state, flow, now));
    if due.is_empty() {
        return;
    }

    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let outcome = match context.replica.propose(Command::NoteFlows(due.clone()), deadline).await {
        Ok(proposed) => proposed.outcome.into_result().map_err(|rejection| rejection.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(reason) = outcome {
        log::debug!(reason, "cannot record the traffic flows; retrying later");
        due.into_iter().for_each(|flow| context.agent_feed.traffic.add(flow));
    }
}

fn is_due(state: &State, flow: &TrafficObservation, now: Timestamp) -> bool {
    let Some(recorded) = state.access().flows().find(&flow.destination, &flow.source) else { return true };
    let is_changed = recorded.observation.is_allowed != flow.is_allowed || recorded.observation.decider != flow.decider;
    now.since(recorded.last_at) >= if is_changed { CHANGED_FLOW_INTERVAL } else { UNCHANGED_FLOW_INTERVAL }
}
