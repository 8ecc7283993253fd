//! Applies commands that write ACL roles. Secondaries replicate roles as part of the policies table.

use std::sync::Arc;

use super::{AccessState, namespaces::check_bounds, tokens::check_identities};
use crate::{
    access::acl::{
        PolicyId, Role, RoleId, Token,
        policy::DESCRIPTION_BYTES_MAX,
        role::{ROLE_NAME_BYTES_MAX, ROLES_MAX},
        token::TOKEN_LINKS_MAX,
    },
    federation::{Page, Table},
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    state::{ApplyContext, ClusterState, FederationState, RootsState, check},
};

impl AccessState {
    /// Writes a role or the record of a namespace. Returns the record if the write deletes that namespace.
    pub(in crate::state) fn write_role(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        roots: &RootsState,
        expected: Revision,
        role: &Role,
    ) -> Result<Option<Arc<Role>>, Rejection> {
        let what = || format!("role {}", role.id);
        cluster.require_primary("a role")?;

        let former = self.acl.role(role.id).cloned();
        let mut role = role.clone();
        role.created = former.as_ref().map_or(change.revision(), |former| former.created);
        role.modified = former.as_ref().map_or_else(Revision::default, |former| former.modified);
        self.normalize_deletion(change, cluster, federation, roots, &mut role, former.as_deref())?;
        if former.as_deref() == Some(&role) {
            return Ok(None);
        }

        check::unchanged(what(), expected, role.modified)?;
        if former.is_none() {
            change.check_not_recreated(&what(), role.id.0)?;
            check::has_capacity("roles", self.acl.role_count(), ROLES_MAX)?;
        }
        self.check_role(cluster, &role)?;
        self.check_namespace_of_role(cluster, &role, former.as_deref())?;

        role.modified = change.revision();
        change.record_for_replication(Table::Policies, role.id.0);
        let role = Arc::new(role);
        self.acl.put_role(role.clone());
        change.touch(WatchKey::Policies);
        self.remove_namespace_references(change, cluster, &role, former.as_deref());

        let is_deletion = former.is_some_and(|former| former.is_live_namespace()) && !role.is_live_namespace();
        Ok(is_deletion.then_some(role))
    }

    fn check_role(&self, cluster: &ClusterState, role: &Role) -> Result<(), Rejection> {
        check_role_bounds(role)?;
        if self.acl.policy(PolicyId(role.id.0)).is_some() {
            return Err(Rejection::AlreadyExists { what: format!("a policy with the id {}", role.id) });
        }
        if self.acl.role_by_name(&role.name).is_some_and(|other| other.id != role.id) {
            return Err(Rejection::AlreadyExists { what: format!("a role named `{}`", role.name) });
        }
        self.check_policies(cluster, &role.policies)
    }

    /// Rejects a link to a policy that does not exist.
    pub(super) fn check_policies(&self, cluster: &ClusterState, policies: &[PolicyId]) -> Result<(), Rejection> {
        match policies.iter().find(|id| self.policy(cluster, **id).is_none()) {
            Some(unknown) => Err(check::not_found(format!("policy {unknown}"))),
            None => Ok(()),
        }
    }

    /// Rejects a token that links to a role that does not exist.
    pub(super) fn check_roles_of(&self, token: &Token) -> Result<(), Rejection> {
        match token.roles.iter().find(|id| self.acl.role(**id).is_none()) {
            Some(unknown) => Err(check::not_found(format!("role {unknown}"))),
            None => Ok(()),
        }
    }

    pub(in crate::state) fn delete_role(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: RoleId,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("a role")?;
        if let Some(role) = self.acl.role(id) {
            self.check_namespace_releasable(role, change.now)?;
        }

        if let Some(deleted) = self.acl.delete_role(id) {
            change.note_deletion(id.0, deleted.modified);
            change.record_for_replication(Table::Policies, id.0);
            change.touch(WatchKey::Policies);
        }
        Ok(Outcome::Done)
    }

    /// Returns the token's roles, skipping any that no longer exist.
    pub(super) fn roles_of(&self, token: &Token) -> Vec<&Arc<Role>> {
        token.roles.iter().filter_map(|id| self.acl.role(*id)).collect()
    }

    pub(in crate::state) fn check_replicated_roles(&self, roles: &[Role]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, roles that the primary has deleted may still be present here.
        let new = roles.iter().filter(|role| self.acl.role(role.id).is_none()).count();
        check::at_most("roles", self.acl.role_count() + new, 2 * ROLES_MAX)?;
        roles.iter().try_for_each(check_role_bounds)
    }

    /// Deletes the roles that the primary has deleted, or that are missing from a page of a full resync.
    pub(in crate::state) fn replicate_role_deletions(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[Role],
        deleted: &[PolicyId],
    ) {
        let mut obsolete: Vec<RoleId> = deleted.iter().map(|id| RoleId(id.0)).collect();
        if let Some(page) = page {
            let stored = self.acl.roles_after(page.after.map(RoleId)).map(|role| role.id);
            let in_page = stored.take_while(|id| page.contains(id.0));
            obsolete.extend(in_page.filter(|id| put.iter().all(|role| role.id != *id)));
        }

        for id in obsolete {
            if self.acl.delete_role(id).is_some() {
                change.touch(WatchKey::Policies);
            }
        }
    }

    /// Stores one of the primary's roles. Returns it if it is a new version of a deleted namespace's record.
    pub(in crate::state) fn replicate_role(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        received: &Role,
    ) -> Option<Arc<Role>> {
        let found = self.acl.role(received.id).cloned();
        let created = found.as_ref().map_or(change.revision(), |found| found.created);
        let modified = found.as_ref().map_or(change.revision(), |found| found.modified);

        let role = Role { created, modified, ..received.clone() };
        if found.as_deref() == Some(&role) {
            return None;
        }

        // Names are unique in the primary. A local role with this name has therefore been renamed or deleted there, and
        // a later update will reflect that.
        if let Some(other) = self.acl.role_by_name(&role.name).map(|other| other.id) {
            self.acl.delete_role(other);
        }

        let role = Arc::new(Role { modified: change.revision(), ..role });
        self.acl.put_role(role.clone());
        change.touch(WatchKey::Policies);
        self.remove_namespace_references(change, cluster, &role, found.as_deref());

        (role.of_namespace.is_some() && !role.is_live_namespace()).then_some(role)
    }
}

/// Checks a role's size limits. They apply to both local writes and replicated roles.
fn check_role_bounds(role: &Role) -> Result<(), Rejection> {
    check::text("role name", &role.name, ROLE_NAME_BYTES_MAX)?;
    check::text("role description", &role.description, DESCRIPTION_BYTES_MAX)?;
    check::at_most("policies linked to a role", role.policies.len(), TOKEN_LINKS_MAX)?;
    role.of_namespace.as_ref().map_or(Ok(()), check_bounds)?;
    check_identities("identities or datacenters linked to a role", &role.service_identities, &role.node_identities)
}
