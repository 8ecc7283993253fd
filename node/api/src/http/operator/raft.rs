//! Consul-compatible handlers that report the Raft leader, the voters and the cluster members.

use axum::response::Response;
use carrack_authority::{State, id::NodeId, member::Member};
pub(crate) use carrack_daemon::server::cluster::quorum_check::name;
use serde::Serialize;

use super::{
    agent_self::{GossipMember, MemberStatus, VERSION},
    replica_status::ReplicaSummary,
};
use crate::http::{error::HttpError, request::context::RequestContext};

/// The Raft protocol version to report. All Consul releases that clients support use version 3.
const RAFT_PROTOCOL: &str = "3";

/// `GET /v1/status/leader`: returns the leader's address, or an empty string if no leader is known.
pub(crate) async fn leader(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.local_view()?;
    let standing = ReplicaSummary::capture(&call.api_state.context.replica);
    let address = standing.leader.map(|leader| address(&standing, view.state(), leader)).unwrap_or_default();
    Ok(call.json(&address)?.into_response())
}

/// `GET /v1/status/peers`: returns the addresses of the voters.
pub(crate) async fn peers(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.local_view()?;
    let standing = ReplicaSummary::capture(&call.api_state.context.replica);
    let addresses: Vec<_> = standing.voters.iter().map(|node| address(&standing, view.state(), *node)).collect();
    Ok(call.json(&addresses)?.into_response())
}

/// `GET /v1/catalog/datacenters`: returns the datacenter names, with the local one first.
pub(crate) async fn datacenters(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.local_view()?;
    let own = view.state().cluster().map(|cluster| cluster.datacenter.to_string());
    let others = view.state().datacenters().map(|other| other.name.to_string());
    let names: Vec<String> = own.into_iter().chain(others).collect();
    Ok(call.json(&names)?.into_response())
}

/// `GET /v1/agent/members`: returns the servers that the caller may read, in the format that Consul clients expect.
/// Agents are listed at `/v1/carrack/agents`.
pub(crate) async fn gossip_members(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.local_view()?;
    let (state, standing) = (view.state(), ReplicaSummary::capture(&call.api_state.context.replica));
    let rights = state.authorizer(view.token()?);
    let own = call.api_state.context.identity.node;
    let readable = state.members().filter(|member| rights.node_read(&member.name));
    let members: Vec<_> = readable.map(|member| gossip_member(member, state, &standing, own)).collect();
    Ok(call.json(&members)?.into_response())
}

/// Converts a server to a Consul gossip member. Only the local server (`own`) gets a `build` tag, because the versions
/// of other servers are unknown.
pub(crate) fn gossip_member(member: &Member, state: &State, standing: &ReplicaSummary, own: NodeId) -> GossipMember {
    let datacenter = state.cluster().map(|cluster| cluster.datacenter.to_string()).unwrap_or_default();
    let status = match standing.is_reachable(member.node) {
        Some(false) => MemberStatus::Failed,
        _ if member.is_leaving => MemberStatus::Leaving,
        _ => MemberStatus::Alive,
    };
    let about = GossipMember::new(&member.name, &member.addresses.raft, "consul", &datacenter, status);
    let about = about.with_tag("id", member.node.to_string());
    if member.node == own { about.with_tag("build", VERSION.to_owned()) } else { about }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RaftConfiguration {
    servers: Vec<RaftServer>,
    index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RaftServer {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    leader: bool,
    protocol_version: &'static str,
    voter: bool,
    last_index: Option<u64>,
}

/// `GET /v1/operator/raft/configuration`
pub(crate) async fn raft_configuration(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.view().await?;
    let standing = ReplicaSummary::capture(&call.api_state.context.replica);
    let servers = standing.voters.iter().chain(&standing.learners).map(|node| RaftServer {
        id: node.to_string(),
        node: name(view.state(), *node),
        address: address(&standing, view.state(), *node),
        leader: standing.leader == Some(*node),
        protocol_version: RAFT_PROTOCOL,
        voter: standing.voters.contains(node),
        last_index: standing.last_index_of(*node),
    });
    let configuration = RaftConfiguration { servers: servers.collect(), index: view.applied.index };
    Ok(call.json(&configuration)?.with_freshness(view.freshness).into_response())
}

/// Returns the leader's name, unless this server is the leader or no leader is known.
pub(crate) fn remote_leader_name(call: &RequestContext, state: &State) -> Option<String> {
    let leader = call.api_state.context.replica.subscribe().borrow().leader;
    leader.filter(|leader| *leader != call.api_state.context.identity.node).map(|leader| name(state, leader))
}

fn address(standing: &ReplicaSummary, state: &State, node: NodeId) -> String {
    let recorded = state.member(node).map(|member| member.addresses.raft.clone());
    recorded.or_else(|| standing.addresses.get(&node).cloned()).unwrap_or_default()
}
