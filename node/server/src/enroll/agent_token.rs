//! Creates agent tokens: one-time secrets that the agent on a new host uses to join.

use std::time::Duration;

use carrack_agent::enroll::agent_token::{AgentTokenText, KIND};
use carrack_authority::{
    Command,
    cluster::agent::{AGENT_TOKEN_TTL_MAX, AgentToken, ProvenNode, ProvenPod},
    id::Revision,
    spiffe::Name,
    time::Timestamp,
};

use super::one_time_token::{CreateTokenError, NewToken, commit};
use crate::{audit::trail::RequestTrail, context::ServerContext};

/// The Kubernetes object that an agent's login has proved.
pub enum AgentProof {
    Node(ProvenNode),
    /// The agent joins as a restricted pod agent.
    Pod(ProvenPod),
}

/// Creates an agent token for one host. Returns the token and its expiry time.
pub async fn create_agent_token(
    context: &ServerContext,
    node: Name,
    proven: Option<AgentProof>,
    ttl: Duration,
    request: Option<&RequestTrail>,
) -> Result<(AgentTokenText, Timestamp), CreateTokenError> {
    let applied = context.replica.state();
    let NewToken { secret, pin, addresses, expires_at } =
        NewToken::generate(context, &applied.state, KIND, ttl, AGENT_TOKEN_TTL_MAX)?;
    let text = AgentTokenText {
        secret,
        pin,
        addresses,
        trust_domain: context.identity.trust_domain.clone(),
        datacenter: context.identity.datacenter.clone(),
        node: node.clone(),
    };

    let token = AgentToken { secret: text.digest(), node, expires_at, consumed: None, created: Revision::default() };
    let command = match proven {
        Some(AgentProof::Node(node)) => Command::CreateAgentTokenForNode(token, node.into()),
        Some(AgentProof::Pod(pod)) => Command::CreateAgentTokenForPod(token, pod.into()),
        None => Command::CreateAgentToken(token),
    };
    commit(context, command, request).await?;
    Ok((text, expires_at))
}
