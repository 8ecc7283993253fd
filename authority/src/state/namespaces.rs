//! Enforces namespace isolation and applies namespace deletion. An object in a namespace cannot link to objects in
//! another one. Deleting a namespace deletes everything in it.

use std::{collections::BTreeSet, sync::Arc};

use super::{ApplyContext, State, check};
use crate::{
    acl::{
        AccessorId, Policy, PolicyId, Role, RoleId, ServiceIdentity, Token,
        annotations::AclObject,
        namespace::{self, Deletion, META_KEY_BYTES_MAX, META_PAIRS_MAX, META_VALUE_BYTES_MAX, Namespace, record_name},
        rules::{Access, NamePattern, Resource, Rule, Scope},
        token::TOKEN_LINKS_MAX,
    },
    command::Command,
    intention::{IntentionKey, Party},
    levels::{NAMESPACE_CLEANUP, NAMESPACE_LIMITS, NAMESPACES},
    outcome::{Rejection, WatchKey},
    spiffe::{DEFAULT_NAMESPACE, Name},
    stable_text::NAMESPACE_PREFIX,
    time::Timestamp,
};

impl State {
    /// Returns a namespace's record, even if it is marked as deleted. The `default` namespace has no record.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Role>> {
        self.acl().role_by_name(&record_name(name))
    }

    /// Returns all namespaces except `default`, including deleted ones, ordered by name.
    pub fn namespaces(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.acl().namespaces()
    }

    /// Returns the names of deleted namespaces that may still have unexpired certificates.
    pub fn deleted_namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces().filter(|role| !role.is_live_namespace()).map(|role| role.namespace())
    }

    /// Returns whether the namespace exists and is not deleted.
    pub fn has_namespace(&self, name: &str) -> bool {
        name == DEFAULT_NAMESPACE || self.namespace(name).is_some_and(|found| found.is_live_namespace())
    }

    /// Returns the namespace that a token belongs to.
    pub fn namespace_of(&self, token: &Token) -> Name {
        let found = self.roles_of(token).into_iter().find(|role| role.of_namespace.is_some());
        let found = found.and_then(|role| Name::parse_namespace(role.namespace()).ok());
        found.unwrap_or_else(Name::default_namespace)
    }

    /// Rejects a namespace that does not exist or is deleted.
    pub fn check_namespace(&self, name: &str) -> Result<(), Rejection> {
        match self.namespace(name) {
            _ if self.has_namespace(name) => Ok(()),
            Some(_) => Err(check::invalid(format!("the namespace `{name}`"), "the namespace has been deleted")),
            None => Err(check::not_found(format!("{NAMESPACE_PREFIX}{name}`"))),
        }
    }

    /// Rejects an intention whose source or destination is in a missing or deleted namespace.
    pub(super) fn check_namespaces_of(&self, ends: [&Party; 2]) -> Result<(), Rejection> {
        let named = ends.into_iter().filter(|end| **end != Party::Everywhere);
        named.map(Party::namespace).try_for_each(|name| self.check_namespace(name))
    }

    /// Checks that a token links only to objects in its own namespace, and that its namespace does not change.
    pub(super) fn check_namespace_of_token(&self, token: &Token, former: Option<&Token>) -> Result<(), Rejection> {
        let wrong = |reason: String| Err(check::invalid("the token", reason));
        let own = self.namespace_of(token);
        if former.is_some_and(|former| self.namespace_of(former) != own) {
            return wrong("a token's Namespace cannot be changed".into());
        }
        self.check_namespace(own.as_str())?;
        let roles = self.roles_of(token);
        if roles.iter().filter(|role| role.of_namespace.is_some()).count() > 1 {
            return wrong("a token cannot be in two namespaces".into());
        }
        let foreign = roles.iter().find(|role| role.namespace() != own.as_str());
        if let Some(role) = foreign {
            return wrong(format!("the role `{}` belongs to another namespace, not to `{own}`", role.name));
        }
        self.check_links_within(own.as_str(), &token.policies, &token.service_identities)?;
        if !own.is_default() && !token.node_identities.is_empty() {
            return wrong(format!(
                "nodes belong to the whole datacenter, so a token in the namespace `{own}` cannot have a node identity"
            ));
        }
        Ok(())
    }

    /// Rejects links to policies and services in other namespaces.
    fn check_links_within(
        &self,
        own: &str,
        policies: &[PolicyId],
        services: &[ServiceIdentity],
    ) -> Result<(), Rejection> {
        let wrong = |what: String| {
            Err(check::invalid(
                what,
                format!(
                    "a token or role in namespace `{own}` cannot link to a policy or service identity in another \
             namespace"
                ),
            ))
        };
        let of_policy = |id: &PolicyId| self.acl().policy(*id).map_or(DEFAULT_NAMESPACE, |policy| policy.namespace());
        if let Some(foreign) = policies.iter().find(|id| of_policy(id) != own) {
            return wrong(format!("the policy {foreign}"));
        }
        match services.iter().find(|identity| identity.service.namespace() != own) {
            Some(foreign) => wrong(format!("the service `{}`", foreign.service)),
            None => Ok(()),
        }
    }

    /// Checks that a policy's rules apply only within its namespace and grant no operator permissions.
    pub(super) fn check_namespace_of_policy(&self, policy: &Policy, former: Option<&Policy>) -> Result<(), Rejection> {
        let (own, what) = (policy.namespace(), format!("the policy `{}`", policy.name));
        if former.is_some_and(|former| former.namespace() != own) {
            return Err(check::invalid(what, "a policy's Namespace cannot be changed"));
        }
        self.check_namespace(own)?;
        if own != DEFAULT_NAMESPACE && !policy.rules.iter().all(|rule| is_within(rule, own)) {
            return Err(check::invalid(what, "one of the policy's rules grants access outside its namespace"));
        }
        Ok(())
    }

    /// Checks that a role links only to objects in its own namespace. A namespace's record links to policies and roles
    /// in `default`.
    pub(super) fn check_namespace_of_role(&self, role: &Role, former: Option<&Role>) -> Result<(), Rejection> {
        let (own, what) = (role.namespace(), format!("the role `{}`", role.name));
        if former.is_some_and(|former| former.namespace() != own) {
            return Err(check::invalid(what, "a role's Namespace cannot be changed"));
        }
        let Some(of_namespace) = &role.of_namespace else {
            self.check_namespace(own)?;
            if own != DEFAULT_NAMESPACE && !role.node_identities.is_empty() {
                return Err(check::invalid(
                    what,
                    "nodes belong to the whole datacenter, so a role in a namespace cannot have a node identity",
                ));
            }
            return self.check_links_within(own, &role.policies, &role.service_identities);
        };
        self.check_namespace_record(role, of_namespace)
    }

    /// Validates a namespace's record, which is stored as a special ACL role.
    fn check_namespace_record(&self, role: &Role, of_namespace: &Namespace) -> Result<(), Rejection> {
        let what = format!("the namespace `{}`", role.namespace());
        let name = Name::parse_namespace(role.namespace()).map_err(|error| check::invalid(&what, error.to_string()))?;
        if name.is_default() || record_name(name.as_str()) != role.name {
            return Err(check::invalid(
                what,
                "the namespace is built in, or the ACL role that stores the namespace has the wrong name",
            ));
        }
        if !role.service_identities.is_empty() || !role.node_identities.is_empty() {
            return Err(check::invalid(
                what,
                "a namespace's ACL defaults can only be policies and roles, not service or node identities",
            ));
        }
        // The defaults of a deleted namespace grant nothing, so they must not block its deletion.
        if of_namespace.deletion.is_some() && self.supports(NAMESPACE_LIMITS) {
            return Ok(());
        }
        let roles = of_namespace.roles.iter().map(|id| (id, self.acl().role(*id)));
        for (id, found) in roles {
            match found {
                None => return Err(check::not_found(format!("role {id}"))),
                Some(found) if found.namespace() != DEFAULT_NAMESPACE => {
                    return Err(check::invalid(
                        what,
                        format!("the namespace's default role {id} must be in the `default` namespace"),
                    ));
                }
                // From that level, `check_default_roles` refuses such a link, and a restore may keep it.
                Some(found) if is_management(found) && !self.supports(NAMESPACE_LIMITS) => {
                    return Err(management_default_rejection(what));
                }
                Some(_) => {}
            }
        }
        if is_management(role) {
            return Err(management_default_rejection(what));
        }
        self.check_links_within(DEFAULT_NAMESPACE, &role.policies, &[])
    }

    /// Rejects a command after which a default role of a namespace has `global-management`, whichever of the two the
    /// command changes. An older release may have stored such a link. It can stay, because it grants no management.
    pub fn check_default_roles(&self, command: &Command) -> Result<(), Rejection> {
        let role = match command {
            Command::PutRole { role, .. } => &**role,
            Command::PutAnnotated { object, .. } if let AclObject::Role(role) = &object.object => role,
            _ => return Ok(()),
        };
        let former = self.acl().role(role.id);
        let has_default = |record: &Role, id: &RoleId| {
            record.is_live_namespace() && record.of_namespace.as_ref().is_some_and(|it| it.roles.contains(id))
        };
        let is_new_management_default = |id: &RoleId| {
            self.acl().role(*id).is_some_and(|it| is_management(it)) && former.is_none_or(|it| !has_default(it, id))
        };
        let affected = match &role.of_namespace {
            Some(own) => (role.is_live_namespace() && own.roles.iter().any(is_new_management_default)).then_some(role),
            None if is_management(role) && former.is_none_or(|former| !is_management(former)) => {
                self.namespaces().map(|record| &**record).find(|record| has_default(record, &role.id))
            }
            None => None,
        };
        let what = |record: &Role| format!("a default role of the namespace `{}`", record.namespace());
        affected.map_or(Ok(()), |record| Err(management_default_rejection(what(record))))
    }

    /// Fills in the deletion state of a namespace record before it is written. The proposer can only start a deletion
    /// or confirm one; the state machine computes the times and the datacenters that must confirm.
    pub(super) fn normalize_deletion(
        &self,
        change: &ApplyContext,
        role: &mut Role,
        former: Option<&Role>,
    ) -> Result<(), Rejection> {
        let Some(wanted) = &mut role.of_namespace else { return Ok(()) };
        let before = former.and_then(|former| former.of_namespace.as_ref()).and_then(|it| it.deletion.as_ref());
        let what = || format!("the namespace `{}`", namespace::split(&role.name).0);
        match (before, &mut wanted.deletion) {
            (None, None) => {}
            (Some(_), None) => {
                return Err(check::invalid(
                    what(),
                    "the namespace has been deleted, and its name cannot be reused yet",
                ));
            }
            (None, Some(new)) => {
                let unconfirmed: BTreeSet<Name> = self.datacenters().map(|other| other.name.clone()).collect();
                *new = Deletion { at: change.now, unconfirmed, free_at: None };
            }
            (Some(before), Some(new)) => {
                let is_there = |name: &&Name| self.datacenters().any(|other| other.name == **name);
                let still = before.unconfirmed.intersection(&new.unconfirmed).filter(is_there).cloned().collect();
                *new = Deletion { at: before.at, unconfirmed: still, free_at: before.free_at };
            }
        }
        // Drop default roles and policies that no longer exist. They would fail link validation and block the
        // namespace's deletion permanently.
        if wanted.deletion.is_some() && self.supports(NAMESPACE_CLEANUP) {
            wanted.roles.retain(|id| self.acl.role(*id).is_some());
            role.policies.retain(|id| self.acl.policy(*id).is_some());
        }
        if let Some(deletion) = &mut wanted.deletion
            && deletion.unconfirmed.is_empty()
            && deletion.free_at.is_none()
        {
            deletion.free_at = Some(change.now.plus(self.leaf_ttl()));
        }
        Ok(())
    }

    /// Checks that a deleted namespace's name can be released, which requires that all certificates in it have expired.
    pub(super) fn check_namespace_releasable(&self, role: &Role, now: Timestamp) -> Result<(), Rejection> {
        let Some(of_namespace) = &role.of_namespace else { return Ok(()) };
        let free_at = of_namespace.deletion.as_ref().and_then(|deletion| deletion.free_at);
        if free_at.is_some_and(|end| end <= now) {
            return Ok(());
        }
        let what = format!("the namespace `{}`", role.namespace());
        Err(check::invalid(what, "certificates issued in the namespace may still be in use"))
    }

    /// Deletes a namespace's tokens, policies, roles and intentions.
    fn delete_namespace_contents(&mut self, change: &mut ApplyContext, record: &Role) -> Result<(), Rejection> {
        let name = record.namespace().to_owned();
        for accessor in self.tokens_in(record.id) {
            self.delete_token(change, accessor)?;
        }
        let (policies, roles) = self.acl().namespace_contents(&name);
        for id in policies {
            self.delete_policy(change, id)?;
        }
        for id in roles.into_iter().filter(|id| *id != record.id) {
            self.delete_role(change, id)?;
        }
        let is_gone = |party: &Party| party.namespace() == name;
        let gone = self.intentions().all().filter(|it| is_gone(&it.destination) || is_gone(&it.source));
        let gone: Vec<IntentionKey> = gone.map(|intention| intention.key()).collect();
        for key in gone {
            self.remove_intention_and_replicate(change, key);
        }
        // Agents receive the deleted namespaces together with the revoked issuers.
        change.touch(WatchKey::RevokedIssuers);
        Ok(())
    }

    /// Deletes a secondary's local tokens in a namespace as soon as the deletion is replicated. All other objects are
    /// deleted through replication from the primary.
    fn remove_local_tokens_in(&mut self, change: &mut ApplyContext, record: &Role) {
        change.touch(WatchKey::RevokedIssuers);
        for accessor in self.tokens_in(record.id) {
            let is_local = self.acl().token(accessor, Timestamp::EPOCH).is_some_and(|token| token.is_local);
            if is_local && self.acl.delete_token(accessor).is_some() {
                change.touch(WatchKey::Tokens);
                change.touch(WatchKey::Token(accessor));
            }
        }
    }

    /// Removes this datacenter's own records that refer to a namespace by name, so that they cannot apply to a later
    /// namespace with that name. Namespaces are stored as ACL roles: `role` is the new record and `former` is its
    /// previous version. Does nothing unless the namespace has just been created or deleted.
    pub(super) fn remove_namespace_references(
        &mut self,
        change: &mut ApplyContext,
        role: &Role,
        former: Option<&Role>,
    ) {
        let is_unchanged = former.is_some_and(|former| former.is_live_namespace() == role.is_live_namespace());
        if role.of_namespace.is_none() || is_unchanged || !self.supports(NAMESPACE_CLEANUP) {
            return;
        }
        // Do this on creation too, because agents keep reporting the connections that they deny to a deleted
        // namespace's workloads.
        let ours = self.cluster().map(|cluster| cluster.trust_domain.clone());
        if ours.is_some_and(|ours| self.flows.remove_namespace(role.namespace(), &ours)) {
            change.touch(WatchKey::Flows);
        }
        if !role.is_live_namespace() {
            let rules = self.logins.rules().filter(|rule| rule.namespace() == Some(role.namespace()));
            for id in rules.map(|rule| rule.id).collect::<Vec<_>>() {
                self.delete_binding_rule(change, &id);
            }
        }
    }

    /// Returns whether a namespace is deleted and its name is still reserved.
    pub fn is_namespace_deleted(&self, name: &str) -> bool {
        name != DEFAULT_NAMESPACE && self.namespace(name).is_some_and(|found| !found.is_live_namespace())
    }

    fn tokens_in(&self, namespace: RoleId) -> Vec<AccessorId> {
        self.acl().tokens_with_role(namespace).map(|token| token.accessor).collect()
    }

    /// Returns the deleted namespaces whose deletion this secondary has yet to confirm. The secondary already issues no
    /// certificates in them.
    pub fn namespaces_to_confirm(&self) -> Vec<Name> {
        let Some(own) = self.cluster().map(|cluster| &cluster.datacenter) else { return Vec::new() };
        let waits = |role: &&Arc<Role>| {
            let of_namespace = role.of_namespace.as_ref();
            let deletion = of_namespace.and_then(|of_namespace| of_namespace.deletion.as_ref());
            deletion.is_some_and(|deletion| deletion.unconfirmed.contains(own))
        };
        self.namespaces().filter(waits).filter_map(|role| Name::parse_namespace(role.namespace()).ok()).collect()
    }

    /// Returns the command that records a datacenter's confirmation of a namespace deletion, or `None` if no
    /// confirmation is pending.
    pub fn deletion_confirmation(&self, namespace: &Name, datacenter: &Name) -> Option<Command> {
        let mut role = Role::clone(self.namespace(namespace.as_str())?);
        let deletion = role.of_namespace.as_mut()?.deletion.as_mut()?;
        deletion
            .unconfirmed
            .remove(datacenter)
            .then(|| Command::PutRole { expected: role.modified, role: Box::new(role) })
    }

    /// Counts the tokens, policies, roles and intentions in a namespace.
    pub fn count_namespace_contents(&self, record: &Role) -> [(&'static str, usize); 4] {
        let name = record.namespace();
        let (policies, roles) = self.acl().namespace_contents(name);
        let is_in = |party: &Party| party.namespace() == name;
        let intentions = self.intentions().all().filter(|it| is_in(&it.destination) || is_in(&it.source)).count();
        let tokens = self.tokens_in(record.id).len();
        [("tokens", tokens), ("policies", policies.len()), ("roles", roles.len() - 1), ("intentions", intentions)]
    }

    /// Checks that this datacenter, the other datacenters and all agents support namespaces other than `default`.
    pub fn require_namespaces(&self) -> Result<(), Rejection> {
        self.require(NAMESPACES)?;
        self.require_readers(NAMESPACES)
    }

    /// Deletes the contents of a namespace whose record has just been marked as deleted.
    pub(super) fn delete_namespace(&mut self, change: &mut ApplyContext, record: &Role) -> Result<(), Rejection> {
        if self.primary().is_some() {
            self.remove_local_tokens_in(change, record);
            return Ok(());
        }

        self.delete_namespace_contents(change, record)?;
        let remote_expiry = self.remote_leaf_expiry();
        self.release_names_in(change, record.namespace(), remote_expiry);
        Ok(())
    }
}

/// Checks a namespace's size limits. They apply to both local writes and replicated namespaces.
pub(super) fn check_bounds(of_namespace: &Namespace) -> Result<(), Rejection> {
    check::at_most("default roles of a namespace", of_namespace.roles.len(), TOKEN_LINKS_MAX)?;
    check::at_most("entries in a namespace's Meta", of_namespace.meta.len(), META_PAIRS_MAX)?;
    of_namespace.meta.iter().try_for_each(|(key, value)| {
        check::text("a key in a namespace's Meta", key, META_KEY_BYTES_MAX)?;
        check::text("a value in a namespace's Meta", value, META_VALUE_BYTES_MAX)
    })
}

fn is_management(role: &Role) -> bool {
    role.policies.contains(&PolicyId::GLOBAL_MANAGEMENT)
}

fn management_default_rejection(what: String) -> Rejection {
    check::invalid(
        what,
        "`global-management` cannot be a default, because every token in the namespace would get full access to the \
         datacenter",
    )
}

/// Returns whether a rule is scoped to exactly this namespace and grants no permission that is reserved for operators.
fn is_within(rule: &Rule, namespace: &str) -> bool {
    let is_there = matches!(&rule.scope, Scope::In { namespaces: NamePattern::Exact(name), .. } if name == namespace);
    let is_of_operators = match rule.resource {
        Resource::Audit
        | Resource::Event
        | Resource::Keyring
        | Resource::Operator
        | Resource::Query
        | Resource::Namespace => true,
        Resource::Node => rule.access == Access::Write,
        _ => false,
    };
    is_there && !is_of_operators
}
