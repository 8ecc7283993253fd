//! Deletes the ACL objects and intentions of a namespace, and reserves its name until its certificates have expired.

use std::{collections::BTreeSet, sync::Arc};

use super::AccessState;
use crate::{
    access::{
        acl::{
            AccessorId, Role, RoleId,
            namespace::{self, Deletion},
        },
        intention::{IntentionKey, Party},
    },
    command::Command,
    outcome::{Rejection, WatchKey},
    spiffe::{DEFAULT_NAMESPACE, Name},
    state::{ApplyContext, ClusterState, FederationState, RootsState, check, replay::NAMESPACE_CLEANUP},
    time::Timestamp,
};

impl AccessState {
    /// Returns the names of deleted namespaces that may still have unexpired certificates.
    pub fn deleted_namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces().filter(|role| !role.is_live_namespace()).map(|role| role.namespace())
    }

    /// Returns whether a namespace is deleted and its name is still reserved.
    pub fn is_namespace_deleted(&self, name: &str) -> bool {
        name != DEFAULT_NAMESPACE && self.namespace(name).is_some_and(|record| !record.is_live_namespace())
    }

    /// Fills in the deletion state of a namespace record before it is written. The proposer can only start a deletion
    /// or confirm one; the state machine computes the times and the datacenters that must confirm.
    pub(super) fn normalize_deletion(
        &self,
        change: &ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        roots: &RootsState,
        role: &mut Role,
        former: Option<&Role>,
    ) -> Result<(), Rejection> {
        let Some(requested) = &mut role.of_namespace else { return Ok(()) };
        let before = former.and_then(|former| former.of_namespace.as_ref()).and_then(|record| record.deletion.as_ref());
        let what = || format!("the namespace `{}`", namespace::split(&role.name).0);

        match (before, &mut requested.deletion) {
            (None, None) => {}
            (Some(_), None) => {
                return Err(check::invalid(
                    what(),
                    "the namespace has been deleted, and its name cannot be reused yet",
                ));
            }
            (None, Some(new)) => {
                let unconfirmed: BTreeSet<Name> = federation.datacenters().map(|other| other.name.clone()).collect();
                *new = Deletion { at: change.now, unconfirmed, free_at: None };
            }
            (Some(before), Some(new)) => {
                let is_federated = |name: &&Name| federation.datacenters().any(|other| other.name == **name);
                let unconfirmed =
                    before.unconfirmed.intersection(&new.unconfirmed).filter(is_federated).cloned().collect();
                *new = Deletion { at: before.at, unconfirmed, free_at: before.free_at };
            }
        }

        // Drop default roles and policies that no longer exist. They would fail link validation and block the
        // namespace's deletion permanently.
        if requested.deletion.is_some() && cluster.supports(NAMESPACE_CLEANUP) {
            requested.roles.retain(|id| self.acl.role(*id).is_some());
            role.policies.retain(|id| self.acl.policy(*id).is_some());
        }

        if let Some(deletion) = &mut requested.deletion
            && deletion.unconfirmed.is_empty()
            && deletion.free_at.is_none()
        {
            deletion.free_at = Some(roots.latest_leaf_expiry(change.now));
        }
        Ok(())
    }

    /// Checks that a deleted namespace's name can be released, which requires that all certificates in it have expired.
    pub(super) fn check_namespace_releasable(&self, role: &Role, now: Timestamp) -> Result<(), Rejection> {
        let Some(of_namespace) = &role.of_namespace else { return Ok(()) };
        let free_at = of_namespace.deletion.as_ref().and_then(|deletion| deletion.free_at);
        if free_at.is_some_and(|free_at| free_at <= now) {
            return Ok(());
        }

        let what = format!("the namespace `{}`", role.namespace());
        Err(check::invalid(what, "certificates issued in the namespace may still be in use"))
    }

    /// Deletes a namespace's tokens, policies, roles and intentions.
    pub(super) fn delete_namespace_contents(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        record: &Role,
    ) -> Result<(), Rejection> {
        let name = record.namespace().to_owned();
        for accessor in self.tokens_in(record.id) {
            self.delete_token(change, cluster, accessor)?;
        }

        let (policies, roles) = self.acl().namespace_contents(&name);
        for id in policies {
            self.delete_policy(change, cluster, id)?;
        }
        for id in roles.into_iter().filter(|id| *id != record.id) {
            self.delete_role(change, cluster, id)?;
        }

        let is_in_namespace = |party: &Party| party.namespace() == name;
        let removed = self
            .intentions()
            .all()
            .filter(|intention| is_in_namespace(&intention.destination) || is_in_namespace(&intention.source));
        let removed: Vec<IntentionKey> = removed.map(|intention| intention.key()).collect();
        for key in removed {
            self.remove_intention_and_replicate(change, key);
        }

        // Agents receive the deleted namespaces together with the revoked issuers.
        change.touch(WatchKey::RevokedIssuers);
        Ok(())
    }

    /// Deletes a secondary's local tokens in a namespace as soon as the deletion is replicated. All other objects are
    /// deleted through replication from the primary.
    pub(super) fn remove_local_tokens_in(&mut self, change: &mut ApplyContext, record: &Role) {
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
        cluster: &ClusterState,
        role: &Role,
        former: Option<&Role>,
    ) {
        let is_unchanged = former.is_some_and(|former| former.is_live_namespace() == role.is_live_namespace());
        if role.of_namespace.is_none() || is_unchanged || !cluster.supports(NAMESPACE_CLEANUP) {
            return;
        }

        // Do this on creation too, because agents keep reporting the connections that they deny to a deleted
        // namespace's workloads.
        let trust_domain = cluster.identity().map(|identity| identity.trust_domain.clone());
        if trust_domain.is_some_and(|trust_domain| self.flows.remove_namespace(role.namespace(), &trust_domain)) {
            change.touch(WatchKey::Flows);
        }

        if !role.is_live_namespace() {
            let rules = self.logins.rules().filter(|rule| rule.namespace() == Some(role.namespace()));
            for id in rules.map(|rule| rule.id).collect::<Vec<_>>() {
                self.delete_binding_rule(change, cluster, &id);
            }
        }
    }

    fn tokens_in(&self, namespace: RoleId) -> Vec<AccessorId> {
        self.acl().tokens_with_role(namespace).map(|token| token.accessor).collect()
    }

    /// Returns the deleted namespaces whose deletion this secondary has yet to confirm. The secondary already issues no
    /// certificates in them.
    pub fn namespaces_to_confirm(&self, cluster: &ClusterState) -> Vec<Name> {
        let Some(own) = cluster.identity().map(|identity| &identity.datacenter) else { return Vec::new() };
        let awaits_confirmation = |role: &&Arc<Role>| {
            let of_namespace = role.of_namespace.as_ref();
            let deletion = of_namespace.and_then(|of_namespace| of_namespace.deletion.as_ref());
            deletion.is_some_and(|deletion| deletion.unconfirmed.contains(own))
        };

        self.namespaces()
            .filter(awaits_confirmation)
            .filter_map(|role| Name::parse_namespace(role.namespace()).ok())
            .collect()
    }

    /// Returns the command that records a datacenter's confirmation of a namespace deletion, or `None` if no
    /// confirmation is pending.
    pub fn deletion_confirmation(&self, namespace: &Name, datacenter: &Name) -> Option<Command> {
        let mut role = Role::clone(self.namespace(namespace.as_str())?);
        let deletion = role.of_namespace.as_mut()?.deletion.as_mut()?;
        if !deletion.unconfirmed.remove(datacenter) {
            return None;
        }

        Some(Command::PutRole { expected: role.modified, role: Box::new(role) })
    }

    /// Counts the tokens, policies, roles and intentions in a namespace.
    pub fn count_namespace_contents(&self, record: &Role) -> [(&'static str, usize); 4] {
        let name = record.namespace();
        let (policies, roles) = self.acl().namespace_contents(name);
        let is_in_namespace = |party: &Party| party.namespace() == name;
        let intentions = self
            .intentions()
            .all()
            .filter(|intention| is_in_namespace(&intention.destination) || is_in_namespace(&intention.source))
            .count();
        let tokens = self.tokens_in(record.id).len();

        [("tokens", tokens), ("policies", policies.len()), ("roles", roles.len() - 1), ("intentions", intentions)]
    }
}
