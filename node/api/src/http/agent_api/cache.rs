//! Routes that describe the agent: its identity, its cached data, and its connection to the servers.

use std::collections::BTreeMap;

use axum::response::Response;
use serde::Serialize;

use super::AgentRequestContext;
use crate::http::{
    error::HttpError,
    operator::agent_self::{AgentSelf, AgentSelfConfig, GossipMember, MemberStatus, Stats, VERSION, datacenter_only},
    request::authorization::RequiredPermission,
    response::ResponseBuilder,
};

/// `GET /v1/agent/self`. Clients read it to learn the datacenter. A token with `agent:read` also gets details about
/// this agent.
pub(super) async fn about(call: AgentRequestContext) -> Result<Response, HttpError> {
    let (rights, own) = (call.permissions().await?, &call.api_state.identity);
    if RequiredPermission::AgentRead(&own.node).check(rights.accessor, &rights.authorizer).is_err() {
        return Ok(ResponseBuilder::json(&datacenter_only(&own.datacenter), call.parameters.is_pretty)?.into_response());
    }
    let primary = call.api_state.state_cache.bundle().map(|bundle| bundle.told.primary.to_string());
    let config = AgentSelfConfig {
        datacenter: own.datacenter.to_string(),
        primary_datacenter: primary.unwrap_or_default(),
        node_name: own.node.to_string(),
        node_id: None,
        server: false,
        version: VERSION,
    };
    let (address, datacenter) = (call.api_state.address.to_string(), own.datacenter.as_str());
    let member = GossipMember::new(&own.node, &address, "node", datacenter, MemberStatus::Alive);
    let member = member.with_tag("build", VERSION.to_owned());
    let servers = call.api_state.state_cache.bundle().map_or(0, |bundle| bundle.told.servers.len());
    let consul = BTreeMap::from([("server", false.to_string()), ("known_servers", servers.to_string())]);
    let about = AgentSelf { config, member, stats: Stats::with([("consul", consul)]) };
    Ok(ResponseBuilder::json(&about, call.parameters.is_pretty)?.into_response())
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentCacheStatus {
    node_name: String,
    datacenter: String,
    /// The server that the agent is connected to.
    server: Option<String>,
    /// The time since the last contact with a server.
    silent_seconds: Option<u64>,
    /// The reason why the agent is not connected, or why its last attempt failed.
    trouble: Option<String>,
    /// The reason why the agent currently refuses requests.
    not_serving: Option<String>,
    /// How long the agent serves cached data after its last contact with a server. Omitted if there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    staleness_max_seconds: Option<u64>,
    bundle_revision: Option<u64>,
    roots: usize,
    tokens: usize,
    leaves: Vec<CachedLeaf>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CachedLeaf {
    service: String,
    #[serde(rename = "AccessorID")]
    accessor: String,
    serial_number: String,
    valid_before: String,
    renews_at: String,
    failed_renewals: u32,
}

/// `GET /v1/carrack/agent/cache`. Requires `agent:read` while the agent is serving.
pub(super) async fn read(call: AgentRequestContext) -> Result<Response, HttpError> {
    let api_state = &call.api_state;
    // An agent that is not serving cannot check tokens, but that is when operators need this route. It then responds
    // without a token check, and omits the leaves.
    let not_serving = api_state.state_cache.stale_reason().or_else(|| api_state.staleness_error());
    if not_serving.is_none() {
        call.require_agent_read().await?;
    }
    let (heard, bundle) = (api_state.state_cache.last_contact(), api_state.state_cache.bundle());
    let leaves =
        api_state.leaves.list().into_iter().filter(|kept| call.parameters.covers_namespace(kept.service.namespace()));
    let leaves = leaves.map(|kept| CachedLeaf {
        service: kept.service.to_string(),
        accessor: kept.token.to_string(),
        serial_number: kept.leaf.serial.to_string(),
        valid_before: kept.leaf.not_after.to_string(),
        renews_at: kept.renew_at.to_string(),
        failed_renewals: kept.failures,
    });
    let cache = AgentCacheStatus {
        node_name: api_state.identity.node.to_string(),
        datacenter: api_state.identity.datacenter.to_string(),
        server: heard.server,
        silent_seconds: heard.at.map(|at| at.elapsed().as_secs()),
        trouble: heard.trouble,
        leaves: if not_serving.is_none() { leaves.collect() } else { Vec::new() },
        not_serving,
        staleness_max_seconds: api_state.staleness_max.map(|most| most.as_secs()),
        bundle_revision: bundle.as_ref().map(|bundle| bundle.revision.0),
        roots: bundle.map_or(0, |bundle| bundle.roots().len()),
        tokens: api_state.state_cache.token_count(),
    };
    Ok(ResponseBuilder::json(&cache, call.parameters.is_pretty)?.into_response())
}
