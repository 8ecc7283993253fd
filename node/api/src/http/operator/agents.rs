//! Handlers that create agent join tokens, and that list and remove this datacenter's agents.

use std::{collections::BTreeMap, time::Duration};

use axum::response::Response;
use carrack_authority::{
    Command, State, WatchKey, id::Digest, levels::readers::Reader, redacted::Redacted, spiffe::Name,
};
use carrack_base::json_fields::Fields;
use carrack_daemon::server::{
    agent_feed::connections::ConnectedAgent,
    enroll::{agent_token::create_agent_token, one_time_token::TOKEN_TTL_DEFAULT},
};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::http::{error::HttpError, request::context::RequestContext};

/// Maximum number of agents in one response, which bounds the response size.
pub const AGENTS_LISTED_MAX: usize = 10_000;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentTokenEntry<'a> {
    token: &'a str,
    node_name: String,
    expires_at: String,
    command: &'a str,
    /// A warning that an agent with this name has already joined, and would be replaced by an agent that uses this
    /// token.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// `PUT /v1/carrack/agent-token`
pub(crate) async fn create_token(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the agent token request", &call.body)?;
    let name = fields.non_empty_text("NodeName")?;
    let ttl: Duration = fields.duration("TTL")?.unwrap_or(TOKEN_TTL_DEFAULT);
    fields.finish()?;
    let name = name.ok_or_else(|| {
        HttpError::BadRequest("NodeName is missing: an agent token must name the host that it is for".into())
    })?;
    let name = Name::parse("node name", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;
    agent_token(&call, name, ttl).await
}

/// Creates a one-time agent token for a host, and returns it in a response.
pub(crate) async fn agent_token(call: &RequestContext, name: Name, ttl: Duration) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    let warning = view.state().agent(&name).map(|agent| {
        format!(
            "an agent named `{name}` already joined at {}. A new agent that joins with this token replaces the \
             existing agent, which then stops serving. Give each host a unique name",
            agent.joined_at
        )
    });
    let made = create_agent_token(&call.api_state.context, name, ttl, Some(&call.trail)).await;
    let (token, expires_at) = made?;
    let text = token.expose_text();
    let command = Zeroizing::new(format!("carrack agent --join {}", *text));
    let entry = AgentTokenEntry {
        token: &text,
        node_name: token.node.to_string(),
        expires_at: expires_at.to_string(),
        command: &command,
        warning,
    };
    Ok(call.json(&entry)?.with_no_store().into_response())
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentEntry {
    node_name: String,
    joined_at: String,
    /// Whether the agent has an open stream to the server that handled this request. Each agent is connected to only
    /// one server.
    connected_here: bool,
    /// The revision of the trust bundle that the agent uses. Known only if the agent is connected to this server.
    bundle_revision: Option<u64>,
    /// The feature level that the agent supports. Data that requires a higher level is not sent to it.
    feature_level: u32,
}

/// `GET /v1/carrack/agents?after=<node>`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    let (view, index) = call.watched(WatchKey::Agents).await?;
    let connected = call.api_state.context.agents.by_key();
    let entries = entries(view.state(), &connected, call.parameters.text("after").unwrap_or_default());
    Ok(call.json(&entries)?.with_index(index).with_freshness(view.freshness).into_response())
}

fn entries(state: &State, connected: &BTreeMap<Digest, ConnectedAgent>, after: &str) -> Vec<AgentEntry> {
    let entry = |agent: &std::sync::Arc<carrack_authority::agent::Agent>| {
        let here = connected.get(&agent.public_key);
        AgentEntry {
            node_name: agent.node.to_string(),
            joined_at: agent.joined_at.to_string(),
            connected_here: here.is_some(),
            bundle_revision: here.map(|here| here.has_bundle.0),
            feature_level: state.level_of(&Reader::Agent(agent.public_key)).0,
        }
    };
    state.agents().skip_while(|agent| agent.node.as_str() <= after).take(AGENTS_LISTED_MAX).map(entry).collect()
}

/// `DELETE /v1/carrack/agents/<node>`
pub(crate) async fn remove(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    let node = call.name("node name")?;
    let agent = view.state().agent(&node);
    let agent = agent.ok_or_else(|| {
        HttpError::NotFound(format!(
            "no agent is named `{}`; run `carrack agent list` to see the known agents",
            Redacted::new(node.as_str())
        ))
    })?;
    call.propose(Command::RemoveAgent { node: node.clone(), expected: agent.modified }).await?;
    call.respond_true()
}
