//! The writes of ACL objects that can affect other parts.

use crate::{
    acl::{
        Role,
        annotations::{AclObject, AnnotatedObject},
    },
    id::Revision,
    outcome::{Outcome, Rejection},
    spiffe::Name,
    state::{ApplyContext, State},
};

impl State {
    pub(super) fn put_annotated(
        &mut self,
        change: &mut ApplyContext,
        expected: Revision,
        annotated: &AnnotatedObject,
    ) -> Result<Outcome, Rejection> {
        let annotations = self.updated_annotations(annotated)?;

        match &annotated.object {
            AclObject::Token(token) => self.put_token(change, expected, token),
            AclObject::Policy(policy) => self.put_policy(change, expected, policy),
            AclObject::Role(role) => self.put_role(change, expected, role),
            AclObject::AuthMethod(method) => self.put_auth_method(change, expected, method),
            AclObject::BindingRule(rule) => self.put_binding_rule(change, expected, rule),
        }?;

        if let Some(annotations) = annotations {
            self.annotate(change, annotated.object.id(), annotations);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn delete_auth_method(&mut self, change: &mut ApplyContext, name: &Name) -> Result<Outcome, Rejection> {
        if self.logins().method(name).is_some() {
            self.cluster.forget_nodes_proved_to(name);
        }
        self.remove_auth_method(change, name)
    }

    pub(super) fn put_role(
        &mut self,
        change: &mut ApplyContext,
        expected: Revision,
        role: &Role,
    ) -> Result<Outcome, Rejection> {
        if let Some(namespace) = self.write_role(change, expected, role)? {
            self.delete_namespace(change, &namespace)?;
        }
        Ok(Outcome::Done)
    }
}
