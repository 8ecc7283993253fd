//! Creates join tokens, and admits the servers that present them.

use super::ClusterState;
use crate::{
    access::acl::AccessorId,
    cluster::member::{AdmitServer, JOIN_TOKEN_TTL_MAX, JOIN_TOKENS_MAX, JoinToken},
    id::{Digest, NodeId},
    outcome::{Outcome, Rejection, WatchKey},
    state::{ApplyContext, check},
};

impl ClusterState {
    /// Returns the join token with this secret digest.
    pub fn join_token(&self, secret: &Digest) -> Option<&JoinToken> {
        self.join_tokens.get(secret)
    }

    /// Returns the accessor of the ACL token that created this server's join token, if that was recorded.
    pub fn admitted_by(&self, node: NodeId) -> Option<AccessorId> {
        self.admitted_by.get(&node).copied()
    }

    pub(in crate::state) fn create_join_token(
        &mut self,
        change: &mut ApplyContext,
        token: &JoinToken,
    ) -> Result<Outcome, Rejection> {
        if let Some(found) = self.join_tokens.get(&token.secret) {
            let is_duplicate = found.node_name == token.node_name && found.expires_at == token.expires_at;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: "a join token with this secret".into() })
            };
        }

        let unused = self.join_tokens.values().filter(|token| token.consumed.is_none()).count();
        check::has_capacity("unused join tokens", unused, JOIN_TOKENS_MAX)?;
        if token.expires_at <= change.now || token.expires_at > change.now.plus(JOIN_TOKEN_TTL_MAX) {
            let reason = format!(
                "the token must expire in the future, at most {} days after {}",
                JOIN_TOKEN_TTL_MAX.as_secs() / 86_400,
                change.now
            );
            return Err(check::invalid(format!("the join token's expiration time {}", token.expires_at), reason));
        }
        if self.members.values().any(|member| member.name == token.node_name) {
            return Err(Rejection::AlreadyExists { what: format!("a server named `{}`", token.node_name) });
        }

        self.evict_used_join_token();
        let mut token = token.clone();
        token.consumed = None;
        token.created = change.revision();
        self.join_tokens.insert(token.secret, token);
        change.touch(WatchKey::JoinTokens);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn create_join_token_by(
        &mut self,
        change: &mut ApplyContext,
        token: &JoinToken,
        creator: AccessorId,
    ) -> Result<Outcome, Rejection> {
        let created = self.create_join_token(change, token)?;
        self.join_token_creators.entry(token.secret).or_insert(creator);
        Ok(created)
    }

    /// Removes a join token and returns whether it existed.
    pub(super) fn drop_join_token(&mut self, secret: &Digest) -> bool {
        self.join_token_creators.remove(secret);
        self.join_tokens.remove(secret).is_some()
    }

    /// Evicts the used token that expires first if the table is full, at twice the limit for unused tokens. Used tokens
    /// are kept so that a server can retry its join after a lost response.
    fn evict_used_join_token(&mut self) {
        if self.join_tokens.len() < 2 * JOIN_TOKENS_MAX {
            return;
        }

        let used = self.join_tokens.values().filter(|token| token.consumed.is_some());
        if let Some(first) = used.min_by_key(|token| (token.expires_at, token.secret)).map(|token| token.secret) {
            self.drop_join_token(&first);
        }
    }

    pub(in crate::state) fn admit_server(
        &mut self,
        change: &mut ApplyContext,
        server: &AdmitServer,
    ) -> Result<Outcome, Rejection> {
        let refused = |reason: String| Rejection::JoinTokenRefused { reason };
        let token = self.join_tokens.get(&server.secret).filter(|token| token.expires_at >= change.now);
        let token = token.ok_or_else(|| refused("it is unknown or has expired".into()))?;
        if token.node_name != server.name {
            return Err(refused(format!(
                "the token was created for server `{}`, not for `{}`",
                token.node_name, server.name
            )));
        }

        match token.consumed {
            Some((public_key, node)) if public_key == server.public_key => return self.readmit_server(node, server),
            Some((_, node)) => {
                return Err(refused(format!("the token was already used by server {node} with a different key")));
            }
            None => {}
        }

        let mut token = token.clone();
        let node = self.add_member(change, server)?;
        token.consumed = Some((server.public_key, node));
        self.join_tokens.insert(server.secret, token);
        if let Some(creator) = self.join_token_creators.get(&server.secret) {
            self.admitted_by.insert(node, *creator);
        }
        change.touch(WatchKey::JoinTokens);
        Ok(Outcome::Admitted { node })
    }

    /// Handles a server that retries its join after a lost response. The node ID is valid only for the Raft store that
    /// the server had when it was admitted.
    fn readmit_server(&self, node: NodeId, server: &AdmitServer) -> Result<Outcome, Rejection> {
        if self.require_member(node)?.store == server.store {
            return Ok(Outcome::Admitted { node });
        }
        let reason = format!("the token was already used by server {node} with a different Raft store");
        Err(Rejection::JoinTokenRefused { reason })
    }

    pub(in crate::state) fn expire_join_tokens(&mut self, change: &mut ApplyContext) {
        let expired = self.join_tokens.iter().filter(|(_, token)| token.expires_at < change.expiry_cutoff);

        for secret in Vec::from_iter(expired.map(|(secret, _)| *secret)) {
            self.drop_join_token(&secret);
            change.touch(WatchKey::JoinTokens);
        }
    }
}
