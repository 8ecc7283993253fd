//! Lists and deletes the unused one-time tokens that servers, datacenters and agents join with. Each kind has a small
//! quota, and an unused token counts against it until the token expires or is deleted.

use std::time::Duration;

use imbl::OrdMap;

use super::{ApplyContext, State, check};
use crate::{
    agent::AgentToken,
    federation::FederationToken,
    id::{Digest, Revision},
    member::JoinToken,
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    time::Timestamp,
};

/// The kind of member that a one-time token admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JoinerKind {
    /// A server in this datacenter.
    Server,
    /// A secondary datacenter.
    Datacenter,
    Agent,
}

impl JoinerKind {
    /// Returns the name of this kind of token in CLI commands.
    pub const fn token_kind(self) -> &'static str {
        match self {
            Self::Server => "join",
            Self::Datacenter => "federation",
            Self::Agent => "agent",
        }
    }
}

/// A one-time token that has not been used yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusedToken {
    /// The kind of member that the token admits.
    pub joiner: JoinerKind,
    /// The digest of the token's secret.
    pub secret: Digest,
    /// The name that the joining server, datacenter or agent must have.
    pub name: Name,
    /// The last instant at which the token is valid.
    pub expires_at: Timestamp,
    /// The revision that created the token.
    pub created: Revision,
}

impl State {
    /// Returns all unused one-time tokens: join tokens, then federation tokens, then agent tokens.
    pub fn unused_tokens(&self) -> impl Iterator<Item = UnusedToken> {
        let unused = |joiner, secret: &Digest, name: &Name, expires_at, created| UnusedToken {
            joiner,
            secret: *secret,
            name: name.clone(),
            expires_at,
            created,
        };
        let servers = self.join_tokens().filter(|token| token.consumed.is_none());
        let datacenters = self.federation_tokens().filter(|token| token.consumed.is_none());
        let agents = self.agent_tokens().filter(|token| token.consumed.is_none());
        let servers =
            servers.map(move |it| unused(JoinerKind::Server, &it.secret, &it.node_name, it.expires_at, it.created));
        let datacenters = datacenters
            .map(move |it| unused(JoinerKind::Datacenter, &it.secret, &it.datacenter, it.expires_at, it.created));
        let agents = agents.map(move |it| unused(JoinerKind::Agent, &it.secret, &it.node, it.expires_at, it.created));
        servers.chain(datacenters).chain(agents)
    }

    /// Deletes an unused one-time token. Succeeds if the token does not exist.
    pub(super) fn delete_unused_token(
        &mut self,
        change: &mut ApplyContext,
        secret: &Digest,
    ) -> Result<Outcome, Rejection> {
        let used = [
            self.join_token(secret).is_some_and(|token| token.consumed.is_some()),
            self.federation_token(secret).is_some_and(|token| token.consumed.is_some()),
            self.agent_token(secret).is_some_and(|token| token.consumed.is_some()),
        ];
        if used.contains(&true) {
            return Err(check::invalid(
                "the deletion of a one-time token",
                "the token has already been used; remove the server, datacenter or agent that joined with it instead",
            ));
        }

        self.delete_one_time_token(change, secret);
        self.delete_federation_token(change, secret);
        Ok(Outcome::Done)
    }

    /// Adjusts the expiry of one-time tokens when cluster time is set back by `gap` to undo a jump to `jumped_to`.
    ///
    /// A token created after the jump would otherwise stay valid for `gap` longer. Tokens do not record their creation
    /// time, so every token that expires after the jump is adjusted to keep its remaining lifetime.
    pub(super) fn shift_token_expiries(&mut self, change: &mut ApplyContext, jumped_to: Timestamp, gap: Duration) {
        if shift_expiries(&mut self.join_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::JoinTokens);
        }
        if shift_expiries(&mut self.agent_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::AgentTokens);
        }
    }

    fn join_tokens(&self) -> impl Iterator<Item = &JoinToken> {
        self.join_tokens.values()
    }

    fn agent_tokens(&self) -> impl Iterator<Item = &AgentToken> {
        self.agent_tokens.values()
    }

    /// Deletes the join token or agent token whose secret has this digest.
    fn delete_one_time_token(&mut self, change: &mut ApplyContext, secret: &Digest) {
        if self.drop_join_token(secret) {
            change.touch(WatchKey::JoinTokens);
        }

        if self.agent_tokens.remove(secret).is_some() {
            self.proven_nodes.remove(secret);
            change.touch(WatchKey::AgentTokens);
        }
    }

    fn federation_tokens(&self) -> impl Iterator<Item = &FederationToken> {
        self.federation_tokens.values()
    }

    pub(super) fn delete_federation_token(&mut self, change: &mut ApplyContext, secret: &Digest) {
        if self.federation_tokens.remove(secret).is_some() {
            change.touch(WatchKey::FederationTokens);
        }
    }

    /// Keeps the remaining lifetime of each token when cluster time is set back by `gap` to undo a jump to `jumped_to`.
    pub(super) fn shift_federation_token_expiries(
        &mut self,
        change: &mut ApplyContext,
        jumped_to: Timestamp,
        gap: Duration,
    ) {
        if shift_expiries(&mut self.federation_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::FederationTokens);
        }
    }
}

/// Moves the expiry of all tokens that expire after `jumped_to` earlier by `gap`. Returns whether any token changed.
fn shift_expiries<T: Clone>(
    tokens: &mut OrdMap<Digest, T>,
    end_of: fn(&mut T) -> &mut Timestamp,
    jumped_to: Timestamp,
    gap: Duration,
) -> bool {
    let mut has_changed = false;
    for (secret, mut token) in tokens.clone() {
        let end = end_of(&mut token);
        if *end > jumped_to {
            *end = end.minus(gap);
            tokens.insert(secret, token);
            has_changed = true;
        }
    }
    has_changed
}
