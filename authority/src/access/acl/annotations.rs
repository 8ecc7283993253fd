//! Annotations: stored details of an ACL object that never affect its permissions. They stay in the datacenter that
//! wrote the object, and are deleted with it.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{AccessorId, Policy, PolicyId, Role, RoleId, Token, secrets::EncryptedSecret};
use crate::{
    Command,
    access::login::{AuthMethod, BindingRule},
    id::Revision,
    spiffe::Name,
};

/// The ID of an ACL object. A namespace has the ID of the role that stores it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AclObjectId {
    Token(AccessorId),
    Policy(PolicyId),
    Role(RoleId),
    AuthMethod(Name),
    BindingRule(Uuid),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclObject {
    Token(Token),
    Policy(Policy),
    Role(Role),
    AuthMethod(AuthMethod),
    BindingRule(BindingRule),
}

impl AclObject {
    pub fn id(&self) -> AclObjectId {
        match self {
            Self::Token(token) => AclObjectId::Token(token.accessor),
            Self::Policy(policy) => AclObjectId::Policy(policy.id),
            Self::Role(role) => AclObjectId::Role(role.id),
            Self::AuthMethod(method) => AclObjectId::AuthMethod(method.name.clone()),
            Self::BindingRule(rule) => AclObjectId::BindingRule(rule.id),
        }
    }

    /// Returns the command that writes the object and leaves its annotations unchanged.
    pub fn into_command(self, expected: Revision) -> Command {
        match self {
            Self::Token(token) => Command::PutToken { expected, token },
            Self::Policy(policy) => Command::PutPolicy { expected, policy },
            Self::Role(role) => Command::PutRole { expected, role: Box::new(role) },
            Self::AuthMethod(method) => Command::PutAuthMethod { expected, method: Box::new(method) },
            Self::BindingRule(rule) => Command::PutBindingRule { expected, rule: Box::new(rule) },
        }
    }

    pub const fn annotated(self, form: WrittenForm) -> AnnotatedObject {
        AnnotatedObject { object: self, annotations: Annotations { form, secret: None } }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnotatedObject {
    pub object: AclObject,
    pub annotations: Annotations,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotations {
    pub form: WrittenForm,
    /// A token's secret. A write without one keeps the stored secret.
    pub secret: Option<EncryptedSecret>,
}

/// The client's choices between equivalent ways to write an object. Reads reproduce them, because Terraform compares
/// each response with its configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenForm {
    /// `Namespace` was `default`, not omitted.
    pub names_namespace: bool,
    /// `Partition` was `default`, not omitted.
    pub names_partition: bool,
    /// An auth method's `TokenLocality` was `local`, not omitted.
    pub names_locality: bool,
    /// A binding rule's `BindType` was `templated-policy`.
    pub binds_template: bool,
    /// The templated policies from which the last identities of a token or role were derived.
    pub templates: Vec<TemplatedPolicy>,
}

/// A link to Consul's policy template for a service or a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplatedPolicy {
    pub is_node: bool,
    /// The name of the service, without its namespace, or of the node.
    pub name: Name,
    pub datacenters: Vec<Name>,
}
