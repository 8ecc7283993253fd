//! Restores tokens, policies, roles and intentions from a snapshot, and checks that their IDs, names and secrets are
//! unique.

use std::sync::Arc;

use super::{InvalidSnapshot, contradiction, ensure_unique};
use crate::{
    acl::{AccessorId, Policy, Role, Token},
    intention::Intention,
    state::State,
    time::Timestamp,
};

impl State {
    pub(super) fn put_token_record(&mut self, token: Arc<Token>) -> Result<(), InvalidSnapshot> {
        let accessor = token.accessor;
        if self.access.acl.token(accessor, Timestamp::EPOCH).is_some()
            || self.access.acl.accessor_by_secret(&token.secret).is_some()
        {
            return Err(InvalidSnapshot::Duplicate { what: format!("the token {accessor} or its secret") });
        }
        self.access.acl.put_token(token);
        Ok(())
    }

    pub(super) fn put_login_subject_record(
        &mut self,
        accessor: AccessorId,
        subject: Arc<str>,
    ) -> Result<(), InvalidSnapshot> {
        if !self.access.acl.tokens.contains_key(&accessor) {
            return Err(contradiction(format!("the login identity of token {accessor}"), "the token does not exist"));
        }
        ensure_unique("a token's login identity", self.access.acl.login_subjects.insert(accessor, subject))
    }

    pub(super) fn put_shadowed_token_record(&mut self, token: Arc<Token>) -> Result<(), InvalidSnapshot> {
        if token.is_local {
            return Err(contradiction(
                format!("the global token {} (shadowed by a local token)", token.accessor),
                "the token is marked as local",
            ));
        }
        ensure_unique(
            "a global token shadowed by a local token",
            self.access.hidden_tokens.insert(token.accessor, token),
        )
    }

    pub(super) fn put_intention_record(&mut self, intention: Arc<Intention>) -> Result<(), InvalidSnapshot> {
        let is_taken = intention.legacy_id.is_some_and(|id| self.access.intentions.find_by_legacy_id(id).is_some());
        if self.access.intentions.find_by_key(intention.key()).is_some() || is_taken {
            let (source, destination) = (&intention.source, &intention.destination);
            return Err(InvalidSnapshot::Duplicate {
                what: format!("the intention `{source}` => `{destination}` or its ID"),
            });
        }
        self.access.intentions.put(intention);
        Ok(())
    }

    pub(super) fn put_policy_record(&mut self, policy: Arc<Policy>) -> Result<(), InvalidSnapshot> {
        if self.access.acl.policy(policy.id).is_some() || self.access.acl.policy_by_name(&policy.name).is_some() {
            return Err(InvalidSnapshot::Duplicate { what: format!("the policy {} or its name", policy.id) });
        }
        self.access.acl.put_policy(policy);
        Ok(())
    }

    pub(super) fn put_role_record(&mut self, role: Arc<Role>) -> Result<(), InvalidSnapshot> {
        if self.access.acl.role(role.id).is_some() || self.access.acl.role_by_name(&role.name).is_some() {
            return Err(InvalidSnapshot::Duplicate { what: format!("the role {} or its name", role.id) });
        }
        self.access.acl.put_role(role);
        Ok(())
    }
}
