//! Writes and deletes ACL policies.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::acl::{
        Policy, PolicyId, RoleId,
        built_in::{global_management, global_read_only},
        namespace::split,
        policy::{DESCRIPTION_BYTES_MAX, POLICIES_MAX, POLICY_NAME_BYTES_MAX, RULES_BYTES_MAX},
        rules::RULES_MAX,
        token::TOKEN_LINKS_MAX,
    },
    federation::Table,
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    state::{ApplyContext, ClusterState, check, replay::READ_ONLY_POLICY},
};

impl AccessState {
    /// Returns a stored or built-in policy.
    pub fn policy(&self, cluster: &ClusterState, id: PolicyId) -> Option<&Policy> {
        match id {
            PolicyId::GLOBAL_MANAGEMENT => Some(global_management()),
            PolicyId::GLOBAL_READ_ONLY => cluster.supports(READ_ONLY_POLICY).then(global_read_only),
            _ => self.acl.policy(id).map(|policy| &**policy),
        }
    }

    pub(in crate::state) fn put_policy(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        policy: &Policy,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("policy {}", policy.id);
        if policy.id.is_reserved() || policy.name == "global-management" {
            return Err(Rejection::BuiltIn { what: what() });
        }
        cluster.require_primary("a policy")?;

        let former = self.acl.policy(policy.id).cloned();
        let mut policy = policy.clone();
        policy.created = former.as_ref().map_or(change.revision(), |former| former.created);
        policy.modified = former.as_ref().map_or_else(Revision::default, |former| former.modified);
        if former.as_deref() == Some(&policy) {
            return Ok(Outcome::Done);
        }

        check::unchanged(what(), expected, policy.modified)?;
        if former.is_none() {
            change.check_not_recreated(&what(), policy.id.0)?;
            check::has_capacity("policies", self.acl.policy_count(), POLICIES_MAX)?;
        }
        self.check_policy(&policy)?;
        self.check_namespace_of_policy(&policy, former.as_deref())?;

        policy.modified = change.revision();
        change.record_for_replication(Table::Policies, policy.id.0);
        self.acl.put_policy(Arc::new(policy));
        change.touch(WatchKey::Policies);
        Ok(Outcome::Done)
    }

    fn check_policy(&self, policy: &Policy) -> Result<(), Rejection> {
        check_policy_bounds(policy)?;

        if self.acl.role(RoleId(policy.id.0)).is_some() {
            return Err(Rejection::AlreadyExists { what: format!("a role with the id {}", policy.id) });
        }
        match self.acl.policy_by_name(&policy.name) {
            Some(other) if other.id != policy.id => {
                Err(Rejection::AlreadyExists { what: format!("a policy named `{}`", policy.name) })
            }
            _ => Ok(()),
        }
    }

    pub(in crate::state) fn delete_policy(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: PolicyId,
    ) -> Result<Outcome, Rejection> {
        if id.is_reserved() {
            return Err(Rejection::BuiltIn { what: format!("policy {id}") });
        }
        cluster.require_primary("a policy")?;

        if let Some(deleted) = self.acl.delete_policy(id) {
            change.note_deletion(id.0, deleted.modified);
            change.record_for_replication(Table::Policies, id.0);
            change.touch(WatchKey::Policies);
        }
        Ok(Outcome::Done)
    }
}

/// Checks a policy's size limits. They apply to both local writes and replicated policies.
pub(super) fn check_policy_bounds(policy: &Policy) -> Result<(), Rejection> {
    check::text("policy name", split(&policy.name).1, POLICY_NAME_BYTES_MAX)?;
    check::text("policy description", &policy.description, DESCRIPTION_BYTES_MAX)?;
    check::text("the policy's rule text", &policy.source, RULES_BYTES_MAX)?;
    check::at_most("rules in a policy", policy.rules.len(), RULES_MAX)?;
    let names = policy.rules.iter().map(|rule| rule.scope.name_bytes());
    check::at_most("bytes of names in a policy's rules", names.sum(), RULES_BYTES_MAX)?;
    check::at_most("datacenters listed in a policy", policy.datacenters.len(), TOKEN_LINKS_MAX)
}
