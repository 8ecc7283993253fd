//! Enforces namespace isolation. An object in a namespace cannot link to objects in another one.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::{
        acl::{
            Policy, PolicyId, Role, RoleId, ServiceIdentity, Token,
            annotations::AclObject,
            namespace::{META_KEY_BYTES_MAX, META_PAIRS_MAX, META_VALUE_BYTES_MAX, Namespace, record_name},
            rules::{Access, NamePattern, Resource, Rule, Scope},
            token::TOKEN_LINKS_MAX,
        },
        intention::Party,
    },
    command::Command,
    outcome::Rejection,
    spiffe::{DEFAULT_NAMESPACE, Name},
    state::{ClusterState, check, replay::NAMESPACE_LIMITS},
};

impl AccessState {
    /// Returns a namespace's record, even if it is marked as deleted. The `default` namespace has no record.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Role>> {
        self.acl().role_by_name(&record_name(name))
    }

    /// Returns all namespaces except `default`, including deleted ones, ordered by name.
    pub fn namespaces(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.acl().namespaces()
    }

    /// Returns whether the namespace exists and is not deleted.
    pub fn has_namespace(&self, name: &str) -> bool {
        name == DEFAULT_NAMESPACE || self.namespace(name).is_some_and(|record| record.is_live_namespace())
    }

    /// Returns the namespace that a token belongs to.
    pub fn namespace_of(&self, token: &Token) -> Name {
        let record = self.roles_of(token).into_iter().find(|role| role.of_namespace.is_some());
        record.and_then(|role| Name::parse_namespace(role.namespace()).ok()).unwrap_or_else(Name::default_namespace)
    }

    /// Rejects a namespace that does not exist or is deleted.
    pub fn check_namespace(&self, name: &str) -> Result<(), Rejection> {
        match self.namespace(name) {
            _ if self.has_namespace(name) => Ok(()),
            Some(_) => Err(check::invalid(format!("the namespace `{name}`"), "the namespace has been deleted")),
            None => Err(check::not_found(format!("namespace `{name}`"))),
        }
    }

    /// Rejects an intention whose source or destination is in a missing or deleted namespace.
    pub(super) fn check_namespaces_of(&self, parties: [&Party; 2]) -> Result<(), Rejection> {
        let named = parties.into_iter().filter(|party| **party != Party::Everywhere);
        named.map(Party::namespace).try_for_each(|name| self.check_namespace(name))
    }

    /// Checks that a token links only to objects in its own namespace, and that its namespace does not change.
    pub(super) fn check_namespace_of_token(&self, token: &Token, former: Option<&Token>) -> Result<(), Rejection> {
        let reject = |reason: String| Err(check::invalid("the token", reason));
        let own = self.namespace_of(token);
        if former.is_some_and(|former| self.namespace_of(former) != own) {
            return reject("a token's Namespace cannot be changed".into());
        }
        self.check_namespace(own.as_str())?;

        let roles = self.roles_of(token);
        if roles.iter().filter(|role| role.of_namespace.is_some()).count() > 1 {
            return reject("a token cannot be in two namespaces".into());
        }
        let foreign = roles.iter().find(|role| role.namespace() != own.as_str());
        if let Some(role) = foreign {
            return reject(format!("the role `{}` belongs to another namespace, not to `{own}`", role.name));
        }

        self.check_links_within(own.as_str(), &token.policies, &token.service_identities)?;
        if !own.is_default() && !token.node_identities.is_empty() {
            return reject(format!(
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
        let reject = |what: String| {
            Err(check::invalid(
                what,
                format!(
                    "a token or role in namespace `{own}` cannot link to a policy or service identity in another \
             namespace"
                ),
            ))
        };

        let policy_namespace =
            |id: &PolicyId| self.acl().policy(*id).map_or(DEFAULT_NAMESPACE, |policy| policy.namespace());
        if let Some(foreign) = policies.iter().find(|id| policy_namespace(id) != own) {
            return reject(format!("the policy {foreign}"));
        }

        match services.iter().find(|identity| identity.service.namespace() != own) {
            Some(foreign) => reject(format!("the service `{}`", foreign.service)),
            None => Ok(()),
        }
    }

    /// Checks that a policy's rules apply only within its namespace and grant no operator permissions.
    pub(super) fn check_namespace_of_policy(&self, policy: &Policy, former: Option<&Policy>) -> Result<(), Rejection> {
        let own = policy.namespace();
        let what = format!("the policy `{}`", policy.name);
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
    pub(super) fn check_namespace_of_role(
        &self,
        cluster: &ClusterState,
        role: &Role,
        former: Option<&Role>,
    ) -> Result<(), Rejection> {
        let own = role.namespace();
        let what = format!("the role `{}`", role.name);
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
        self.check_namespace_record(cluster, role, of_namespace)
    }

    /// Validates a namespace's record, which is stored as a special ACL role.
    fn check_namespace_record(
        &self,
        cluster: &ClusterState,
        role: &Role,
        of_namespace: &Namespace,
    ) -> Result<(), Rejection> {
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
        if of_namespace.deletion.is_some() && cluster.supports(NAMESPACE_LIMITS) {
            return Ok(());
        }

        for id in &of_namespace.roles {
            match self.acl().role(*id) {
                None => return Err(check::not_found(format!("role {id}"))),
                Some(default_role) if default_role.namespace() != DEFAULT_NAMESPACE => {
                    return Err(check::invalid(
                        what,
                        format!("the namespace's default role {id} must be in the `default` namespace"),
                    ));
                }
                // From that level, `check_default_roles` refuses such a link, and a restore may keep it.
                Some(default_role) if is_management(default_role) && !cluster.supports(NAMESPACE_LIMITS) => {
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
            record.is_live_namespace()
                && record.of_namespace.as_ref().is_some_and(|namespace| namespace.roles.contains(id))
        };
        let is_new_management_default = |id: &RoleId| {
            self.acl().role(*id).is_some_and(|linked| is_management(linked))
                && former.is_none_or(|former| !has_default(former, id))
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
    let is_scoped = matches!(&rule.scope, Scope::In { namespaces: NamePattern::Exact(name), .. } if name == namespace);
    let is_operator_only = match rule.resource {
        Resource::Audit
        | Resource::Event
        | Resource::Keyring
        | Resource::Operator
        | Resource::Query
        | Resource::Namespace => true,
        Resource::Node => rule.access == Access::Write,
        _ => false,
    };
    is_scoped && !is_operator_only
}
