//! The one-time tokens with which servers, datacenters and agents join, as an operator sees them: those that nobody has used yet, and their
//! deletion. Each kind has few places, and an unused token keeps its own until it ends.

use std::time::Duration;

use imbl::OrdMap;

use super::{Change, State, check};
use crate::{
    id::{Digest, Revision},
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    time::Timestamp,
};

/// Who joins with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Joiner {
    /// A server of this datacenter.
    Server,
    /// Another datacenter.
    Datacenter,
    /// The agent of a host.
    Agent,
}

impl Joiner {
    /// The token as the commands call it.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Server => "join",
            Self::Datacenter => "federation",
            Self::Agent => "agent",
        }
    }
}

/// A token that nobody has used yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusedToken {
    /// Who joins with it.
    pub joiner: Joiner,
    /// The digest of its secret.
    pub secret: Digest,
    /// The name that the joiner must have.
    pub name: Name,
    /// Its last second.
    pub expires_at: Timestamp,
    /// The entry that made it.
    pub created: Revision,
}

impl State {
    /// Every one-time token that nobody has used yet: those of servers, of datacenters, of agents.
    pub fn unused_tokens(&self) -> impl Iterator<Item = UnusedToken> {
        let unused = |joiner, secret: &Digest, name: &Name, expires_at, created| UnusedToken {
            joiner,
            secret: *secret,
            name: name.clone(),
            expires_at,
            created,
        };
        let servers = self.join_tokens.values().filter(|token| token.consumed.is_none());
        let datacenters = self.federation_tokens.values().filter(|token| token.consumed.is_none());
        let agents = self.agent_tokens.values().filter(|token| token.consumed.is_none());
        let servers =
            servers.map(move |it| unused(Joiner::Server, &it.secret, &it.node_name, it.expires_at, it.created));
        let datacenters = datacenters
            .map(move |it| unused(Joiner::Datacenter, &it.secret, &it.datacenter, it.expires_at, it.created));
        let agents = agents.map(move |it| unused(Joiner::Agent, &it.secret, &it.node, it.expires_at, it.created));
        servers.chain(datacenters).chain(agents)
    }

    /// Deletes a token that nobody has used; one that is gone already is deleted, too.
    pub(super) fn delete_unused_token(&mut self, change: &mut Change, secret: &Digest) -> Result<Outcome, Rejection> {
        let used = [
            self.join_tokens.get(secret).is_some_and(|token| token.consumed.is_some()),
            self.federation_tokens.get(secret).is_some_and(|token| token.consumed.is_some()),
            self.agent_tokens.get(secret).is_some_and(|token| token.consumed.is_some()),
        ];
        if used.contains(&true) {
            return Err(check::invalid(
                "the deletion of a one-time token",
                "it was used: remove who has joined with it",
            ));
        }
        if self.drop_join_token(secret) {
            change.touch(WatchKey::JoinTokens);
        }
        if self.federation_tokens.remove(secret).is_some() {
            change.touch(WatchKey::FederationTokens);
        }
        if self.agent_tokens.remove(secret).is_some() {
            change.touch(WatchKey::AgentTokens);
        }
        Ok(Outcome::Done)
    }

    /// The log's time goes back by `gap`, behind a jump to `jumped_to`: a token that was made since would live that much longer. Tokens have no
    /// time of their making, so each one that ends after the jump keeps the life that it had left.
    pub(super) fn advance_token_ends(&mut self, change: &mut Change, jumped_to: Timestamp, gap: Duration) {
        if advance(&mut self.join_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::JoinTokens);
        }
        if advance(&mut self.federation_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::FederationTokens);
        }
        if advance(&mut self.agent_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::AgentTokens);
        }
    }
}

/// Lets the tokens that end after `jumped_to` end earlier by `gap`; whether there was one.
fn advance<T: Clone>(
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
