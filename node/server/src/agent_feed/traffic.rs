//! Writes the traffic that this server's agents report to the Raft log: the service-to-service flows, and the edges of
//! transparent pods. To limit writes, new flows are recorded promptly and known flows only once an hour.

use std::{pin::pin, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    access::{
        dropped_traffic::{DROPS_PER_COMMAND_MAX, TrafficScope},
        traffic::{FLOWS_PER_REPORT_MAX, TrafficObservation},
    },
    levels::DROPPED_TRAFFIC,
    time::Timestamp,
};
use carrack_base::log;
use futures::future::select;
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
    let feed = &context.agent_feed;
    let work = async {
        loop {
            if feed.traffic.is_empty() && feed.port_traffic.is_empty() {
                select(pin!(feed.traffic.wait_for_new_flow()), pin!(feed.port_traffic.wait_for_edges())).await;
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
    let feed = &context.agent_feed;
    let state = context.replica.state().state.clone();
    let now = context.replica.cluster_time();

    if state.cluster().supports(DROPPED_TRAFFIC) {
        record_drops(context, &state).await;
    }

    let flows = feed.traffic.take(FLOWS_PER_REPORT_MAX, |flow| is_due(&state, flow, now));
    if !flows.is_empty() && !commit(context, Command::NoteFlows(flows.clone())).await {
        flows.into_iter().for_each(|flow| feed.traffic.add(flow));
    }

    let edges = feed.port_traffic.take_batch();
    if !edges.is_empty() && !commit(context, Command::NotePortFlows(edges.clone())).await {
        edges.into_iter().for_each(|edge| feed.port_traffic.add(edge));
    }
}

async fn record_drops(context: &ServerContext, state: &State) {
    let feed = &context.agent_feed;
    let pairs = feed.traffic.take_dropped(usize::MAX).into_iter().filter(|name| state.access().has_namespace(name));
    let edges = feed.port_traffic.take_dropped().into_iter();
    let scopes = Vec::from_iter(pairs.map(TrafficScope::Pairs).chain(edges.map(TrafficScope::Edges)));

    for batch in scopes.chunks(DROPS_PER_COMMAND_MAX) {
        if commit(context, Command::NoteDroppedTraffic(batch.to_vec())).await {
            continue;
        }

        for scope in batch {
            match scope {
                TrafficScope::Pairs(namespace) => feed.traffic.note_dropped(namespace),
                TrafficScope::Edges(namespace) => feed.port_traffic.note_dropped(namespace),
            }
        }
    }
}

/// Returns whether the command was applied.
async fn commit(context: &ServerContext, command: Command) -> bool {
    let outcome = match context.replica.propose(command, Instant::now() + PROPOSE_TIMEOUT).await {
        Ok(proposed) => proposed.outcome.into_result().map(drop).map_err(|rejection| rejection.to_string()),
        Err(error) => Err(error.to_string()),
    };
    outcome.inspect_err(|reason| log::debug!(reason, "cannot record the traffic; retrying later")).is_ok()
}

fn is_due(state: &State, flow: &TrafficObservation, now: Timestamp) -> bool {
    let Some(recorded) = state.access().flows().find(&flow.destination, &flow.source) else { return true };
    let is_changed = recorded.observation.is_allowed != flow.is_allowed || recorded.observation.decider != flow.decider;
    now.since(recorded.last_at) >= if is_changed { CHANGED_FLOW_INTERVAL } else { UNCHANGED_FLOW_INTERVAL }
}
