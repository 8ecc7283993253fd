//! Auth methods, which define the identity providers that workloads log in with, and binding rules, which define the
//! permissions of the resulting tokens. Neither is replicated to other datacenters, because each datacenter has its own
//! platform.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    access::acl::{PolicyId, RoleId, Token},
    id::{KeyId, Revision},
    spiffe::{Name, service_name},
    state::ClusterState,
};

/// The type of auth methods that verify a login with the Kubernetes API.
pub const KUBERNETES: &str = "kubernetes";
/// The type of auth methods through which people sign in at an OpenID provider.
pub const OIDC: &str = "oidc";
/// The start of the description of a token that a person received from an [`OIDC`] auth method.
pub const SIGN_IN_DESCRIPTION_PREFIX: &str = "token created via OIDC login: ";
/// The type of auth methods that use Unix peer credentials. It is also the name of the built-in method of this type.
pub const UNIX: &str = "unix";
/// Maximum number of auth methods in a datacenter.
pub const METHODS_MAX: usize = 256;
/// Maximum number of binding rules in a datacenter. Each login evaluates all rules of its auth method.
pub const RULES_MAX: usize = 4096;
/// Maximum size of an auth method's configuration: enough for several public keys and CA certificates.
pub const CONFIG_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of namespace rules of an auth method.
pub const NAMESPACE_RULES_MAX: usize = 64;
pub const SELECTOR_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of a binding rule's bind name, including its template variables.
pub const BIND_NAME_BYTES_MAX: usize = 512;
/// Maximum length of the verified identity that is stored with a login token.
pub const SUBJECT_BYTES_MAX: usize = 256;
/// Maximum size of the verified attributes that are stored with a login token.
pub const ATTRIBUTES_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of login tokens per auth method, so that one method cannot fill the token table.
pub const LOGINS_PER_METHOD_MAX: usize = 50_000;
/// An identity with this many login tokens cannot use the last tenth of an auth method's limit.
pub const LOGINS_PER_SUBJECT_RESERVED: usize = 500;

/// An identity provider that is trusted to authenticate workloads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthMethod {
    /// The name, unique in the datacenter.
    pub name: Name,
    /// The auth method's type, such as `jwt`.
    pub kind: String,
    pub display_name: String,
    pub description: String,
    /// The TTL of login tokens. If `None`, a token expires one `LeafCertTTL` after the last certificate issued with it.
    pub max_token_ttl: Option<Duration>,
    /// Whether login tokens are valid in every datacenter. Only auth methods in the primary can be global.
    pub is_global: bool,
    /// The rules that choose the namespace of a login token. The first matching rule wins.
    pub namespace_rules: Vec<NamespaceRule>,
    /// The settings as a JSON object. The server that handles a login parses them.
    pub config: String,
    pub created: Revision,
    pub modified: Revision,
}

/// A rule that assigns matching logins to a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRule {
    /// The expression that selects logins. An empty selector matches all logins.
    pub selector: String,
    /// The namespace, which may contain variables such as `${value.team}`.
    pub namespace: String,
}

impl AuthMethod {
    /// Returns whether a login with this auth method created `token`. In a secondary, a token may instead come from the
    /// primary's auth method of the same name.
    ///
    /// A former primary keeps its auth methods for global tokens, but those tokens now belong to the new primary. If
    /// it extended its replica of one, the replica would outlive the original, and no datacenter could delete it.
    pub fn owns_token(&self, cluster: &ClusterState, token: &Token) -> bool {
        if self.is_global && cluster.disowns_global_logins() {
            return false;
        }

        token.auth_method.as_ref() == Some(&self.name) && token.is_local != self.is_global
    }
}

/// The kind of grant that a binding rule adds to a login token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BindKind {
    /// A service identity.
    Service,
    /// A node identity in this datacenter.
    Node,
    Role,
    Policy,
}

/// A rule that grants an identity, role or policy to the matching logins of an auth method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindingRule {
    pub id: Uuid,
    pub description: String,
    /// The name of the auth method.
    pub method: Name,
    /// The expression that selects logins. An empty selector matches all logins.
    pub selector: String,
    pub kind: BindKind,
    /// The name of the identity, role or policy to grant. It may contain variables such as `${value.service}`.
    pub name: String,
    pub created: Revision,
    pub modified: Revision,
}

impl BindingRule {
    /// Returns the part of the bind name before the slash, if there is one. It is a namespace or a template for one.
    pub fn namespace(&self) -> Option<&str> {
        self.name.split_once('/').map(|(namespace, _)| namespace)
    }
}

/// An identity, role or policy that a binding rule has granted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LoginGrant {
    Service(#[serde(deserialize_with = "service_name")] Name),
    Node(Name),
    Role(RoleId),
    Policy(PolicyId),
}

/// A verified login, with its token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLogin {
    pub token: Token,
    /// The verified identity, for the audit log.
    pub subject: String,
    pub login: Login,
}

/// The facts about a login that are needed to evaluate the binding rules again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The verified attributes as a JSON object, in the form that selectors and bind names use.
    pub attributes: String,
    /// The grants that the token has from binding rules. An operator may have given it others.
    pub grants: BTreeSet<LoginGrant>,
    /// The revision at which the binding rules last gave these grants.
    pub evaluated: Revision,
}

/// The auth methods and binding rules of a datacenter. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Logins {
    pub(crate) methods: OrdMap<Name, Arc<AuthMethod>>,
    pub(crate) rules: OrdMap<Uuid, Arc<BindingRule>>,
    /// For each auth method with a signer, the roots that its API server has stored in the ClusterTrustBundle.
    pub(crate) pod_bundles: OrdMap<Name, BTreeSet<KeyId>>,
}

/// The leader's report on the ClusterTrustBundle of an auth method's signer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodBundle {
    pub method: Name,
    /// The revision of the auth method whose settings the leader used.
    pub expected: Revision,
    /// The roots that the API server has stored, or `None` if the auth method has no signer.
    pub roots: Option<BTreeSet<KeyId>>,
}

impl Logins {
    pub fn method(&self, name: &Name) -> Option<&Arc<AuthMethod>> {
        self.methods.get(name)
    }

    /// Returns all auth methods, ordered by name.
    pub fn methods(&self) -> impl Iterator<Item = &Arc<AuthMethod>> {
        self.methods.values()
    }

    pub fn rule(&self, id: &Uuid) -> Option<&Arc<BindingRule>> {
        self.rules.get(id)
    }

    /// Returns all binding rules, ordered by ID.
    pub fn rules(&self) -> impl Iterator<Item = &Arc<BindingRule>> {
        self.rules.values()
    }

    /// Returns the binding rules of one auth method.
    pub fn rules_for_method<'a>(&'a self, method: &Name) -> impl Iterator<Item = &'a Arc<BindingRule>> + use<'a> {
        let method = method.clone();
        self.rules.values().filter(move |rule| rule.method == method)
    }
}
