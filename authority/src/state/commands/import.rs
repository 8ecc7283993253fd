//! Applies the steps of an import from Consul.

use uuid::Uuid;

use crate::{
    access::{
        acl::{
            Policy, Role, Token,
            annotations::{AclObject, AclObjectId, AnnotatedObject},
            namespace::{Deletion, split},
        },
        import::{ImportChange, ImportKey, ImportStatus, ImportStep},
        intention::Intention,
    },
    outcome::{Outcome, Rejection},
    recovery::restore::RestoreChange,
    state::{ApplyContext, State, access::tokens::check_same_credential, check},
};

impl State {
    pub fn check_may_import(&self) -> Result<(), Rejection> {
        self.require_no_crl_subscribers("the import", "Consul's intermediate CAs have no CRLs")
    }

    /// Returns the state that one change would produce, for planning.
    pub fn preview_import(&self, next: &ImportChange) -> Result<Self, Rejection> {
        let mut state = Self { index: self.index + 1, ..self.clone() };
        let mut change = ApplyContext::new(state.index, self.now(), self.now());

        state.apply_import_change(&mut change, next)?;
        state.store_pending(&mut change);
        Ok(state)
    }

    pub(super) fn import(&mut self, change: &mut ApplyContext, step: &ImportStep) -> Result<Outcome, Rejection> {
        match step {
            ImportStep::Begin(migration) => {
                self.check_may_import()?;
                self.access.begin_migration(&self.roots, migration)?;
            }
            ImportStep::Apply { run, changes } => {
                if self
                    .access
                    .migration()
                    .is_none_or(|migration| migration.run != *run || migration.finished_at.is_some())
                {
                    let reason = "another import or `carrack import finish` has superseded it";
                    return Err(check::invalid("the import", reason));
                }

                // The changes are applied to copies, so that a rejected change discards the earlier ones.
                let mut state = self.clone();
                let mut context = change.clone();
                changes.iter().try_for_each(|next| state.apply_import_change(&mut context, next))?;

                *self = state;
                *change = context;
            }
            ImportStep::Finish => self.access.finish_migration(change)?,
        }
        Ok(Outcome::Done)
    }

    fn apply_import_change(&mut self, change: &mut ApplyContext, next: &ImportChange) -> Result<(), Rejection> {
        let key = match next {
            ImportChange::Put(annotated) => {
                let key = ImportKey::Acl(annotated.object.id());
                if self.access.import_status(&key) == Some(ImportStatus::Revoked) {
                    return Ok(());
                }
                self.import_acl_object(change, annotated)?;
                key
            }
            ImportChange::PutIntention(intention) => {
                // In Consul, an intention keeps its ID when its source or destination changes.
                let owner = intention.legacy_id.and_then(|id| self.access.intentions().find_by_legacy_id(id)).cloned();
                if let Some(owner) = owner
                    && owner.key() != intention.key()
                    && self.access.import_status(&ImportKey::Intention(owner.key())).is_some()
                {
                    self.access.restore_intention(
                        change,
                        &self.cluster,
                        &self.federation,
                        &Intention { legacy_id: None, ..Intention::clone(&owner) },
                    )?;
                }
                self.access.restore_intention(change, &self.cluster, &self.federation, intention)?;
                ImportKey::Intention(intention.key())
            }
            ImportChange::SourceOrder(destination, sources) => {
                return self
                    .apply_restore_change(change, &RestoreChange::SourceOrder(destination.clone(), sources.clone()));
            }
            ImportChange::Delete(key) => {
                return match (self.access.untrack_import(key), key) {
                    (None, _) => Ok(()),
                    (_, ImportKey::Acl(id)) => self.delete_acl_object(change, id),
                    (_, ImportKey::Intention(key)) => {
                        self.apply_restore_change(change, &RestoreChange::DeleteIntention(*key))
                    }
                };
            }
        };

        self.access.track_import(key)
    }

    fn import_acl_object(&mut self, change: &mut ApplyContext, annotated: &AnnotatedObject) -> Result<(), Rejection> {
        let id = annotated.object.id();
        let changes_immutable_field = match &annotated.object {
            // The token has expired since the import was planned.
            AclObject::Token(token) if token.expires_at.is_some_and(|expiry| expiry <= self.now()) => return Ok(()),
            AclObject::Token(token) => self
                .access
                .acl()
                .tokens
                .get(&token.accessor)
                .is_some_and(|stored| check_same_credential(stored, token).is_err()),
            AclObject::AuthMethod(method) => self
                .access
                .logins()
                .method(&method.name)
                .is_some_and(|stored| (&stored.kind, stored.is_global) != (&method.kind, method.is_global)),
            AclObject::Policy(_) | AclObject::Role(_) | AclObject::BindingRule(_) => false,
        };
        if changes_immutable_field {
            self.delete_acl_object(change, &id)?;
        }

        self.release_imported_name(change, &annotated.object)?;
        self.put_annotated(change, self.access.acl_object_revision(&id).unwrap_or_default(), annotated).map(drop)
    }

    /// Gives a temporary name to another imported policy or role that has the name of `object`. A later change renames
    /// or deletes it. Deleting it now would lift its deny rules from the tokens that still link it.
    fn release_imported_name(&mut self, change: &mut ApplyContext, object: &AclObject) -> Result<(), Rejection> {
        let is_other_import = |state: &Self, id: AclObjectId| {
            id != object.id() && state.access.import_status(&ImportKey::Acl(id)).is_some()
        };
        let renamed =
            |name: &str, id: Uuid| format!("{}replaced-{id}", name.strip_suffix(split(name).1).unwrap_or_default());

        if let AclObject::Policy(policy) = object
            && let Some(other) = self.access.acl().policy_by_name(&policy.name).cloned()
            && is_other_import(self, AclObjectId::Policy(other.id))
        {
            self.access.put_policy(
                change,
                &self.cluster,
                other.modified,
                &Policy { name: renamed(&other.name, other.id.0), ..Policy::clone(&other) },
            )?;
        }

        if let AclObject::Role(role) = object
            && let Some(other) = self.access.acl().role_by_name(&role.name).cloned()
            && is_other_import(self, AclObjectId::Role(other.id))
        {
            let policies =
                other.policies.iter().copied().filter(|id| self.access.policy(&self.cluster, *id).is_some()).collect();
            self.put_role(
                change,
                other.modified,
                &Role { name: renamed(&other.name, other.id.0), policies, ..Role::clone(&other) },
            )?;
        }
        Ok(())
    }

    fn delete_acl_object(&mut self, change: &mut ApplyContext, id: &AclObjectId) -> Result<(), Rejection> {
        let Some(expected) = self.access.acl_object_revision(id) else { return Ok(()) };

        let deleted = match id {
            AclObjectId::Token(accessor) if accessor.is_reserved() => {
                self.access.put_token(change, &self.cluster, expected, &Token::anonymous())
            }
            AclObjectId::Token(accessor) => self.access.delete_token(change, &self.cluster, *accessor),
            AclObjectId::Policy(id) => self.access.delete_policy(change, &self.cluster, *id),
            AclObjectId::AuthMethod(name) => self.delete_auth_method(change, name),
            AclObjectId::BindingRule(id) => Ok(self.access.delete_binding_rule(change, &self.cluster, id)),
            AclObjectId::Role(id) => match self.access.acl().role(*id).filter(|role| role.of_namespace.is_some()) {
                Some(namespace) => {
                    let mut tombstone = Role::clone(namespace);
                    tombstone.of_namespace.get_or_insert_default().deletion.get_or_insert_with(Deletion::default);
                    self.put_role(change, expected, &tombstone)
                }
                None => self.access.delete_role(change, &self.cluster, *id),
            },
        };
        deleted.map(drop)
    }
}
