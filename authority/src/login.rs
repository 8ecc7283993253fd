//! Auth methods and binding rules: whose word is taken for who a workload is, and what token it gets for that. Both belong to the datacenter
//! where they are written: each cluster has a platform of its own.

use std::{sync::Arc, time::Duration};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{acl::Token, id::Revision, spiffe::Name};

/// The kind of auth methods that ask Kubernetes.
pub const KUBERNETES: &str = "kubernetes";
/// The most auth methods of a datacenter.
pub const METHODS_MAX: usize = 256;
/// The most binding rules of a datacenter: each login looks at all of its method's.
pub const RULES_MAX: usize = 4096;
/// The longest configuration of a method: some public keys and CA certificates.
pub const CONFIG_BYTES_MAX: usize = 64 * 1024;
/// The most rules of a method about namespaces.
pub const NAMESPACE_RULES_MAX: usize = 64;
/// The longest selector.
pub const SELECTOR_BYTES_MAX: usize = 8 * 1024;
/// The longest name that a rule binds to, with its variables.
pub const BIND_NAME_BYTES_MAX: usize = 512;
/// The most tokens that one method's logins have at a time: a share, so that others find room.
pub const LOGINS_OF_METHOD_MAX: usize = 50_000;

/// Whose word is taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthMethod {
    /// Its name, unique in the datacenter.
    pub name: Name,
    /// What kind of platform it is, such as `jwt`.
    pub kind: String,
    /// A name for people.
    pub display_name: String,
    /// What it is for.
    pub description: String,
    /// How long a login lasts; `None`: one life of a leaf after the last leaf that it got.
    pub max_token_ttl: Option<Duration>,
    /// Whether its tokens hold in every datacenter; only the primary's can.
    pub is_global: bool,
    /// In which namespace a login's token lies: the first rule that chooses the login says it.
    pub namespace_rules: Vec<NamespaceRule>,
    /// Its settings as a JSON object, read by whoever takes a login.
    pub config: String,
    /// The entry that made it.
    pub created: Revision,
    /// The entry that changed it last.
    pub modified: Revision,
}

/// The namespace of some of a method's logins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRule {
    /// Which logins; empty: all.
    pub selector: String,
    /// The namespace, with variables such as `${value.team}`.
    pub namespace: String,
}

impl AuthMethod {
    /// Whether a token that names it is of its logins. In a secondary it may be of the primary's method of this name, which is another one.
    pub fn is_of(&self, token: &Token) -> bool {
        token.auth_method.as_ref() == Some(&self.name) && token.is_local != self.is_global
    }
}

/// What a login's token is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BindKind {
    /// To be a service.
    Service,
    /// To be a node of this datacenter.
    Node,
    /// A role.
    Role,
    /// A policy.
    Policy,
}

/// Who gets what of a method's logins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindingRule {
    /// Its id.
    pub id: Uuid,
    /// What it is for.
    pub description: String,
    /// Of which method.
    pub method: Name,
    /// Which logins; empty: all.
    pub selector: String,
    /// What they get.
    pub kind: BindKind,
    /// Of which name, with variables such as `${value.service}`.
    pub name: String,
    /// The entry that made it.
    pub created: Revision,
    /// The entry that changed it last.
    pub modified: Revision,
}

impl BindingRule {
    /// The part of the bind name before the slash, if it has one: a namespace, or a template for one.
    pub fn namespace(&self) -> Option<&str> {
        self.name.split_once('/').map(|(namespace, _)| namespace)
    }
}

/// The auth methods and binding rules of a datacenter. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Logins {
    pub(crate) methods: OrdMap<Name, Arc<AuthMethod>>,
    pub(crate) rules: OrdMap<Uuid, Arc<BindingRule>>,
}

impl Logins {
    /// One method.
    pub fn method(&self, name: &Name) -> Option<&Arc<AuthMethod>> {
        self.methods.get(name)
    }

    /// Every method, by name.
    pub fn methods(&self) -> impl Iterator<Item = &Arc<AuthMethod>> {
        self.methods.values()
    }

    /// One rule.
    pub fn rule(&self, id: &Uuid) -> Option<&Arc<BindingRule>> {
        self.rules.get(id)
    }

    /// Every rule, by id.
    pub fn rules(&self) -> impl Iterator<Item = &Arc<BindingRule>> {
        self.rules.values()
    }

    /// The rules of one method.
    pub fn rules_of<'a>(&'a self, method: &Name) -> impl Iterator<Item = &'a Arc<BindingRule>> + use<'a> {
        let method = method.clone();
        self.rules.values().filter(move |rule| rule.method == method)
    }
}
