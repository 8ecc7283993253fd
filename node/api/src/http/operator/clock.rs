//! Handlers that compare the cluster time with the servers' clocks, and set back a cluster time that is too far ahead.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    cluster::clock::{AHEAD_MIN, matches_recorded_skew},
    id::NodeId,
    time::Timestamp,
};
use carrack_base::log;
use carrack_client::cluster::{ClockStatus, EmptyRequest, ServerClockEntry};
use carrack_http::{error::HttpError, response::Reply};
use carrack_raft::VoterClocks;
use carrack_server::service::Session;
use tokio::time::{Instant, sleep};

use super::raft;
use crate::http::request::context::RequestContext;

/// How long to wait for the leader to compare the servers' clocks and record the result.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks for the leader's recorded result.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn server(state: &State, clocks: &VoterClocks, node: NodeId, clock: Timestamp) -> ServerClockEntry {
    let is_wrong = clocks.skewed().any(|(wrong, _)| wrong == node);
    ServerClockEntry { node_name: raft::name(state, node), time: clock.to_string(), is_wrong }
}

fn entry(state: &State, now: Timestamp, clocks: &VoterClocks) -> ClockStatus {
    let measured = clocks.agreed.map(|agreed| now.since(agreed));
    ClockStatus {
        log_time: now.to_string(),
        servers_time: clocks.agreed.map(|agreed| agreed.to_string()),
        ahead_seconds: state.cluster().clock().ahead.as_secs(),
        measured_ahead_seconds: measured.map(|ahead| if ahead > AHEAD_MIN { ahead.as_secs() } else { 0 }),
        voters: clocks.voters,
        responding: clocks.responding,
        is_issuing_stopped: state.cluster().clock().is_too_far_ahead(),
        servers: clocks.read.iter().map(|(node, clock)| server(state, clocks, *node, *clock)).collect(),
    }
}

/// `GET /v1/carrack/clock`
pub(crate) async fn read(request: RequestContext) -> Reply<ClockStatus> {
    let clocks = request.api_state.context.replica.voter_clocks().await;
    let view = request.committed_view().await?;
    request.json(&entry(view.state(), request.now(), &clocks))
}

/// `PUT /v1/carrack/clock/set-back`
pub(crate) async fn set_back(request: RequestContext, _: EmptyRequest) -> Reply<ClockStatus> {
    let clocks = request.api_state.context.replica.voter_clocks().await;
    let Some(agreed) = clocks.agreed else {
        return Err(HttpError::Conflict(format!(
            "cannot set the cluster time back: the clocks of a majority of the {} voters must agree within 5 s, \
             but no such majority was found ({} voters responded); check the servers' clocks (`timedatectl`), \
             then try again",
            clocks.voters, clocks.responding
        )));
    };

    // The leader compares the clocks every few seconds. The command is rejected until the leader has recorded the
    // offset, so wait for that.
    let deadline = Instant::now() + RECORD_TIMEOUT;
    loop {
        let state = &request.api_state.context.replica.state().state;
        if matches_recorded_skew(state.cluster().clock(), request.now(), agreed) || Instant::now() >= deadline {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }

    let proposed = request.propose(Command::SetTimeBack { clocks: agreed }).await?;
    let applied = request.latest_state_after(proposed.index).await;
    log::warn!(log_time = %applied.state.now(), "an operator set the cluster time back to match the servers' clocks");
    request.json(&entry(&applied.state, applied.cluster_time(), &clocks))
}
