//! Generates the commands for ACL tokens, policies, roles and their annotations.

use carrack_authority::{
    Command, State,
    access::acl::{
        AccessorId, PolicyId, RoleId, ServiceIdentity, Token,
        annotations::{AclObject, AnnotatedObject, Annotations, WrittenForm},
        secrets::{EncryptedSecret, TokenSecretKey},
    },
    id::Revision,
    time::Timestamp,
};
use uuid::Uuid;

use super::{Chooser, SERVICES};
use crate::world::*;

impl Chooser<'_> {
    pub(super) fn acl_command(&mut self, state: &State) -> Command {
        match self.below(15) {
            0..4 => self.token(state),
            4 => Command::DeleteToken { accessor: accessor(self.below(10) as u128) },
            5..7 => self.policy(state),
            7 => Command::DeletePolicy { policy: policy_id(self.below(3) as u128) },
            8 => self.bootstrap_acl(state),
            9..11 => self.role(state),
            11 => Command::DeleteRole { role: role_id(self.below(3) as u128) },
            12 => self.token_secret_key(state),
            _ => {
                let annotated = self.annotated_object(state);
                let expected = self.expected(state.access().acl_object_revision(&annotated.object.id()));
                Command::PutAnnotated { expected, object: Box::new(annotated) }
            }
        }
    }

    fn token(&mut self, state: &State) -> Command {
        let mut token = token(self.below(6) as u128);
        let found = state.access().acl().token(token.accessor, self.now).cloned();
        let expected = self.expected(found.as_ref().map(|found| found.modified));
        token.is_local = state.cluster().primary().is_some() != self.once_in(8);

        if self.once_in(3) {
            token.policies = vec![PolicyId::GLOBAL_MANAGEMENT];
        }
        for _ in 0..self.below(3) {
            let datacenters = if self.once_in(3) { vec![name(self.of(&["dc1", "dc2"]))] } else { Vec::new() };
            token.service_identities.push(ServiceIdentity { service: name(self.of(&SERVICES)), datacenters });
        }
        if self.once_in(3) {
            token.policies.push(policy_id(self.below(3) as u128));
        }

        let expiries = [None, Some(self.now.plus(HOUR)), Some(Timestamp(u64::MAX)), Some(Timestamp(0))];
        token.expires_at = found.and_then(|found| found.expires_at);
        self.spoil(&mut token.expires_at, &expiries);
        self.spoil(&mut token.secret, &[digest("token 1"), digest("x")]);
        if self.once_in(4) {
            token.roles.push(role_id(self.below(3) as u128));
        }
        self.spoil(&mut token.roles, &[vec![RoleId(Uuid::nil())]]);
        self.spoil(&mut token.description, &["x".repeat(1 << 12)]);
        self.spoil(&mut token.policies, &[vec![policy_id(1); 200]]);
        self.spoil(&mut token.accessor, &[AccessorId::ANONYMOUS]);

        Command::PutToken { expected, token }
    }

    fn policy(&mut self, state: &State) -> Command {
        let mut policy = policy(self.below(3) as u128);
        let found = state.access().acl().policy(policy.id).map(|found| found.modified);
        let expected = self.expected(found);

        self.spoil(&mut policy.name, &["policy-1".into(), "global-management".into(), "x".repeat(1 << 12)]);
        self.spoil(&mut policy.source, &["x".repeat(1 << 17), "key \"\" {}".into()]);
        Command::PutPolicy { expected, policy }
    }

    fn role(&mut self, state: &State) -> Command {
        let mut role = role(self.below(3) as u128);
        let found = state.access().acl().role(role.id).map(|found| found.modified);
        let expected = self.expected(found);
        if self.once_in(2) {
            role.policies.push(policy_id(self.below(3) as u128));
        }

        self.spoil(&mut role.name, &["role-1".into(), "x".repeat(1 << 12)]);
        self.spoil(&mut role.id, &[RoleId(policy_id(1).0)]);
        Command::PutRole { expected, role: Box::new(role) }
    }

    fn bootstrap_acl(&mut self, state: &State) -> Command {
        let reset = self.of(&[None, Some(state.access().acl().bootstrapped().0), Some(1)]);
        let number = self.below(3) as u128;
        let mut token = Token { policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..token(number) };
        self.spoil(&mut token.policies, &[Vec::new()]);
        Command::BootstrapAcl { token, reset }
    }

    pub(super) fn annotated_object(&mut self, state: &State) -> AnnotatedObject {
        let number = self.below(3) as u128;
        let object = match self.below(5) {
            0 => AclObject::Token(token(3 + number)),
            1 => AclObject::Policy(policy(number)),
            2 => AclObject::Role(role(number)),
            3 => AclObject::AuthMethod(self.auth_method()),
            _ => AclObject::BindingRule(self.binding_rule(state)),
        };

        let form = WrittenForm { names_namespace: !self.once_in(4), ..WrittenForm::default() };
        let secret = EncryptedSecret { key: self.uuid(2), nonce: [1; 12], ciphertext: [2; 32] };
        let secret = matches!(object, AclObject::Token(_)).then_some(secret);

        AnnotatedObject { object, annotations: Annotations { form, secret } }
    }

    fn token_secret_key(&mut self, state: &State) -> Command {
        let expected = self.expected(state.access().acl().secret_key().map(|key| key.modified));
        let key = TokenSecretKey { id: self.uuid(2), sealed: self.sealed(state), modified: Revision(0) };
        Command::SetTokenSecretKey { expected, key: (!self.once_in(4)).then(|| Box::new(key)) }
    }
}
