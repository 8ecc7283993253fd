//! Deletes imported objects that Consul has deleted. An object that was not read or not understood is never deleted:
//! it stops the import instead.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    access::{
        acl::{AccessorId, PolicyId, RoleId, annotations::AclObjectId, rules::Access},
        import::{ImportChange, ImportKey, ImportStatus},
    },
    spiffe::Name,
};
use carrack_client::import::Finding;
use serde_json::Value;
use uuid::Uuid;

use super::{
    acl::id,
    planner::{AUTH_METHOD, BINDING_RULE, INTENTION, NAMESPACE, POLICY, Planner, ROLE, TOKEN, describe, is_default},
};
use crate::{consul::text, service::ServiceError};

impl Planner<'_> {
    /// Deletes the imported objects that the import does not keep, and reports the deletions that could be mistakes.
    pub(super) fn delete_obsolete(&mut self) -> Result<(), ServiceError> {
        let mut kept = std::mem::take(&mut self.kept);
        let mut unidentified = BTreeSet::new();
        for (kind, key) in self.objects_in_consul() {
            let Some(key) = key else {
                unidentified.insert(kind);
                continue;
            };
            if let Some((kind, name)) = self.live_import(&key).filter(|_| !kept.contains(&key)) {
                let reason = "Consul's current version cannot be imported, and the version from an earlier import may grant \
                     more; change it in Consul, or delete it in carrack";
                self.report.conflicts.push(Finding::new(kind, &name, reason));
                kept.insert(key);
            }
        }
        self.check_mass_deletion(&kept, &unidentified);
        self.check_links_from_own_objects(&kept);
        self.delete_where(|key| !kept.contains(key))
    }

    /// Reports a kind of object if most of its objects would be deleted, or if any would and it is in `unidentified`.
    fn check_mass_deletion(&mut self, kept: &BTreeSet<ImportKey>, unidentified: &BTreeSet<&str>) {
        // For each kind, the number of imported objects, and the number of those that would be deleted.
        let mut totals = BTreeMap::<&str, (u64, u64)>::new();
        for (key, (kind, _)) in
            self.current.access().imported_keys().filter_map(|key| Some((key, self.live_import(key)?)))
        {
            let (imported, deleted) = totals.entry(kind).or_default();
            *imported += 1;
            *deleted += u64::from(!kept.contains(key));
        }

        for (kind, (imported, deleted)) in totals.into_iter().filter(|_| !self.export.options.allow_mass_deletion) {
            let cause = match deleted {
                0 => continue,
                _ if deleted * 2 > imported => "The source may be incomplete, or may be another Consul cluster",
                _ if unidentified.contains(kind) => "They may be the objects whose ID or name cannot be read",
                _ => continue,
            };
            let reason = format!(
                "{deleted} of the {imported} imported objects would be deleted. {cause}. If they were deleted in Consul, \
                 pass --allow-mass-deletion"
            );
            self.report.conflicts.push(Finding::new(kind, "deletions", reason));
        }
    }

    /// Reports a deletion that would lift a deny rule from a token or role that was created in carrack.
    fn check_links_from_own_objects(&mut self, kept: &BTreeSet<ImportKey>) {
        let current = self.current;
        let acl = self.current.access().acl();

        let is_imported = |id: AclObjectId| current.access().import_status(&ImportKey::Acl(id)).is_some();
        let is_deleted = |id: AclObjectId| is_imported(id.clone()) && !kept.contains(&ImportKey::Acl(id));
        let denies = |id: &PolicyId| {
            acl.policy(*id).filter(|policy| policy.rules.iter().any(|rule| rule.access == Access::Deny))
        };
        let lifted_deny = |policies: &[PolicyId], is_unlinked: bool| {
            policies.iter().filter(|id| is_unlinked || is_deleted(AclObjectId::Policy(**id))).find_map(denies)
        };

        let tokens = acl
            .tokens()
            .filter(|token| token.auth_method.is_none() && !is_imported(AclObjectId::Token(token.accessor)))
            .map(|token| {
                let roles = token.roles.iter().filter_map(|id| acl.role(*id));
                let mut through_roles =
                    roles.filter_map(|role| lifted_deny(&role.policies, is_deleted(AclObjectId::Role(role.id))));
                (
                    TOKEN,
                    token.accessor.to_string(),
                    lifted_deny(&token.policies, false).or_else(|| through_roles.next()),
                )
            });

        let roles = acl.roles().filter(|role| !is_imported(AclObjectId::Role(role.id)));
        let roles = roles.map(|role| (ROLE, role.name.clone(), lifted_deny(&role.policies, false)));

        for (kind, name, policy) in roles.chain(tokens) {
            let Some(policy) = policy else { continue };
            let reason = format!(
                "it was created in carrack, and a deletion in Consul would lift the deny rules of the policy `{}` from \
                 it; link another policy instead, or delete it",
                policy.name
            );
            self.report.conflicts.push(Finding::new(kind, &name, reason));
        }
    }

    /// Returns the kind and name of an object from an earlier import, unless it was deleted or has expired.
    fn live_import(&self, key: &ImportKey) -> Option<(&'static str, String)> {
        self.current.access().import_status(key)?;
        if let ImportKey::Acl(AclObjectId::Token(accessor)) = key {
            self.current.access().acl().token(*accessor, self.context.replica.cluster_time())?;
        }
        describe(self.current, key)
    }

    /// Returns the kind and key of each of Consul's objects that can have been imported. The key is `None` if it cannot
    /// be read.
    fn objects_in_consul(&self) -> Vec<(&'static str, Option<ImportKey>)> {
        let export = self.export;
        let by_id = |kind, objects: &[Value], field, key: fn(Uuid) -> AclObjectId| {
            Vec::from_iter(objects.iter().map(|object| (kind, id(object, field).ok().map(key))))
        };
        let mut objects = [
            by_id(TOKEN, &export.tokens, "AccessorID", |id| AclObjectId::Token(AccessorId(id))),
            by_id(POLICY, &export.policies, "ID", |id| AclObjectId::Policy(PolicyId(id))),
            by_id(ROLE, &export.roles, "ID", |id| AclObjectId::Role(RoleId(id))),
            by_id(BINDING_RULE, &export.binding_rules, "ID", AclObjectId::BindingRule),
        ]
        .concat();

        // The same name can exist in another partition or namespace.
        let is_ours = |object: &&Value| is_default(object, "Partition") && is_default(object, "Namespace");
        for method in export.auth_methods.iter().filter(is_ours) {
            objects.push((
                AUTH_METHOD,
                Name::parse("auth method", text(method, "Name")).ok().map(AclObjectId::AuthMethod),
            ));
        }
        for namespace in export.namespaces.iter().filter(is_ours).filter(|object| text(object, "DeletedAt").is_empty())
        {
            let name = text(namespace, "Name").to_ascii_lowercase();
            match self.current.access().namespace(&name) {
                None if !name.is_empty() => {}
                stored => objects.push((NAMESPACE, stored.map(|record| AclObjectId::Role(record.id)))),
            }
        }

        let intentions = self.intention_keys().into_iter().map(|key| (INTENTION, key.map(ImportKey::Intention)));
        objects.into_iter().map(|(kind, id)| (kind, id.map(ImportKey::Acl))).chain(intentions).collect()
    }

    /// Deletes imported objects. Each goes before the objects that restrict it, so an interruption widens no access.
    pub(super) fn delete_where(&mut self, is_obsolete: impl Fn(&ImportKey) -> bool) -> Result<(), ServiceError> {
        // The record of a token's deletion in carrack stays, in case a later source has the token again.
        let tracked = self
            .state
            .access()
            .imported_keys()
            .filter(|key| self.state.access().import_status(key) == Some(ImportStatus::Tracked));
        let mut obsolete = Vec::from_iter(tracked.filter(|key| is_obsolete(key)).cloned());
        obsolete.sort_by_cached_key(|key| match key {
            ImportKey::Acl(AclObjectId::Token(_)) => (0, 0),
            ImportKey::Acl(AclObjectId::AuthMethod(_)) => (1, 0),
            ImportKey::Acl(AclObjectId::BindingRule(_)) => (2, 0),
            ImportKey::Acl(AclObjectId::Role(_)) => (3, 0),
            ImportKey::Acl(AclObjectId::Policy(_)) => (4, 0),
            ImportKey::Intention(key) => {
                (5, self.state.access().intentions().find_by_key(*key).map_or(0, |intention| intention.precedence()))
            }
        });

        for key in obsolete {
            if let Some((kind, name)) = describe(self.current, &key) {
                let reason = match kind {
                    NAMESPACE => "deleted with all its contents, including those created in carrack",
                    AUTH_METHOD => "deleted with its binding rules and login tokens",
                    _ => "deleted",
                };
                self.counts(kind).delete += 1;
                self.report.changes.push(Finding::new(kind, &name, reason));
            }

            let change = ImportChange::Delete(key);
            self.state = self.state.preview_import(&change)?;
            self.changes.push(change);
        }
        Ok(())
    }
}
