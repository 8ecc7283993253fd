//! Applies commands that admit and remove agents. An agent joins with a one-time token and is identified by its public
//! key until an operator removes it. A reinstalled host can rejoin under the same name, which invalidates its previous
//! key.

use std::sync::Arc;

use super::ClusterState;
use crate::{
    access::acl::namespace::reserve,
    cluster::agent::{
        AGENT_TOKEN_TTL_MAX, AGENT_TOKENS_MAX, AGENT_TOKENS_PER_NODE_RESERVED, AGENTS_MAX, Agent, AgentToken,
        ProvenNode,
    },
    command::Command,
    id::Digest,
    levels::readers::Reader,
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{AccessState, ApplyContext, check},
};

/// Maximum length of a Kubernetes node name, or of a service account with its namespace.
pub(super) const KUBERNETES_NAME_BYTES_MAX: usize = 320;

impl ClusterState {
    /// Returns all agents, ordered by name.
    pub fn agents(&self) -> impl Iterator<Item = &Arc<Agent>> {
        self.agents.values()
    }

    pub fn agent_count(&self) -> usize {
        self.agents.len()
    }

    pub fn agent(&self, node: &Name) -> Option<&Arc<Agent>> {
        self.agents.get(node)
    }

    /// Returns the agent that is registered with this public key.
    pub fn agent_by_key(&self, public_key: &Digest) -> Option<&Arc<Agent>> {
        self.agents.get(self.agent_keys.get(public_key)?)
    }

    /// Returns the Kubernetes node that the agent with this key proved at its login.
    pub fn proven_node(&self, agent_key: &Digest) -> Option<&Arc<ProvenNode>> {
        self.proven_nodes.get(agent_key)
    }

    /// Returns the command that removes an agent that requests to leave, or that has been disconnected for too long.
    pub fn retirement_command(&self, agent: &Agent) -> Command {
        Command::RetireAgent { node: agent.node.clone(), expected: agent.modified }
    }

    /// Returns the agent token whose secret has this digest.
    pub fn agent_token(&self, secret: &Digest) -> Option<&AgentToken> {
        self.agent_tokens.get(secret)
    }

    /// Checks that an agent's login leaves capacity for other nodes and for operators. The state machine does not know
    /// who requested an agent token, so the API calls this.
    pub fn check_agent_login(&self, node: &Name) -> Result<(), Rejection> {
        let unused: Vec<_> = self.agent_tokens.values().filter(|token| token.consumed.is_none()).collect();
        if unused.len() >= AGENT_TOKENS_MAX / 2 {
            let of_node = unused.iter().filter(|token| token.node == *node).count();
            check::has_capacity("unused agent tokens of one node name", of_node, AGENT_TOKENS_PER_NODE_RESERVED)?;
        }

        if self.agent(node).is_some() {
            return Ok(());
        }
        self.check_agent_reserve()
    }

    pub(super) fn check_agent_reserve(&self) -> Result<(), Rejection> {
        let what = "agents (the rest are reserved for the tokens that operators create)";
        check::has_capacity(what, self.agents.len(), AGENTS_MAX - reserve(AGENTS_MAX))
    }

    pub(in crate::state) fn create_agent_token(
        &mut self,
        change: &mut ApplyContext,
        token: &AgentToken,
    ) -> Result<Outcome, Rejection> {
        if let Some(found) = self.agent_tokens.get(&token.secret) {
            let is_duplicate = found.node == token.node && found.expires_at == token.expires_at;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: "an agent token with this secret".into() })
            };
        }

        let unused = self.agent_tokens.values().filter(|token| token.consumed.is_none()).count();
        check::has_capacity("unused agent tokens", unused, AGENT_TOKENS_MAX)?;
        if token.expires_at <= change.now || token.expires_at > change.now.plus(AGENT_TOKEN_TTL_MAX) {
            let days = AGENT_TOKEN_TTL_MAX.as_secs() / 86_400;
            let reason = format!("the token must expire in the future, at most {days} days after {}", change.now);
            return Err(check::invalid(format!("the agent token's expiration time {}", token.expires_at), reason));
        }

        self.evict_used_agent_token();
        let mut token = token.clone();
        token.consumed = None;
        token.created = change.revision();
        self.agent_tokens.insert(token.secret, token);
        change.touch(WatchKey::AgentTokens);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn create_agent_token_for_node(
        &mut self,
        change: &mut ApplyContext,
        access: &AccessState,
        token: &AgentToken,
        proven: &Arc<ProvenNode>,
    ) -> Result<Outcome, Rejection> {
        check::text("the agent's Kubernetes node", &proven.node, KUBERNETES_NAME_BYTES_MAX)?;
        check::text("the agent's service account", &proven.account, KUBERNETES_NAME_BYTES_MAX)?;
        if access.logins().method(&proven.method).is_none() {
            return Err(check::not_found(format!("auth method `{}`", proven.method)));
        }

        let is_new = !self.agent_tokens.contains_key(&token.secret);
        let outcome = self.create_agent_token(change, token)?;
        if is_new {
            self.proven_nodes.insert(token.secret, proven.clone());
        }
        Ok(outcome)
    }

    /// Evicts the used token that expires first if the table is full, at twice the limit for unused tokens. Used tokens
    /// are kept so that an agent can retry its join after a lost response.
    fn evict_used_agent_token(&mut self) {
        if self.agent_tokens.len() < 2 * AGENT_TOKENS_MAX {
            return;
        }

        let used = self.agent_tokens.values().filter(|token| token.consumed.is_some());
        if let Some(first) = used.min_by_key(|token| (token.expires_at, token.secret)).map(|token| token.secret) {
            self.agent_tokens.remove(&first);
        }
    }

    pub(in crate::state) fn admit_agent(
        &mut self,
        change: &mut ApplyContext,
        secret: &Digest,
        node: &Name,
        public_key: Digest,
    ) -> Result<Outcome, Rejection> {
        let refused = |reason: String| Rejection::AgentTokenRefused { reason };
        let token = self.agent_tokens.get(secret).filter(|token| token.expires_at >= change.now);
        let token = token.ok_or_else(|| refused("the token is unknown or has expired".into()))?;
        if token.node != *node {
            return Err(refused(format!("the token was created for agent `{}`, not for `{node}`", token.node)));
        }

        let is_registered = self.agent(node).is_some_and(|agent| agent.public_key == public_key);
        match token.consumed {
            Some(key) if key == public_key && is_registered => return Ok(Outcome::Done),
            Some(key) if key == public_key => {
                return Err(refused("the agent that used the token has since been removed or replaced".into()));
            }
            Some(_) => return Err(refused("the token was already used by an agent with a different key".into())),
            None => {}
        }

        if let Some(other) = self.agent_by_key(&public_key).filter(|other| other.node != *node) {
            let what = format!("another agent (`{}`) with the same key", other.node);
            return Err(Rejection::AlreadyExists { what });
        }
        let former = self.agents.get(node).cloned();
        if former.is_none() {
            check::has_capacity("agents", self.agents.len(), AGENTS_MAX)?;
        }
        self.check_pod_admission(node, self.agent_token_pods.get(secret))?;

        let mut token = token.clone();
        token.consumed = Some(public_key);
        self.agent_tokens.insert(*secret, token);

        if let Some(former) = &former {
            self.agent_keys.remove(&former.public_key);
            self.proven_nodes.remove(&former.public_key);
            self.readers.remove(&Reader::Agent(former.public_key));
            change.touch(WatchKey::Agent(former.public_key));
        }
        if let Some(proven) = self.proven_nodes.remove(secret) {
            self.proven_nodes.insert(public_key, proven);
        }
        if let Some(pod) = self.agent_token_pods.remove(secret) {
            self.restrict_to_pod(node.clone(), pod);
        }

        let created = former.map_or(change.revision(), |former| former.created);
        let agent =
            Agent { node: node.clone(), public_key, joined_at: change.now, created, modified: change.revision() };
        self.agent_keys.insert(public_key, node.clone());
        self.agents.insert(node.clone(), Arc::new(agent));
        change.touch(WatchKey::Agents);
        change.touch(WatchKey::AgentTokens);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn expire_agent_tokens(&mut self, change: &mut ApplyContext) {
        let cutoff = change.expiry_cutoff;
        let scanned = self.scanned_agent_tokens.as_ref();
        // This runs for every log entry, and a large fleet leaves thousands of used tokens.
        if scanned.is_some_and(|(tokens, earliest)| tokens.ptr_eq(&self.agent_tokens) && cutoff <= *earliest) {
            return;
        }

        let expired = self.agent_tokens.iter().filter(|(_, token)| token.expires_at < cutoff);
        let expired: Vec<Digest> = expired.map(|(secret, _)| *secret).collect();
        for secret in expired {
            self.agent_tokens.remove(&secret);
            self.proven_nodes.remove(&secret);
            self.agent_token_pods.remove(&secret);
            change.touch(WatchKey::AgentTokens);
        }

        let earliest = self.agent_tokens.values().map(|token| token.expires_at).min();
        self.scanned_agent_tokens = earliest.map(|earliest| (self.agent_tokens.clone(), earliest));
    }

    pub(in crate::state) fn delete_agent(&mut self, change: &mut ApplyContext, agent: &Agent) {
        self.agents.remove(&agent.node);
        self.agent_keys.remove(&agent.public_key);
        self.proven_nodes.remove(&agent.public_key);
        self.readers.remove(&Reader::Agent(agent.public_key));
        self.forget_pod_of_agent(change, &agent.node);

        change.touch(WatchKey::Agent(agent.public_key));
        change.touch(WatchKey::Agents);
    }

    /// Forgets the nodes that were proved to a deleted auth method. A new method with its name may belong to another
    /// Kubernetes cluster.
    pub(in crate::state) fn forget_nodes_proved_to(&mut self, method: &Name) {
        self.proven_nodes =
            self.proven_nodes.clone().into_iter().filter(|(_, proven)| proven.method != *method).collect();
    }
}
