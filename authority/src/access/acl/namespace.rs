//! Namespaces scope the names of a team's services, tokens, policies and roles. A namespace administrator cannot grant
//! permissions outside the namespace.
//!
//! A namespace is stored as a role that all of its tokens have, because its default policies act like a role. Tokens
//! have no stored namespace field, so they link that role instead, and namespaces replicate along with roles.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{Policy, Role, RoleId};
use crate::{
    spiffe::{DEFAULT_NAMESPACE, Name},
    time::Timestamp,
};

/// Maximum number of pairs in a namespace's `Meta`. This limit and the key and value length limits are the same as
/// Consul's.
pub const META_PAIRS_MAX: usize = 64;
/// Maximum length of a `Meta` key.
pub const META_KEY_BYTES_MAX: usize = 128;
/// Maximum length of a `Meta` value.
pub const META_VALUE_BYTES_MAX: usize = 512;

/// Returns how many records one namespace other than `default` may have in a table with this limit.
pub const fn share(limit: usize) -> usize {
    limit / 4
}

/// Returns how many records of a table with this limit are reserved for operators.
pub const fn reserve(limit: usize) -> usize {
    limit / 10
}

/// The number of records in each namespace other than `default`. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamespaceCounts(OrdMap<String, usize>);

impl NamespaceCounts {
    pub(crate) fn get(&self, namespace: &str) -> usize {
        self.0.get(namespace).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, namespace: &str, change: isize) {
        match self.get(namespace).saturating_add_signed(change) {
            _ if namespace == DEFAULT_NAMESPACE => None,
            0 => self.0.remove(namespace),
            count => self.0.insert(namespace.into(), count),
        };
    }
}

/// The namespace-specific fields of a role that represents a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// Roles from the `default` namespace that every token in this namespace also has.
    pub roles: Vec<RoleId>,
    /// Arbitrary user-defined metadata.
    pub meta: BTreeMap<String, String>,
    /// Set if the namespace has been deleted and its name cannot be reused yet.
    pub deletion: Option<Deletion>,
}

/// The tombstone of a deleted namespace. Certificates that name the namespace may still be in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The time of deletion. Set by the state machine.
    pub at: Timestamp,
    /// The datacenters that have not confirmed the deletion yet.
    pub unconfirmed: BTreeSet<Name>,
    /// The time at which the namespace's last certificate has expired. `None` while some datacenter may still issue
    /// certificates for the namespace.
    pub free_at: Option<Timestamp>,
}

/// Splits the stored name of a policy or role, such as `team-a/readers`, into its namespace and local name. A name
/// without a prefix is in `default`.
pub fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((DEFAULT_NAMESPACE, name))
}

/// Returns the name under which a policy or role in `namespace` is stored.
pub fn join(namespace: &Name, name: &str) -> String {
    if namespace.is_default() { name.to_owned() } else { format!("{namespace}/{name}") }
}

/// Returns the name under which the namespace's own record is stored. No ordinary role can have this name.
pub fn record_name(namespace: &str) -> String {
    format!("{namespace}/")
}

impl Policy {
    /// Returns the namespace that contains this policy.
    pub fn namespace(&self) -> &str {
        split(&self.name).0
    }
}

impl Role {
    /// Returns the namespace that contains this role, or the namespace that the role represents.
    pub fn namespace(&self) -> &str {
        split(&self.name).0
    }

    /// Returns whether this role represents a namespace that has not been deleted.
    pub fn is_live_namespace(&self) -> bool {
        self.of_namespace.as_ref().is_some_and(|namespace| namespace.deletion.is_none())
    }
}
