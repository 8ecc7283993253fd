//! The servers of the datacenter: listed, removed, and the tokens with which new ones join.

use std::time::Duration;

use axum::{http::StatusCode, response::Response};
use carrack_authority::{Command, State, WatchKey, id::NodeId, member::Member, redacted::Given, spiffe::Name};
use carrack_base::{json_fields::Fields, log};
use carrack_daemon::server::{
    cluster::quorum_check::Staying,
    enroll::{join_token::create_join_token, one_time_token::TOKEN_TTL_DEFAULT},
};
use serde::Serialize;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::{raft, replica_status::Standing};
use crate::http::{
    bodies::status::MemberEntry,
    error::HttpError,
    request::context::{Call, View},
};

/// How long the answer waits for a removal, which the leader carries out step by step.
const REMOVAL_WITHIN: Duration = Duration::from_secs(15);

/// The servers, by id.
pub(crate) fn entries(state: &State, standing: &Standing) -> Vec<MemberEntry> {
    state.members().map(|member| entry(state, member, standing)).collect()
}

fn entry(state: &State, member: &Member, standing: &Standing) -> MemberEntry {
    MemberEntry {
        node_id: member.node.0,
        node_name: member.name.to_string(),
        raft_address: member.addresses.raft.clone(),
        grpc_address: member.addresses.grpc.clone(),
        role: standing.role_of(member.node).into(),
        voter: standing.voters.contains(&member.node),
        leaving: member.is_leaving,
        feature_level: member.supports.0,
        certificate_expiry: member.certificate.as_ref().map(|certificate| certificate.not_after.to_string()),
        reachable: standing.is_reachable(member.node),
        replication_lag: standing.lag_of(member.node),
        admitted_by: state.admitted_by(member.node).map(|maker| maker.to_string()),
    }
}

/// `GET /v1/carrack/members`
pub(crate) async fn list(call: Call) -> Result<Response, HttpError> {
    let (view, index) = call.watched(WatchKey::Members).await?;
    let entries = entries(view.state(), &Standing::of(&call.edge.context.replica));
    Ok(call.json(&entries)?.with_index(index).with_freshness(view.freshness).into_response())
}

/// `DELETE /v1/carrack/members/<name or id>`: `true` when the server is removed; 202 and a sentence while it is not.
pub(crate) async fn remove(call: Call) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    let node = meant(&view, call.text())?;
    let is_asked_for = view.state().member(node).is_none_or(|member| member.is_leaving);
    if !is_asked_for && let Some(reason) = held(&call, node).await {
        let name = raft::name(view.state(), node);
        return Err(HttpError::Conflict(format!("{name} is not removed, keep it running: {reason}")));
    }
    call.propose(Command::RequestRemoval { node }).await?;
    if is_gone_in_time(&call, node).await? {
        return call.yes();
    }
    let name = raft::name(view.state(), node);
    let reason = held(&call, node).await;
    let reason = reason.unwrap_or_else(|| "`carrack status` on the leader says what it waits for".into());
    let text = format!(
        "{name} is not removed yet, keep it running: {reason}. The removal is recorded and continues by itself; `carrack members list` shows \
         {name} until it is done"
    );
    Ok(call.json(&text)?.with_status(StatusCode::ACCEPTED).into_response())
}

/// Why the datacenter cannot do without a server now.
async fn held(call: &Call, node: NodeId) -> Option<String> {
    let replica = &call.edge.context.replica;
    let voters = replica.subscribe().borrow().membership.voters.clone();
    if !voters.contains(&node) {
        return None;
    }
    let answering = replica.answering().await;
    Staying::without(node, &replica.state().state, &voters, |voter| answering.contains(voter)).hold()
}

/// The server of this name, or else of this id. One that was removed is found too: removing it again is done.
fn meant(view: &View, text: &str) -> Result<NodeId, HttpError> {
    let state = view.state();
    if let Some(member) = state.members().find(|member| member.name.as_str() == text) {
        return Ok(member.node);
    }
    let by_id = text.parse().ok().map(NodeId);
    let by_id = by_id.filter(|node| state.member(*node).is_some() || state.removed_member(*node).is_some());
    by_id.ok_or_else(|| HttpError::NotFound("no server has this name or id: see `carrack members list`".into()))
}

async fn is_gone_in_time(call: &Call, node: NodeId) -> Result<bool, HttpError> {
    let deadline = Instant::now() + REMOVAL_WITHIN;
    let replica = &call.edge.context.replica;
    loop {
        let applied = replica.state();
        if applied.state.member(node).is_none() {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            return Ok(false);
        }
        let seen = applied.state.modified(&WatchKey::Members);
        call.wait_for(WatchKey::Members, seen, deadline).await?;
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct JoinTokenEntry<'a> {
    token: &'a str,
    node_name: String,
    expires_at: String,
    command: &'a str,
}

/// `PUT /v1/carrack/join-token`
pub(crate) async fn make_join_token(call: Call) -> Result<Response, HttpError> {
    let mut fields = Fields::of_body("the join token", &call.body)?;
    let name = fields.some_text("NodeName")?;
    let ttl = fields.span("TTL")?.unwrap_or(TOKEN_TTL_DEFAULT);
    fields.finish()?;
    let name =
        name.ok_or_else(|| HttpError::BadRequest("NodeName is missing: a join token is for one server".into()))?;
    let name = Name::parse("node name", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;
    let maker = call.committed_view().await?.caller.accessor();
    let made = create_join_token(&call.edge.context, name, ttl, maker).await;
    let (token, expires_at) = made?;
    let accessor = maker.map(|maker| maker.to_string()).unwrap_or_default();
    log::warn!(
        node = %Given::new(token.node_name.as_str()), %expires_at, accessor,
        "a join token was made: its holder can join as this server, and receives the keys of the CA"
    );
    let text = token.expose_text();
    let command = Zeroizing::new(format!("carrack server --join {}", *text));
    let entry = JoinTokenEntry {
        token: &text,
        node_name: token.node_name.to_string(),
        expires_at: expires_at.to_string(),
        command: &command,
    };
    Ok(call.json(&entry)?.with_secret().into_response())
}
