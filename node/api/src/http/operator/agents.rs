//! Handlers that create agent join tokens, and that list, configure and remove this datacenter's agents.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::{Digest, Revision},
    levels::readers::Reader,
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_client::{
    agent_settings::{AgentSettingsEntry, SettingInUse},
    cluster::{AgentEntry, JoinToken, JoinTokenRequest},
};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::{
    agent_feed::connections::ConnectedAgent,
    enroll::{
        agent_token::{AgentProof, create_agent_token},
        one_time_token::TOKEN_TTL_DEFAULT,
    },
    service::agent_settings,
};
use zeroize::Zeroizing;

use crate::http::request::context::{RequestContext, StateView};

/// Maximum number of agents in one response, which bounds the response size.
pub const AGENTS_LISTED_MAX: usize = 10_000;

/// `PUT /v1/carrack/agent-token`
pub(crate) async fn create_token(request: RequestContext, body: JoinTokenRequest) -> Reply<JoinToken> {
    let name = body.node_name.ok_or_else(|| {
        HttpError::BadRequest("NodeName is missing: an agent token must name the host that it is for".into())
    })?;
    let name = Name::parse("node name", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;
    agent_token(&request, name, None, body.ttl.non_zero().unwrap_or(TOKEN_TTL_DEFAULT)).await
}

/// Creates a one-time agent token for a host, and returns it in a response.
pub(crate) async fn agent_token(
    request: &RequestContext,
    name: Name,
    proven: Option<AgentProof>,
    ttl: Duration,
) -> Reply<JoinToken> {
    let view = request.committed_view().await?;
    // A pod replaces only its own earlier agent.
    let displaced = view.state().cluster().agent(&name).filter(|_| !matches!(proven, Some(AgentProof::Pod(_))));
    let warning = displaced.map(|agent| {
        format!(
            "an agent named `{name}` already joined at {}. A new agent that joins with this token replaces the \
             existing agent, which then stops serving. Give each host a unique name",
            agent.joined_at
        )
    });

    let (token, expires_at) =
        create_agent_token(&request.api_state.context, name, proven, ttl, Some(&request.trail)).await?;
    super::one_time_tokens::record_creator(request, &view, token.digest()).await?;

    let text = token.expose_text();
    let command = Zeroizing::new(format!("carrack agent --join {}", *text));
    let entry = JoinToken {
        token: text.into(),
        node_name: token.node.to_string(),
        expires_at: expires_at.to_string(),
        command: command.into(),
        warning,
    };
    Ok(request.json(&entry)?.with_no_store())
}

/// `GET /v1/carrack/agents?after=<node>`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<AgentEntry>> {
    let (view, index) = request.watched(WatchKey::Agents).await?;
    let connected = request.api_state.context.agent_feed.agents.by_key();
    let entries = entries(view.state(), &connected, request.parameters.text("after").unwrap_or_default());
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness))
}

fn entries(state: &State, connected: &BTreeMap<Digest, ConnectedAgent>, after: &str) -> Vec<AgentEntry> {
    let entry = |agent: &std::sync::Arc<carrack_authority::cluster::agent::Agent>| {
        let connection = connected.get(&agent.public_key);
        AgentEntry {
            node_name: agent.node.to_string(),
            joined_at: agent.joined_at.to_string(),
            connected_here: connection.is_some(),
            bundle_revision: connection.map(|connection| connection.has_bundle.0),
            feature_level: state.cluster().level_of(&Reader::Agent(agent.public_key)).0,
            pod: state.cluster().proven_pod(&agent.public_key).map(ToString::to_string),
        }
    };

    state
        .cluster()
        .agents()
        .skip_while(|agent| agent.node.as_str() <= after)
        .take(AGENTS_LISTED_MAX)
        .map(entry)
        .collect()
}

/// `GET /v1/carrack/agent-settings`
pub(crate) async fn list_settings(request: RequestContext) -> Reply<Vec<AgentSettingsEntry>> {
    let build = |view: &StateView| Ok(view.state().cluster().agent_settings().map(Into::into).collect());
    request.read(WatchKey::AgentSettings, build).await
}

/// `GET /v1/carrack/agent-settings/<node>`
pub(crate) async fn read_settings(request: RequestContext) -> Reply<Vec<SettingInUse>> {
    let view = request.view().await?;
    request.json(&agent_settings::in_use(&request.api_state.context, view.state(), &request.name("node name")?).await?)
}

/// `DELETE /v1/carrack/agents/<node>`
pub(crate) async fn remove(request: RequestContext) -> Reply<bool> {
    let view = request.committed_view().await?;
    let node = request.name("node name")?;

    // An agent that has left can still have instances in the catalog, or expired ones that proxies keep using.
    let catalog = view.state().catalog();
    let has_addresses = catalog.node(&node).is_some() || catalog.emptied_by_expiry_of(&node).next().is_some();

    let agent_revision = view.state().cluster().agent(&node).map(|agent| agent.modified);
    let expected = agent_revision.or(has_addresses.then(Revision::default));
    let expected = expected.ok_or_else(|| {
        HttpError::NotFound(format!(
            "no agent is named `{}`; run `carrack agent list` to see the known agents",
            Redacted::new(node.as_str())
        ))
    })?;

    request.propose(Command::RemoveAgent { node: node.clone(), expected }).await?;
    request.respond_true()
}
