//! The writes of ACL objects that can affect other parts.

use crate::{
    access::acl::{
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
        let annotations = self.access.updated_annotations(&self.cluster, annotated)?;

        match &annotated.object {
            AclObject::Token(token) => self.access.put_token(change, &self.cluster, expected, token),
            AclObject::Policy(policy) => self.access.put_policy(change, &self.cluster, expected, policy),
            AclObject::Role(role) => self.put_role(change, expected, role),
            AclObject::AuthMethod(method) => self.access.put_auth_method(change, &self.cluster, expected, method),
            AclObject::BindingRule(rule) => self.access.put_binding_rule(change, &self.cluster, expected, rule),
        }?;

        if let Some(annotations) = annotations {
            self.access.annotate(change, annotated.object.id(), annotations);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn delete_auth_method(&mut self, change: &mut ApplyContext, name: &Name) -> Result<Outcome, Rejection> {
        if let Some(method) = self.access.logins().method(name) {
            self.access.check_no_transferred_logins(&self.cluster, &self.federation, method)?;
            self.cluster.forget_nodes_proved_to(name);
        }
        self.access.remove_auth_method(change, &self.cluster, name)
    }

    pub(super) fn put_role(
        &mut self,
        change: &mut ApplyContext,
        expected: Revision,
        role: &Role,
    ) -> Result<Outcome, Rejection> {
        if let Some(namespace) =
            self.access.write_role(change, &self.cluster, &self.federation, &self.roots, expected, role)?
        {
            self.delete_namespace(change, &namespace)?;
        }
        Ok(Outcome::Done)
    }
}
