//! Consul-compatible handlers that report the Raft leader, the voters and the cluster members.

use carrack_authority::{State, cluster::member::Member, id::NodeId};
use carrack_client::{
    cluster::{RaftConfiguration, RaftServer},
    node::GossipMember,
    omission::Omission,
};
use carrack_http::{
    agent_self::{self, MemberStatus, VERSION},
    response::Reply,
};
pub(crate) use carrack_server::cluster::quorum_check::name;
use carrack_server::status::replica::ReplicaSummary;

use crate::http::request::context::RequestContext;

/// The Raft protocol version to report. All Consul releases that clients support use version 3.
const RAFT_PROTOCOL: &str = "3";

/// `GET /v1/status/leader`: returns the leader's address, or an empty string if no leader is known.
pub(crate) async fn leader(request: RequestContext) -> Reply<String> {
    let view = request.local_view()?;
    let summary = ReplicaSummary::capture(&request.api_state.context.replica);
    let address = summary.leader.map(|leader| address(&summary, view.state(), leader)).unwrap_or_default();
    request.json(&address)
}

/// `GET /v1/status/peers`: returns the addresses of the voters.
pub(crate) async fn peers(request: RequestContext) -> Reply<Vec<String>> {
    let view = request.local_view()?;
    let summary = ReplicaSummary::capture(&request.api_state.context.replica);
    let addresses: Vec<_> = summary.voters.iter().map(|node| address(&summary, view.state(), *node)).collect();
    request.json(&addresses)
}

/// `GET /v1/catalog/datacenters`: returns the datacenter names, with the local one first.
pub(crate) async fn datacenters(request: RequestContext) -> Reply<Vec<String>> {
    let view = request.local_view()?;
    let own = view.state().cluster().identity().map(|cluster| cluster.datacenter.to_string());
    let others = view.state().federation().datacenters().map(|other| other.name.to_string());
    let names: Vec<String> = own.into_iter().chain(others).collect();
    request.json(&names)
}

/// `GET /v1/agent/members`: returns the servers that the caller may read, in the format that Consul clients expect.
/// Agents are listed at `/v1/carrack/agents`.
pub(crate) async fn gossip_members(request: RequestContext) -> Reply<Vec<GossipMember>> {
    let view = request.local_view()?;
    let state = view.state();
    let summary = ReplicaSummary::capture(&request.api_state.context.replica);
    let permissions = state.authorizer(view.token()?);
    let own = request.api_state.context.identity.node;

    let readable = state.cluster().members().filter(|member| permissions.node_read(&member.name));
    let members: Vec<_> = readable.map(|member| gossip_member(member, state, &summary, own)).collect();

    let omission = (members.len() < state.cluster().members().count()).then_some(Omission::Nodes);
    Ok(request.json(&members)?.with_omissions(omission))
}

/// Converts a server to a Consul gossip member. Only the local server (`own`) gets a `build` tag, because the versions
/// of other servers are unknown.
pub(crate) fn gossip_member(member: &Member, state: &State, summary: &ReplicaSummary, own: NodeId) -> GossipMember {
    let datacenter = state.cluster().identity().map(|cluster| cluster.datacenter.to_string()).unwrap_or_default();
    let status = match summary.is_reachable(member.node) {
        Some(false) => MemberStatus::Failed,
        _ if member.is_leaving => MemberStatus::Leaving,
        _ => MemberStatus::Alive,
    };

    let mut entry = agent_self::gossip_member(&member.name, &member.addresses.raft, "consul", &datacenter, status);
    entry.tags.insert("id".into(), member.node.to_string());
    entry.tags.extend((member.node == own).then(|| ("build".into(), VERSION.into())));
    entry
}

/// `GET /v1/operator/raft/configuration`
pub(crate) async fn raft_configuration(request: RequestContext) -> Reply<RaftConfiguration> {
    let view = request.view().await?;
    let summary = ReplicaSummary::capture(&request.api_state.context.replica);

    let servers = summary.voters.iter().chain(&summary.learners).map(|node| RaftServer {
        id: node.to_string(),
        node: name(view.state(), *node),
        address: address(&summary, view.state(), *node),
        leader: summary.leader == Some(*node),
        protocol_version: RAFT_PROTOCOL.into(),
        voter: summary.voters.contains(node),
        last_index: summary.last_index_of(*node),
    });
    let configuration = RaftConfiguration { servers: servers.collect(), index: view.applied.index };
    Ok(request.json(&configuration)?.with_freshness(view.freshness))
}

fn address(summary: &ReplicaSummary, state: &State, node: NodeId) -> String {
    let recorded = state.cluster().member(node).map(|member| member.addresses.raft.clone());
    recorded.or_else(|| summary.addresses.get(&node).cloned()).unwrap_or_default()
}
