//! The operations that apply to both join tokens and agent tokens.

use std::time::Duration;

use super::ClusterState;
use crate::{
    cluster::{agent::AgentToken, member::JoinToken},
    id::Digest,
    outcome::WatchKey,
    state::{ApplyContext, one_time_tokens::shift_expiries},
    time::Timestamp,
};

impl ClusterState {
    /// Adjusts the expiry of one-time tokens when cluster time is set back by `gap` to undo a jump to `jumped_to`.
    ///
    /// A token created after the jump would otherwise stay valid for `gap` longer. Tokens do not record their creation
    /// time, so every token that expires after the jump is adjusted to keep its remaining lifetime.
    pub(in crate::state) fn shift_token_expiries(
        &mut self,
        change: &mut ApplyContext,
        jumped_to: Timestamp,
        gap: Duration,
    ) {
        if shift_expiries(&mut self.join_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::JoinTokens);
        }
        if shift_expiries(&mut self.agent_tokens, |token| &mut token.expires_at, jumped_to, gap) {
            change.touch(WatchKey::AgentTokens);
        }
    }

    pub(in crate::state) fn join_tokens(&self) -> impl Iterator<Item = &JoinToken> {
        self.join_tokens.values()
    }

    pub(in crate::state) fn agent_tokens(&self) -> impl Iterator<Item = &AgentToken> {
        self.agent_tokens.values()
    }

    /// Deletes the join token or agent token whose secret has this digest.
    pub(in crate::state) fn delete_one_time_token(&mut self, change: &mut ApplyContext, secret: &Digest) {
        if self.drop_join_token(secret) {
            change.touch(WatchKey::JoinTokens);
        }

        if self.agent_tokens.remove(secret).is_some() {
            self.proven_nodes.remove(secret);
            self.agent_token_pods.remove(secret);
            change.touch(WatchKey::AgentTokens);
        }
    }
}
