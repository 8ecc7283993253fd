//! The routes that a Consul agent serves to workloads on its own machine. A carrack server also serves them, for hosts
//! that have no agent.

use std::collections::BTreeMap;

use carrack_authority::State;
use carrack_client::{ca::AgentLeaf, node::AgentSelf};
use carrack_http::{
    agent_self::{MemberStatus, SelfId, describe, describe_briefly, gossip_member},
    error::HttpError,
    leaf::{LeafResponse, map_issue_error},
    request::{dns_rebinding::is_loopback, permission::RequiredPermission},
    response::Reply,
};
use carrack_server::status::replica::ReplicaSummary;
use tokio::time::Instant;

use super::{operator::raft, request::context::RequestContext};

/// `GET /v1/agent/connect/ca/leaf/<service>`
pub(crate) async fn leaf(request: RequestContext) -> Reply<AgentLeaf> {
    if !request.peer.is_some_and(is_loopback) {
        let text = "this route returns a private key, so it accepts only loopback clients; generate the key where it is \
             used, and request a certificate with `carrack leaf get` or PUT /v1/carrack/sign";
        return Err(HttpError::PermissionDenied(text.into()));
    }

    let service = request.service()?;
    let deadline = Instant::now() + request.wait();
    loop {
        let caller = request.local_view()?.caller;
        let token = caller.token()?;
        let served = request.api_state.leaves.leaf(token.accessor, service).await.map_err(map_issue_error)?;
        let leaf = LeafResponse::new(service, &served.leaf);
        if leaf.has_changed(&request.parameters) || Instant::now() >= deadline {
            // Issuance can take seconds, so the token is checked again before the server sends a private key.
            let age = request.local_view()?.freshness.staleness();
            return leaf.respond(&request.parameters, served.is_hit.then_some(age));
        }

        let accessor = token.accessor;
        let index = served.leaf.index;
        tokio::select! {
            () = request.api_state.leaves.wait_newer(accessor, service, index, deadline) => {}
            changed = request.token_changed(&caller, deadline) => changed?,
        }
    }
}

/// `GET /v1/agent/self`: returns the datacenter to any authenticated caller. A caller with `agent:read` on this node
/// also gets the node's details.
pub(crate) async fn agent_self(request: RequestContext) -> Reply<AgentSelf> {
    let view = request.local_view()?;
    let own = &request.api_state.context.identity;
    if view.caller.require(RequiredPermission::AgentRead(&own.name), view.state()).is_err() {
        let authorizer = view.state().authorizer(view.token()?);
        return request.json(&describe_briefly(&own.datacenter, &own.name, &authorizer));
    }

    let state = view.state();
    let summary = ReplicaSummary::capture(&request.api_state.context.replica);
    let member = match state.cluster().member(own.node) {
        Some(member) => raft::gossip_member(member, state, &summary, own.node),
        None => gossip_member(&own.name, "", "consul", own.datacenter.as_str(), MemberStatus::Leaving),
    };

    let primary = state.cluster().primary().unwrap_or(&own.datacenter).to_string();
    let stats = [("consul", server_stats(&summary, state)), ("raft", raft_stats(&summary))];
    request.json(&describe(&own.datacenter, primary, SelfId::Server(own.node), member, stats))
}

fn server_stats(summary: &ReplicaSummary, state: &State) -> BTreeMap<&'static str, String> {
    let leader = summary.leader.and_then(|leader| state.cluster().member(leader));
    BTreeMap::from([
        ("server", true.to_string()),
        ("leader", summary.is_leader().to_string()),
        ("leader_addr", leader.map(|leader| leader.addresses.raft.clone()).unwrap_or_default()),
        ("known_datacenters", (state.federation().datacenters().count() + 1).to_string()),
    ])
}

fn raft_stats(summary: &ReplicaSummary) -> BTreeMap<&'static str, String> {
    let role = summary.role();
    let is_voter = summary.voters.contains(&summary.node);
    BTreeMap::from([
        ("state", role[..1].to_uppercase() + &role[1..]),
        ("term", summary.term.to_string()),
        ("last_log_index", summary.last_log.to_string()),
        ("commit_index", summary.committed.to_string()),
        ("applied_index", summary.applied.to_string()),
        ("last_snapshot_index", summary.snapshot.to_string()),
        ("num_peers", (summary.voters.len() - usize::from(is_voter)).to_string()),
    ])
}
