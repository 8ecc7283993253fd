//! Handlers that list and remove this datacenter's servers, transfer leadership, and control how new servers join.

use std::time::Duration;

use axum::http::StatusCode;
use carrack_authority::{Command, WatchKey, id::NodeId, spiffe::Name, text::redacted::Redacted};
use carrack_base::{grpc_client::failure_reason, log};
use carrack_client::{
    cluster::{EmptyRequest, JoinToken, JoinTokenRequest, LeadershipTransfer},
    status::MemberEntry,
};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::{
    cluster::{leadership_transfer, quorum_check::RemainingVoters},
    enroll::{join_token::create_join_token, one_time_token::TOKEN_TTL_DEFAULT},
    status::{members, replica::ReplicaSummary},
};
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::raft;
use crate::http::request::context::{RequestContext, StateView};

/// How long a removal request waits for the leader to complete the removal, which takes several steps.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);

/// `GET /v1/carrack/members`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<MemberEntry>> {
    let (view, index) = request.watched(WatchKey::Members).await?;
    let context = &request.api_state.context;
    let entries = members(context, view.state(), &ReplicaSummary::capture(&context.replica));
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness))
}

/// `DELETE /v1/carrack/members/<name or id>`: removes a server. Responds with `true` once the removal is complete, or
/// with status 202 and an explanation if it is still pending.
pub(crate) async fn remove(request: RequestContext) -> Reply<bool> {
    let view = request.committed_view().await?;
    let node = resolve_server(&view, request.text())?;
    let is_requested = view.state().cluster().member(node).is_none_or(|member| member.is_leaving);
    if !is_requested && let Some(reason) = removal_block_reason(&request, node).await {
        let name = raft::name(view.state(), node);
        return Err(HttpError::Conflict(format!("cannot remove {name}; keep it running: {reason}")));
    }

    request.propose(Command::RequestRemoval { node }).await?;
    if wait_for_removal(&request, node).await? {
        return request.respond_true();
    }

    let name = raft::name(view.state(), node);
    // The peers of a server that has just been removed refuse it, which would look like an outage.
    let is_own_removal = node == request.api_state.context.identity.node;
    let reason = if is_own_removal { None } else { removal_block_reason(&request, node).await };
    let reason = reason.unwrap_or_else(|| "run `carrack status` on the leader to see what blocks the removal".into());
    let text = format!(
        "{name} is not removed yet, keep it running: {reason}. The removal is recorded and continues automatically; \
         `carrack members list` shows {name} until it is complete"
    );
    Ok(request.json(&text)?.with_status(StatusCode::ACCEPTED).into_response().into())
}

/// Returns the reason why removing `node` is unsafe now, or `None` if it is safe.
async fn removal_block_reason(request: &RequestContext, node: NodeId) -> Option<String> {
    let replica = &request.api_state.context.replica;
    let voters = replica.subscribe().borrow().membership.voters.clone();
    if !voters.contains(&node) {
        return None;
    }

    let reachable = replica.reachable_voters().await;
    RemainingVoters::without(node, &replica.state().state, &voters, |voter| reachable.contains(voter)).removal_blocker()
}

/// Finds a server by name, or else by node ID. The ID of a removed server is also accepted, so removal is idempotent.
fn resolve_server(view: &StateView, text: &str) -> Result<NodeId, HttpError> {
    let state = view.state();
    if let Some(member) = state.cluster().members().find(|member| member.name.as_str() == text) {
        return Ok(member.node);
    }

    let by_id = text.parse().ok().map(NodeId);
    let by_id =
        by_id.filter(|node| state.cluster().member(*node).is_some() || state.cluster().removed_member(*node).is_some());

    // The leader removes a revoked server automatically, and may be faster than the operator.
    let revoked = state
        .cluster()
        .removed_members()
        .filter(|removed| removed.name.as_str() == text && state.has_revoked_issuer(removed.node));
    by_id.or_else(|| revoked.map(|removed| removed.node).max()).ok_or_else(|| {
        HttpError::NotFound("no server has this name or id; run `carrack members list` to see the servers".into())
    })
}

async fn wait_for_removal(request: &RequestContext, node: NodeId) -> Result<bool, HttpError> {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    let replica = &request.api_state.context.replica;
    loop {
        let applied = replica.state();
        // A server does not receive the entry that removes it, and learns of its removal from its peers.
        let is_own_removal = node == replica.node() && request.api_state.context.removal_reason().is_some();
        if is_own_removal || applied.state.cluster().member(node).is_none() {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            return Ok(false);
        }

        let current = applied.state.modified(&WatchKey::Members);
        request.wait_for(WatchKey::Members, current, deadline.min(Instant::now() + Duration::from_millis(250))).await?;
    }
}

/// `POST /v1/operator/raft/transfer-leader`: transfers leadership to the server in `?id=`, or to any suitable voter.
pub(crate) async fn transfer_leader(request: RequestContext, _: EmptyRequest) -> Reply<LeadershipTransfer> {
    let view = request.committed_view().await?;
    let target = request.parameters.text("id").filter(|text| !text.is_empty());
    let target = target.map(|text| resolve_server(&view, text)).transpose()?;

    let former = request.api_state.context.replica.subscribe().borrow().leader;
    let leader = leadership_transfer::transfer(&request.api_state.context, target).await.map_err(|status| {
        let error =
            if status.code() == tonic::Code::FailedPrecondition { HttpError::Conflict } else { HttpError::Unavailable };
        error(format!("cannot transfer leadership: {}", failure_reason(&status)))
    })?;

    if former != Some(leader) {
        request.trail.set_effect();
    }
    let leader = raft::name(view.state(), leader);
    request.trail.set_target("server/{name}", Some(leader.clone()));
    log::info!(leader, accessor = view.caller.accessor().map(log::display), "an operator transferred leadership");
    request.json(&LeadershipTransfer { success: true, leader })
}

/// `DELETE /v1/carrack/join-secret`
pub(crate) async fn disable_join_secret(request: RequestContext) -> Reply<bool> {
    request.propose(Command::DisableJoinSecret).await?;
    request.respond_true()
}

/// `PUT /v1/carrack/join-token`
pub(crate) async fn issue_join_token(request: RequestContext, body: JoinTokenRequest) -> Reply<JoinToken> {
    let ttl = body.ttl.non_zero().unwrap_or(TOKEN_TTL_DEFAULT);
    let name = body.node_name.ok_or_else(|| {
        HttpError::BadRequest("NodeName is missing: a join token must name the server that it is for".into())
    })?;
    let name = Name::parse("node name", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;

    let view = request.committed_view().await?;
    let creator = view.caller.accessor();
    let (token, expires_at) =
        create_join_token(&request.api_state.context, name, ttl, creator, Some(&request.trail)).await?;
    super::one_time_tokens::record_creator(&request, &view, token.digest()).await?;

    let accessor = creator.map(|creator| creator.to_string()).unwrap_or_default();
    log::warn!(
        node = %Redacted::new(token.node_name.as_str()), %expires_at, accessor,
        "created a join token; anyone who has the token can join as the named server and will receive the CA's keys"
    );

    let text = token.expose_text();
    let command = Zeroizing::new(format!("carrack server --join {}", *text));
    let entry = JoinToken {
        token: text.into(),
        node_name: token.node_name.to_string(),
        expires_at: expires_at.to_string(),
        command: command.into(),
        warning: None,
    };
    Ok(request.json(&entry)?.with_no_store())
}
