//! Plans a restore into a running datacenter: the changes that make its policies, roles, intentions, auth methods,
//! binding rules, DNS names and prepared queries equal to those in a backup.
//!
//! A namespace is restored only if both states have it. The contents of any other namespace stay as they are.

mod queries;
mod records;

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
};

use self::records::{DnsNames, Restorable};
use crate::{
    State,
    access::{
        acl::Role,
        intention::{Intention, Party},
        login::{AuthMethod, BindingRule},
    },
    recovery::restore::RestoreChange,
    spiffe::{DEFAULT_NAMESPACE, Name},
};

/// The action that a restore takes on one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestoreAction {
    Create,
    Update,
    Delete,
    /// The record differs from the backup, but is not changed.
    Skip,
}

/// A record that differs between the datacenter and the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub action: RestoreAction,
    /// The type of the record, such as `policy`.
    pub kind: &'static str,
    pub name: String,
    /// The reason for a skip, or a side effect of the change.
    pub note: Option<String>,
}

/// The changes of a restore in the order in which they must be applied, and their description for the operator.
#[derive(Clone, Debug, Default)]
pub struct RestorePlan {
    pub changes: Vec<RestoreChange>,
    pub differences: Vec<Difference>,
}

/// Adapts the sealed secrets in an auth method from a backup to the current servers. The error is the reason for
/// skipping the method.
pub type AdaptAuthMethod<'a> = &'a dyn Fn(&AuthMethod) -> Result<AuthMethod, Box<dyn Error>>;

/// Plans the restore of `backup` into `current`. In a secondary, only auth methods, binding rules and prepared queries
/// are restored, because the other records belong to the primary.
pub fn plan(current: &State, backup: &State, adapt: AdaptAuthMethod<'_>) -> RestorePlan {
    let mut planner = Planner { current, backup, plan: RestorePlan::default() };
    if current.cluster().primary().is_none() {
        planner.policies();
        planner.roles();
        planner.namespaces();
        planner.intentions();
        planner.dns_names();
    }

    let special = planner.auth_methods(adapt);
    planner.binding_rules(&special);
    planner.queries();
    planner.plan
}

/// The auth methods whose binding rules cannot simply be compared with the backup.
#[derive(Default)]
struct SpecialMethods {
    /// Methods that are deleted and created again, which deletes their current rules.
    replaced: BTreeSet<Name>,
    /// Methods that are not restored. Their rules stay as they are too.
    skipped: BTreeSet<Name>,
}

struct Planner<'a> {
    current: &'a State,
    backup: &'a State,
    plan: RestorePlan,
}

impl Planner<'_> {
    /// Returns whether a namespace is the same one in both states. A namespace that was deleted and created again may
    /// belong to another team.
    fn is_restored(&self, namespace: &str) -> bool {
        let id = |state: &State| {
            state.access().namespace(namespace).filter(|role| role.is_live_namespace()).map(|role| role.id)
        };
        namespace == DEFAULT_NAMESPACE || (id(self.current).is_some() && id(self.current) == id(self.backup))
    }

    fn skip(&mut self, kind: &'static str, name: String, reason: impl Into<String>) {
        self.plan.differences.push(Difference { action: RestoreAction::Skip, kind, name, note: Some(reason.into()) });
    }

    /// Adds the changes that turn `current` into `desired`. Deletions come first, because they free names and capacity.
    fn reconcile<'t, T: Restorable + 't>(&mut self, current: impl IntoIterator<Item = &'t T>, desired: Vec<T>) {
        let mut obsolete: BTreeMap<T::Key, &T> =
            current.into_iter().map(|record| (record.restore_key(), record)).collect();
        let puts = desired.into_iter().filter_map(|desired| match obsolete.remove(&desired.restore_key()) {
            None => Some((RestoreAction::Create, desired.label(), desired.put())),
            Some(existing) if existing.content() == desired.content() => None,
            Some(_) => Some((RestoreAction::Update, desired.label(), desired.put())),
        });
        let puts: Vec<_> = puts.collect();

        let deletions = obsolete.into_values().map(|record| (RestoreAction::Delete, record.label(), record.delete()));
        for (action, name, change) in deletions.chain(puts) {
            let note = self.side_effect(&change);
            self.plan.differences.push(Difference { action, kind: T::KIND, name, note });
            self.plan.changes.push(change);
        }
    }

    fn side_effect(&self, change: &RestoreChange) -> Option<String> {
        let RestoreChange::DeleteAuthMethod(name) = change else { return None };
        let count = self.current.access().acl().login_token_count(name);
        (count > 0).then(|| format!("also deletes the tokens of its logins ({count})"))
    }

    fn policies(&mut self) {
        let [current, backup] = [self.current, self.backup].map(|state| {
            let policies = state.access().acl().policies().map(|policy| &**policy);
            policies.filter(|policy| self.is_restored(policy.namespace())).collect::<Vec<_>>()
        });
        self.reconcile(current, backup.into_iter().cloned().collect());
    }

    fn roles(&mut self) {
        let [current, backup] = [self.current, self.backup].map(|state| {
            let roles = state.access().acl().roles().map(|role| &**role).filter(|role| role.of_namespace.is_none());
            roles.filter(|role| self.is_restored(role.namespace())).collect::<Vec<_>>()
        });
        let desired = backup.into_iter().map(|role| self.without_dangling_links(role)).collect();
        self.reconcile(current, desired);
    }

    /// Removes a changed role's links to records that were deleted before the backup, because a write rejects them.
    fn without_dangling_links(&self, saved: &Role) -> Role {
        let acl = self.backup.access().acl();
        let mut role = saved.clone();

        if self.current.access().acl().role(role.id).is_none_or(|existing| existing.content() != role.content()) {
            role.policies.retain(|id| self.backup.access().policy(self.backup.cluster(), *id).is_some());
            if let Some(namespace) = &mut role.of_namespace {
                namespace.roles.retain(|id| acl.role(*id).is_some());
            }
        }
        role
    }

    fn namespaces(&mut self) {
        let current = self.current;
        let backup = self.backup;
        let live =
            current.access().namespaces().chain(backup.access().namespaces()).filter(|role| role.is_live_namespace());

        for name in live.map(|role| role.namespace()).collect::<BTreeSet<&str>>() {
            match (current.access().namespace(name), backup.access().namespace(name)) {
                (Some(existing), Some(saved)) if self.is_restored(name) => {
                    let desired = self.without_dangling_links(saved);
                    if existing.content() != desired.content() {
                        self.plan.differences.push(Difference {
                            action: RestoreAction::Update,
                            kind: "namespace",
                            name: name.to_owned(),
                            note: None,
                        });
                        self.plan.changes.push(desired.put());
                    }
                }
                _ if current.access().has_namespace(name) => {
                    self.skip("namespace", name.into(), "created after the backup; its contents are not changed");
                }
                _ => self.skip("namespace", name.into(), "deleted after the backup; its contents are not restored"),
            }
        }
    }

    fn intentions(&mut self) {
        let current = self.current;
        let backup = self.backup;
        let is_restored = |party: &Party| *party == Party::Everywhere || self.is_restored(party.namespace());
        let [existing, saved] = [current, backup].map(|state| {
            let all = state.access().intentions().all().map(|intention| &**intention);
            all.filter(|intention| is_restored(&intention.destination) && is_restored(&intention.source))
                .collect::<Vec<_>>()
        });

        let mut desired = Vec::new();
        for intention in saved {
            if self.is_source_known(&intention.source) {
                desired.push(intention.clone());
                continue;
            }

            let existing = current.access().intentions().find_by_key(intention.key());
            if existing.is_none_or(|existing| existing.content() != intention.content()) {
                self.skip(Intention::KIND, intention.label(), "the source's trust domain is no longer federated");
            }
            desired.extend(existing.map(|existing| Intention::clone(existing)));
        }

        let destinations: BTreeSet<Party> = desired.iter().map(|intention| intention.destination.clone()).collect();
        self.reconcile(existing, desired);

        // The order goes last, because deleting a destination's last intention also deletes its order.
        let is_changed = !self.plan.changes.is_empty();
        for destination in destinations {
            let order = backup.access().source_order(&destination);
            if order != current.access().source_order(&destination) || (is_changed && !order.is_empty()) {
                self.plan.changes.push(RestoreChange::SourceOrder(destination, order.into()));
            }
        }
    }

    fn is_source_known(&self, source: &Party) -> bool {
        source.full_id().is_none_or(|id| {
            self.current.cluster().identity().is_some_and(|cluster| cluster.trust_domain == *id.trust_domain())
                || self.current.federation().federated_bundle(id.trust_domain()).is_some()
        })
    }

    fn dns_names(&mut self) {
        let current = self.current;
        let [existing, mut desired] = [current, self.backup].map(|state| {
            let named = state.issuance().named_services().all().filter(|record| !record.names.is_empty());
            let named = named.filter(|record| self.is_restored(record.service.namespace()));
            named.map(|record| DnsNames(record.service.clone(), record.names.clone())).collect::<Vec<_>>()
        });

        let retained =
            current.issuance().named_services().all().filter(|record| !self.is_restored(record.service.namespace()));
        let retained: Vec<_> = retained.collect();
        for DnsNames(service, names) in &mut desired {
            names.retain(|name| {
                let owner = retained.iter().find(|record| record.names.iter().any(|other| other.overlaps(name)));
                if let Some(owner) = owner {
                    let reason = format!("{name} now belongs to {}, whose namespace is not restored", owner.service);
                    self.skip(DnsNames::KIND, service.to_string(), reason);
                }
                owner.is_none()
            });
        }

        desired.retain(|DnsNames(_, names)| !names.is_empty());
        self.reconcile(&existing, desired);
    }

    fn auth_methods(&mut self, adapt: AdaptAuthMethod<'_>) -> SpecialMethods {
        let current = self.current.access().logins();
        let backup = self.backup.access().logins();

        let mut desired = Vec::new();
        let mut replaced = Vec::new();
        let mut special = SpecialMethods::default();
        for saved in backup.methods() {
            let existing = current.method(&saved.name).map(|existing| &**existing);
            match adapt(saved) {
                Ok(method) => {
                    // The type and token locality of a method cannot be updated, so it is deleted and created again.
                    if let Some(existing) = existing
                        && (existing.kind != saved.kind || existing.is_global != saved.is_global)
                    {
                        replaced.push(existing);
                        special.replaced.insert(saved.name.clone());
                    }
                    desired.push(method);
                }
                Err(reason) => {
                    self.skip(AuthMethod::KIND, saved.label(), reason.to_string());
                    desired.extend(existing.cloned());
                    special.skipped.insert(saved.name.clone());
                }
            }
        }

        self.reconcile(replaced, Vec::new());
        let retained = current.methods().filter(|method| !special.replaced.contains(&method.name));
        self.reconcile(retained.map(|method| &**method), desired);
        special
    }

    fn binding_rules(&mut self, special: &SpecialMethods) {
        let current = self.current;
        let backup = self.backup;
        let is_restored = |rule: &&BindingRule| {
            let is_known = |name: &&str| current.access().namespace(name).or(backup.access().namespace(name)).is_some();
            rule.namespace().filter(is_known).is_none_or(|name| self.is_restored(name))
                && !special.skipped.contains(&rule.method)
        };

        let [mut existing, saved] = [current, backup]
            .map(|state| state.access().logins().rules().map(|rule| &**rule).filter(is_restored).collect::<Vec<_>>());
        existing.retain(|rule| !special.replaced.contains(&rule.method));
        self.reconcile(existing, saved.into_iter().cloned().collect());
    }
}
