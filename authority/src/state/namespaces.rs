//! What lies in a namespace is bound to it: nothing links what is in another one. With a namespace goes all that is in it.

use std::{collections::BTreeSet, sync::Arc};

use super::{Change, State, check};
use crate::{
    acl::{
        AccessorId, Policy, PolicyId, Role, RoleId, ServiceIdentity, Token,
        namespace::{self, Deletion, META_KEY_BYTES_MAX, META_PAIRS_MAX, META_VALUE_BYTES_MAX, Namespace, record_name},
        rules::{Access, Names, Resource, Rule, Scope},
        token::TOKEN_LINKS_MAX,
    },
    command::Command,
    intention::{IntentionKey, Party},
    levels::{NAMESPACE_CLEANUP, NAMESPACES},
    outcome::{Rejection, WatchKey},
    spiffe::{DEFAULT_NAMESPACE, Name},
    stable_text::NAMESPACE_PREFIX,
    time::Timestamp,
};

impl State {
    /// A namespace, deleted or not; `default` has no record.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Role>> {
        self.acl().role_of_name(&record_name(name))
    }

    /// Every namespace but `default`, deleted or not, by name.
    pub fn namespaces(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.acl().namespaces()
    }

    /// The namespaces that are deleted, and whose leaves may not have ended.
    pub fn deleted_namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces().filter(|role| !role.is_live_namespace()).map(|role| role.namespace())
    }

    /// Whether there is such a namespace.
    pub fn has_namespace(&self, name: &str) -> bool {
        name == DEFAULT_NAMESPACE || self.namespace(name).is_some_and(|found| found.is_live_namespace())
    }

    /// The namespace in which a token lies.
    pub fn namespace_of(&self, token: &Token) -> Name {
        let found = self.roles_of(token).into_iter().find(|role| role.of_namespace.is_some());
        let found = found.and_then(|role| Name::parse_namespace(role.namespace()).ok());
        found.unwrap_or_else(Name::default_namespace)
    }

    /// Refuses a name in a namespace that is not there.
    pub(super) fn check_namespace(&self, name: &str) -> Result<(), Rejection> {
        match self.namespace(name) {
            _ if self.has_namespace(name) => Ok(()),
            Some(_) => Err(check::invalid(format!("the namespace `{name}`"), "it is deleted")),
            None => Err(check::not_found(format!("{NAMESPACE_PREFIX}{name}`"))),
        }
    }

    /// Refuses an intention with an end in a namespace that is not there.
    pub(super) fn check_namespaces_of(&self, ends: [&Party; 2]) -> Result<(), Rejection> {
        let named = ends.into_iter().filter(|end| **end != Party::Everywhere);
        named.map(Party::namespace).try_for_each(|name| self.check_namespace(name))
    }

    /// A token links what lies in its own namespace, and never leaves it.
    pub(super) fn check_namespace_of_token(&self, token: &Token, former: Option<&Token>) -> Result<(), Rejection> {
        let wrong = |reason: String| Err(check::invalid("the token", reason));
        let own = self.namespace_of(token);
        if former.is_some_and(|former| self.namespace_of(former) != own) {
            return wrong("its Namespace never changes".into());
        }
        self.check_namespace(own.as_str())?;
        let roles = self.roles_of(token);
        if roles.iter().filter(|role| role.of_namespace.is_some()).count() > 1 {
            return wrong("it is in two namespaces".into());
        }
        let foreign = roles.iter().find(|role| role.namespace() != own.as_str());
        if let Some(role) = foreign {
            return wrong(format!("the role `{}` is of another namespace than `{own}`", role.name));
        }
        self.check_links_within(own.as_str(), &token.policies, &token.service_identities)?;
        if !own.is_default() && !token.node_identities.is_empty() {
            return wrong(format!("nodes are of the whole datacenter: no token of the namespace `{own}` can be one"));
        }
        Ok(())
    }

    /// Refuses links to policies and services of other namespaces.
    fn check_links_within(
        &self,
        own: &str,
        policies: &[PolicyId],
        services: &[ServiceIdentity],
    ) -> Result<(), Rejection> {
        let wrong = |what: String| Err(check::invalid(what, format!("it is of another namespace than `{own}`")));
        let of_policy = |id: &PolicyId| self.acl().policy(*id).map_or(DEFAULT_NAMESPACE, |policy| policy.namespace());
        if let Some(foreign) = policies.iter().find(|id| of_policy(id) != own) {
            return wrong(format!("the policy {foreign}"));
        }
        match services.iter().find(|identity| identity.service.namespace() != own) {
            Some(foreign) => wrong(format!("the service `{}`", foreign.service)),
            None => Ok(()),
        }
    }

    /// The rules of a policy hold in its namespace alone, and give away nothing that operators have.
    pub(super) fn check_namespace_of_policy(&self, policy: &Policy, former: Option<&Policy>) -> Result<(), Rejection> {
        let (own, what) = (policy.namespace(), format!("the policy `{}`", policy.name));
        if former.is_some_and(|former| former.namespace() != own) {
            return Err(check::invalid(what, "its Namespace never changes"));
        }
        self.check_namespace(own)?;
        if own != DEFAULT_NAMESPACE && !policy.rules.iter().all(|rule| is_within(rule, own)) {
            return Err(check::invalid(what, "a rule reaches beyond its namespace"));
        }
        Ok(())
    }

    /// A role links what lies in its own namespace; a namespace links policies and roles of `default`.
    pub(super) fn check_namespace_of_role(&self, role: &Role, former: Option<&Role>) -> Result<(), Rejection> {
        let (own, what) = (role.namespace(), format!("the role `{}`", role.name));
        if former.is_some_and(|former| former.namespace() != own) {
            return Err(check::invalid(what, "its Namespace never changes"));
        }
        let Some(of_namespace) = &role.of_namespace else {
            self.check_namespace(own)?;
            if own != DEFAULT_NAMESPACE && !role.node_identities.is_empty() {
                return Err(check::invalid(
                    what,
                    "nodes are of the whole datacenter: no role of a namespace can be one",
                ));
            }
            return self.check_links_within(own, &role.policies, &role.service_identities);
        };
        self.check_record(role, of_namespace)
    }

    /// What must hold of a namespace's own record.
    fn check_record(&self, role: &Role, of_namespace: &Namespace) -> Result<(), Rejection> {
        let what = format!("the namespace `{}`", role.namespace());
        let name = Name::parse_namespace(role.namespace()).map_err(|error| check::invalid(&what, error.to_string()))?;
        if name.is_default() || record_name(name.as_str()) != role.name {
            return Err(check::invalid(what, "it is built in, or its record has another name"));
        }
        if !role.service_identities.is_empty() || !role.node_identities.is_empty() {
            return Err(check::invalid(what, "its defaults are policies and roles alone"));
        }
        let roles = of_namespace.roles.iter().map(|id| (id, self.acl().role(*id)));
        for (id, found) in roles {
            match found {
                None => return Err(check::not_found(format!("role {id}"))),
                Some(found) if found.namespace() != DEFAULT_NAMESPACE => {
                    return Err(check::invalid(what, format!("its default role {id} is not of `default`")));
                }
                Some(found) if found.policies.contains(&PolicyId::GLOBAL_MANAGEMENT) => return Err(all_managers(what)),
                Some(_) => {}
            }
        }
        if role.policies.contains(&PolicyId::GLOBAL_MANAGEMENT) {
            return Err(all_managers(what));
        }
        self.check_links_within(DEFAULT_NAMESPACE, &role.policies, &[])
    }

    /// The record as it is written: who proposes a deletion or a confirmation says no more than that.
    pub(super) fn with_deletion(
        &self,
        change: &Change,
        role: &mut Role,
        former: Option<&Role>,
    ) -> Result<(), Rejection> {
        let Some(wanted) = &mut role.of_namespace else { return Ok(()) };
        let before = former.and_then(|former| former.of_namespace.as_ref()).and_then(|it| it.deletion.as_ref());
        let what = || format!("the namespace `{}`", namespace::split(&role.name).0);
        match (before, &mut wanted.deletion) {
            (None, None) => {}
            (Some(_), None) => return Err(check::invalid(what(), "it is deleted: its name is free again later")),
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
        // A default that was deleted earlier would fail the checks of links, and block the deletion of the namespace for good.
        if wanted.deletion.is_some() && self.supports(NAMESPACE_CLEANUP) {
            wanted.roles.retain(|id| self.acl.role(*id).is_some());
            role.policies.retain(|id| self.acl.policy(*id).is_some());
        }
        if let Some(deletion) = &mut wanted.deletion
            && deletion.unconfirmed.is_empty()
            && deletion.free_at.is_none()
        {
            deletion.free_at = Some(change.now.plus(self.config.config.leaf_ttl));
        }
        Ok(())
    }

    /// Whether the name of a deleted namespace is free: nobody holds a leaf with it.
    pub(super) fn check_free(&self, role: &Role, now: Timestamp) -> Result<(), Rejection> {
        let Some(of_namespace) = &role.of_namespace else { return Ok(()) };
        let free_at = of_namespace.deletion.as_ref().and_then(|deletion| deletion.free_at);
        if free_at.is_some_and(|end| end <= now) {
            return Ok(());
        }
        let what = format!("the namespace `{}`", role.namespace());
        Err(check::invalid(what, "its leaves may still be in use"))
    }

    /// With a namespace go its tokens, policies, roles and intentions.
    pub(super) fn empty_namespace(&mut self, change: &mut Change, record: &Role) -> Result<(), Rejection> {
        let name = record.namespace().to_owned();
        for accessor in self.tokens_in(record.id) {
            self.delete_token(change, accessor)?;
        }
        let (policies, roles) = self.acl().of_namespace(&name);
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
            self.forget_intention(change, key);
        }
        self.release_names_in(change, &name);
        // Agents are told of it with the issuers whose leaves they refuse.
        change.touch(WatchKey::RevokedIssuers);
        Ok(())
    }

    /// In a secondary: the tokens that hold there alone go as soon as it hears of the deletion; the primary's tell it of the rest.
    pub(super) fn forget_local_tokens_of(&mut self, change: &mut Change, record: &Role) {
        change.touch(WatchKey::RevokedIssuers);
        for accessor in self.tokens_in(record.id) {
            let is_local = self.acl().token(accessor, Timestamp::EPOCH).is_some_and(|token| token.is_local);
            if is_local && self.acl.delete_token(accessor).is_some() {
                change.touch(WatchKey::Tokens);
                change.touch(WatchKey::Token(accessor));
            }
        }
    }

    /// Removes this datacenter's own records that refer to a namespace by name, so that they cannot apply to a later one with that name.
    /// `former` is the previous version of `role`; nothing happens unless `role` is a namespace that has just been created or deleted.
    pub(super) fn remove_namespace_references(&mut self, change: &mut Change, role: &Role, former: Option<&Role>) {
        let is_unchanged = former.is_some_and(|former| former.is_live_namespace() == role.is_live_namespace());
        if role.of_namespace.is_none() || is_unchanged || !self.supports(NAMESPACE_CLEANUP) {
            return;
        }
        // Also on creation: agents keep reporting the connections that they refuse to a deleted namespace's workloads.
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

    /// Whether a namespace is deleted and its name is still reserved.
    pub fn is_namespace_deleted(&self, name: &str) -> bool {
        name != DEFAULT_NAMESPACE && self.namespace(name).is_some_and(|found| !found.is_live_namespace())
    }

    fn tokens_in(&self, namespace: RoleId) -> Vec<AccessorId> {
        self.acl().tokens_of_role(namespace).map(|token| token.accessor).collect()
    }

    /// In a secondary: the deleted namespaces whose deletion waits for its word. From here on it issues nothing in them.
    pub fn namespaces_to_confirm(&self) -> Vec<Name> {
        let Some(own) = self.cluster().map(|cluster| &cluster.datacenter) else { return Vec::new() };
        let waits = |role: &&Arc<Role>| {
            let of_namespace = role.of_namespace.as_ref();
            let deletion = of_namespace.and_then(|of_namespace| of_namespace.deletion.as_ref());
            deletion.is_some_and(|deletion| deletion.unconfirmed.contains(own))
        };
        self.namespaces().filter(waits).filter_map(|role| Name::parse_namespace(role.namespace()).ok()).collect()
    }

    /// The command that notes that a datacenter has confirmed the deletion of a namespace; `None`: that is noted.
    pub fn news_of_deletion(&self, namespace: &Name, datacenter: &Name) -> Option<Command> {
        let mut role = Role::clone(self.namespace(namespace.as_str())?);
        let deletion = role.of_namespace.as_mut()?.deletion.as_mut()?;
        deletion
            .unconfirmed
            .remove(datacenter)
            .then(|| Command::PutRole { expected: role.modified, role: Box::new(role) })
    }

    /// What a namespace has in it: tokens, policies, roles, intentions.
    pub fn content_of_namespace(&self, record: &Role) -> [(&'static str, usize); 4] {
        let name = record.namespace();
        let (policies, roles) = self.acl().of_namespace(name);
        let is_in = |party: &Party| party.namespace() == name;
        let intentions = self.intentions().all().filter(|it| is_in(&it.destination) || is_in(&it.source)).count();
        let tokens = self.tokens_in(record.id).len();
        [("tokens", tokens), ("policies", policies.len()), ("roles", roles.len() - 1), ("intentions", intentions)]
    }

    /// Whether names of other namespaces may be written.
    pub fn require_namespaces(&self) -> Result<(), Rejection> {
        self.require(NAMESPACES)?;
        self.require_readers(NAMESPACES)
    }
}

/// The bounds of a namespace, which hold wherever it was written.
pub(super) fn check_bounds(of_namespace: &Namespace) -> Result<(), Rejection> {
    check::at_most("roles of a namespace", of_namespace.roles.len(), TOKEN_LINKS_MAX)?;
    check::at_most("pairs in the Meta of a namespace", of_namespace.meta.len(), META_PAIRS_MAX)?;
    of_namespace.meta.iter().try_for_each(|(key, value)| {
        check::text("a key in the Meta of a namespace", key, META_KEY_BYTES_MAX)?;
        check::text("a value in the Meta of a namespace", value, META_VALUE_BYTES_MAX)
    })
}

fn all_managers(what: String) -> Rejection {
    check::invalid(
        what,
        "`global-management` as a default would make every token in it a manager of the whole datacenter",
    )
}

/// Whether a rule is about exactly this namespace, and about nothing that operators alone may give away.
fn is_within(rule: &Rule, namespace: &str) -> bool {
    let is_there = matches!(&rule.scope, Scope::In { namespaces: Names::Exact(name), .. } if name == namespace);
    let is_of_operators = match rule.resource {
        Resource::Event | Resource::Keyring | Resource::Operator | Resource::Query | Resource::Namespace => true,
        Resource::Node => rule.access == Access::Write,
        _ => false,
    };
    is_there && !is_of_operators
}
