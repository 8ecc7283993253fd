//! Transfers Raft leadership at an operator's request, or before the leader stops. A follower forwards an operator's
//! request to the leader.

use std::time::Duration;

use carrack_authority::{id::NodeId, plan::members::PROMOTION_LAG_MAX};
use carrack_base::{grpc_client::call_with_timeout, log};
use carrack_ports::error_chain::describe;
use carrack_proto::server::{TransferLeadershipRequest, cluster_client::ClusterClient};
use carrack_raft::Replica;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::quorum_check::name;
use crate::{context::ServerContext, status::reports::exchange::connect_to};

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the transfer before a shutdown. It is short, because the successor may be stopping too.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Transfers leadership if this server has it, so that the others need not detect its exit.
pub async fn transfer_before_shutdown(replica: &Replica) {
    let leadership = replica.status().leadership;
    if !leadership.is_ready_leader() || leadership.membership.voters.len() == 1 {
        return;
    }

    let transferred = timeout(SHUTDOWN_TRANSFER_TIMEOUT, transfer_as_leader(replica, None)).await;
    if let Err(status) = transferred.unwrap_or_else(|_| Err(Status::deadline_exceeded("the transfer timed out"))) {
        log::info!(reason = status.message(), "stopping without transferring leadership");
    }
}

/// Transfers leadership to `target`, or else to the most up-to-date voter, and returns the new leader. The error code is
/// `FailedPrecondition` if no suitable voter exists.
pub async fn transfer(context: &ServerContext, target: Option<NodeId>) -> Result<NodeId, Status> {
    let leader = context.replica.subscribe().borrow().leader;
    let applied = context.replica.state();
    let leader = leader.and_then(|leader| applied.state.cluster().member(leader));
    let leader = leader.ok_or_else(|| Status::unavailable("no leader is known"))?;
    if leader.node == context.identity.node {
        return transfer_as_leader(&context.replica, target).await;
    }

    let channel = connect_to(context, leader).await.map_err(|error| Status::unavailable(describe(&error)))?;
    let mut client = ClusterClient::new(channel);
    let request = TransferLeadershipRequest { node_id: context.identity.node.0, target: target.map(|node| node.0) };
    let response = call_with_timeout(2 * TRANSFER_TIMEOUT, request, |request| client.transfer_leadership(request));
    Ok(NodeId(response.await?.leader))
}

/// Like [`transfer`], but fails unless this server is the leader.
pub async fn transfer_as_leader(replica: &Replica, target: Option<NodeId>) -> Result<NodeId, Status> {
    let reachable = replica.reachable_voters().await;
    let status = replica.status();
    let applied = replica.state();
    if !status.leadership.is_ready_leader() {
        return Err(Status::unavailable("the leader has changed; repeat the request"));
    }
    if target == Some(replica.node()) {
        return Ok(replica.node());
    }

    // The leader accepts no writes during a transfer, so the target must be able to take over immediately.
    let suitable = reachable.into_iter().filter_map(|node| {
        let is_staying = applied.state.cluster().member(node).is_some_and(|member| !member.is_leaving);
        let lag = status.replication.get(&node)?.lag().filter(|lag| *lag <= PROMOTION_LAG_MAX)?;
        (is_staying && node != replica.node() && target.is_none_or(|target| target == node)).then_some((lag, node))
    });
    let (_, chosen) = suitable.min().ok_or_else(|| {
        let subject =
            target.map_or("no other server is".into(), |node| format!("`{}` is not", name(&applied.state, node)));
        Status::failed_precondition(format!("{subject} a reachable, up-to-date voter; see `carrack members list`"))
    })?;

    let transferred = replica.transfer_leadership(chosen, Instant::now() + TRANSFER_TIMEOUT).await;
    transferred.map_err(|error| Status::unavailable(format!("the leadership transfer did not complete: {error}")))?;
    Ok(replica.subscribe().borrow().leader.unwrap_or(chosen))
}
