//! Stores the annotations of ACL objects, and the key for token secrets.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::acl::{
        annotations::{AclObjectId, AnnotatedObject, Annotations},
        secrets::TokenSecretKey,
        token::TOKEN_LINKS_MAX,
    },
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    state::{ApplyContext, ClusterState, check, cluster::recipients::check_sealed_key},
};

impl AccessState {
    /// Returns the revision of an ACL object's last change, or `None` if it does not exist.
    pub fn acl_object_revision(&self, id: &AclObjectId) -> Option<Revision> {
        match id {
            AclObjectId::Token(accessor) => self.acl.tokens.get(accessor).map(|token| token.modified),
            AclObjectId::Policy(id) => self.acl.policy(*id).map(|policy| policy.modified),
            AclObjectId::Role(id) => self.acl.role(*id).map(|role| role.modified),
            AclObjectId::AuthMethod(name) => self.logins.method(name).map(|method| method.modified),
            AclObjectId::BindingRule(id) => self.logins.rule(id).map(|rule| rule.modified),
        }
    }

    fn store_annotations(&mut self, id: AclObjectId, annotations: Annotations) {
        if annotations == Annotations::default() {
            self.acl.annotations.remove(&id);
        } else {
            self.acl.annotations.insert(id, Arc::new(annotations));
        }
    }

    pub(in crate::state) fn set_token_secret_key(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        key: Option<&TokenSecretKey>,
    ) -> Result<Outcome, Rejection> {
        let former = self.acl.secret_key.clone();
        check::unchanged(
            "the key for token secrets",
            expected,
            former.as_ref().map(|key| key.modified).unwrap_or_default(),
        )?;
        if let Some(key) = key {
            check_sealed_key(&key.sealed)?;
            cluster.check_recipients(&key.sealed)?;
        }

        if former.map(|key| key.id) != key.map(|key| key.id) {
            for (id, annotations) in self.acl.annotations.clone() {
                self.store_annotations(id, Annotations { form: annotations.form.clone(), secret: None });
            }
        }

        self.acl.secret_key = key.map(|key| Arc::new(TokenSecretKey { modified: change.revision(), ..key.clone() }));
        // A new server's promotion to voter waits for this key to be resealed.
        change.touch(WatchKey::Members);
        Ok(Outcome::Done)
    }

    /// Returns the annotations that an object has once it is written, or `None` if they do not change.
    pub(in crate::state) fn updated_annotations(
        &self,
        cluster: &ClusterState,
        annotated: &AnnotatedObject,
    ) -> Result<Option<Annotations>, Rejection> {
        let AnnotatedObject { object, annotations } = annotated;
        let names = annotations.form.templates.iter().map(|template| 1 + template.datacenters.len());
        check::at_most("names in templated policies", names.sum(), TOKEN_LINKS_MAX * (TOKEN_LINKS_MAX + 3))?;

        let id = object.id();
        let stored = self.acl.annotations(&id).cloned().unwrap_or_default();

        // An expired token that has not been removed yet can be replaced by one with another secret.
        let is_update = matches!(id, AclObjectId::Token(accessor) if self.acl.token(accessor, cluster.now()).is_some());
        // The key may have been deleted since the proposer encrypted the secret.
        let key = self.acl.secret_key().map(|key| key.id);
        let secret =
            stored.secret.filter(|_| is_update).or(annotations.secret.filter(|secret| Some(secret.key) == key));

        let updated = Annotations { form: annotations.form.clone(), secret };
        Ok((updated != stored).then_some(updated))
    }

    pub(in crate::state) fn annotate(&mut self, change: &mut ApplyContext, id: AclObjectId, annotations: Annotations) {
        change.touch(if matches!(id, AclObjectId::Token(_)) { WatchKey::Tokens } else { WatchKey::Policies });
        self.store_annotations(id, annotations);
    }
}
