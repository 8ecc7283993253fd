//! Answers which tokens can administer the datacenter.

use std::sync::Arc;

use crate::{
    access::acl::{PolicyId, Token, resolve::Authorizer},
    federation::Table,
    id::Revision,
    spiffe::Name,
    state::State,
    time::Timestamp,
};

impl State {
    /// Returns whether a new secondary has replicated its tokens and policies, or a new primary has finished the setup
    /// that can create its first token.
    pub fn has_initial_tokens(&self) -> bool {
        if self.cluster.primary().is_none() {
            // The setup precedes the first root.
            return self.access.acl().bootstrapped() != Revision::default() || self.roots.mesh().active().is_some();
        }

        let is_replicated = |table| self.federation.replication_progress(table).last_contact != Timestamp::EPOCH;
        is_replicated(Table::Tokens) && is_replicated(Table::Policies)
    }

    /// Returns whether a token can change the whole datacenter, with `operator:write` or with `acl:write` in `default`.
    /// The writes of all other tokens are called delegated.
    pub fn is_operator(&self, token: &Token) -> bool {
        let authorizer = self.authorizer(token);
        authorizer.operator_write() || authorizer.acl_write(&Name::default_namespace())
    }

    /// Resolves a token's permissions in this datacenter.
    pub fn authorizer(&self, token: &Token) -> Authorizer {
        self.access.authorizer(&self.cluster, token)
    }

    /// Returns whether a takeover has left this primary without a management token.
    pub fn has_lost_management(&self) -> bool {
        let is_management = |policies: &[PolicyId]| policies.contains(&PolicyId::GLOBAL_MANAGEMENT);
        let manages = |token: &Arc<Token>| {
            let mut roles = token.roles.iter().filter_map(|id| self.access.acl().role(*id));
            is_management(&token.policies) || roles.any(|role| is_management(&role.policies))
        };

        let is_bootstrapped =
            self.cluster.primary().is_none() && self.access.acl().bootstrapped() != Revision::default();
        self.recovery.takeover().is_some() && is_bootstrapped && !self.access.acl().tokens().any(manages)
    }
}
