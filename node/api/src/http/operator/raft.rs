//! Consul-compatible handlers that report the Raft leader, the voters and the cluster members.

use carrack_authority::{State, id::NodeId, member::Member};
use carrack_client::{
    cluster::{RaftConfiguration, RaftServer},
    node::GossipMember,
};
pub(crate) use carrack_daemon::server::cluster::quorum_check::name;
use carrack_daemon::service::status::replica::ReplicaSummary;

use super::agent_self::{
    MemberStatus, VERSION, {self},
};
use crate::http::{request::context::RequestContext, response::Reply};

/// The Raft protocol version to report. All Consul releases that clients support use version 3.
const RAFT_PROTOCOL: &str = "3";

/// `GET /v1/status/leader`: returns the leader's address, or an empty string if no leader is known.
pub(crate) async fn leader(call: RequestContext) -> Reply<String> {
    let view = call.local_view()?;
    let standing = ReplicaSummary::capture(&call.api_state.context.replica);
    let address = standing.leader.map(|leader| address(&standing, view.state(), leader)).unwrap_or_default();
    call.json(&address)
}

/// `GET /v1/status/peers`: returns the addresses of the voters.
pub(crate) async fn peers(call: RequestContext) -> Reply<Vec<String>> {
    let view = call.local_view()?;
    let standing = ReplicaSummary::capture(&call.api_state.context.replica);
    let addresses: Vec<_> = standing.voters.iter().map(|node| address(&standing, view.state(), *node)).collect();
    call.json(&addresses)
}

/// `GET /v1/catalog/datacenters`: returns the datacenter names, with the local one first.
pub(crate) async fn datacenters(call: RequestContext) -> Reply<Vec<String>> {
    let view = call.local_view()?;
    let own = view.state().cluster().map(|cluster| cluster.datacenter.to_string());
    let others = view.state().datacenters().map(|other| other.name.to_string());
    let names: Vec<String> = own.into_iter().chain(others).collect();
    call.json(&names)
}

/// `GET /v1/agent/members`: returns the servers that the caller may read, in the format that Consul clients expect.
/// Agents are listed at `/v1/carrack/agents`.
pub(crate) async fn gossip_members(call: RequestContext) -> Reply<Vec<GossipMember>> {
    let view = call.local_view()?;
    let (state, standing) = (view.state(), ReplicaSummary::capture(&call.api_state.context.replica));
    let permissions = state.authorizer(view.token()?);
    let own = call.api_state.context.identity.node;
    let readable = state.members().filter(|member| permissions.node_read(&member.name));
    let members: Vec<_> = readable.map(|member| gossip_member(member, state, &standing, own)).collect();
    call.json(&members)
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
    let mut about = agent_self::gossip_member(&member.name, &member.addresses.raft, "consul", &datacenter, status);
    about.tags.insert("id".into(), member.node.to_string());
    about.tags.extend((member.node == own).then(|| ("build".into(), VERSION.into())));
    about
}

/// `GET /v1/operator/raft/configuration`
pub(crate) async fn raft_configuration(call: RequestContext) -> Reply<RaftConfiguration> {
    let view = call.view().await?;
    let standing = ReplicaSummary::capture(&call.api_state.context.replica);
    let servers = standing.voters.iter().chain(&standing.learners).map(|node| RaftServer {
        id: node.to_string(),
        node: name(view.state(), *node),
        address: address(&standing, view.state(), *node),
        leader: standing.leader == Some(*node),
        protocol_version: RAFT_PROTOCOL.into(),
        voter: standing.voters.contains(node),
        last_index: standing.last_index_of(*node),
    });
    let configuration = RaftConfiguration { servers: servers.collect(), index: view.applied.index };
    Ok(call.json(&configuration)?.with_freshness(view.freshness))
}

fn address(standing: &ReplicaSummary, state: &State, node: NodeId) -> String {
    let recorded = state.member(node).map(|member| member.addresses.raft.clone());
    recorded.or_else(|| standing.addresses.get(&node).cloned()).unwrap_or_default()
}
