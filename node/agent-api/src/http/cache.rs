//! Routes that describe the agent: its identity, its cached data, and its connection to the servers.

use std::collections::BTreeMap;

use axum::response::Response;
use carrack_base::identifiers::node_id;
use carrack_client::node::{AgentCacheStatus, CachedLeaf};
use carrack_http::{
    agent_self::{MemberStatus, SelfId, VERSION, describe, describe_briefly, gossip_member},
    error::HttpError,
    request::permission::RequiredPermission,
    response::ResponseBuilder,
};

use super::{AgentRequestContext, self_without_quorum};

/// `GET /v1/agent/self`. Clients read it to learn the datacenter. A token with `agent:read` also gets details about
/// this agent.
pub(super) async fn about(request: AgentRequestContext) -> Result<Response, HttpError> {
    let permissions = match request.permissions().await {
        Err(error @ HttpError::Unavailable(_)) => return self_without_quorum::respond(&request).await?.ok_or(error),
        result => result?,
    };

    let identity = &request.api_state.identity;
    if RequiredPermission::AgentRead(&identity.node).check(permissions.accessor, &permissions.authorizer).is_err() {
        let about = describe_briefly(&identity.datacenter, &identity.node, &permissions.authorizer);
        return Ok(ResponseBuilder::json(&about, request.parameters.is_pretty)?.into_response());
    }

    let primary = request.api_state.state_cache.bundle().map(|bundle| bundle.update.primary.to_string());

    let address = request.api_state.address.map(|address| address.to_string()).unwrap_or_default();
    let datacenter = identity.datacenter.as_str();
    let mut member = gossip_member(&identity.node, &address, "node", datacenter, MemberStatus::Alive);
    member.tags.insert("build".into(), VERSION.into());

    let servers = request.api_state.state_cache.bundle().map_or(0, |bundle| bundle.update.servers.len());
    let consul = BTreeMap::from([("server", false.to_string()), ("known_servers", servers.to_string())]);
    let id = SelfId::Agent(node_id(&identity.trust_domain, &identity.datacenter, identity.node.as_str()));
    let about = describe(&identity.datacenter, primary.unwrap_or_default(), id, member, [("consul", consul)]);
    Ok(ResponseBuilder::json(&about, request.parameters.is_pretty)?.into_response())
}

/// `GET /v1/carrack/agent/cache`. Requires `agent:read` while the agent is serving.
pub(super) async fn read(request: AgentRequestContext) -> Result<Response, HttpError> {
    let api_state = &request.api_state;
    // An agent that is not serving cannot check tokens, but that is when operators need this route. It then responds
    // without a token check, and omits the leaves.
    let not_serving = api_state.state_cache.stale_reason().or_else(|| api_state.staleness_error());
    if not_serving.is_none() {
        request.require_agent_read().await?;
    }

    let contact = api_state.state_cache.last_contact();
    let bundle = api_state.state_cache.bundle();
    let leaves = api_state
        .leaves
        .list()
        .into_iter()
        .filter(|cached| request.parameters.covers_namespace(cached.service.namespace()));
    let leaves = leaves.map(|cached| CachedLeaf {
        service: cached.service.to_string(),
        accessor: cached.token.to_string(),
        serial_number: cached.leaf.serial.to_string(),
        valid_before: cached.leaf.not_after.to_string(),
        renews_at: cached.renew_at.to_string(),
        failed_renewals: cached.failures,
    });

    let definition_errors = if not_serving.is_none() { api_state.state_cache.definition_errors() } else { Vec::new() };
    let cache = AgentCacheStatus {
        node_name: api_state.identity.node.to_string(),
        datacenter: api_state.identity.datacenter.to_string(),
        server: contact.server,
        last_contact_seconds_ago: contact.at.map(|at| at.elapsed().as_secs()),
        error: contact.last_error,
        leaves: if not_serving.is_none() { leaves.collect() } else { Vec::new() },
        not_serving,
        staleness_max_seconds: api_state.state_cache.settings().staleness_max().map(|limit| limit.as_secs()),
        bundle_revision: bundle.as_ref().map(|bundle| bundle.revision.0),
        roots: bundle.map_or(0, |bundle| bundle.roots().len()),
        tokens: api_state.state_cache.token_count(),
        definition_errors,
    };
    Ok(ResponseBuilder::json(&cache, request.parameters.is_pretty)?.into_response())
}
