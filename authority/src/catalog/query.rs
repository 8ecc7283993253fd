//! Prepared queries, which give a name to a service and its failover datacenters.
//!
//! Unlike an address, a query is more than a hint: its author chooses the identity that its clients accept.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    id::Revision,
    spiffe::{Name, service_name},
};

/// Maximum number of prepared queries in a datacenter.
pub const QUERIES_MAX: usize = 1_024;
/// A proxy's upstream has at most eight datacenters, and the first one is the local datacenter.
pub const FAILOVER_DATACENTERS_MAX: usize = 7;

/// The random ID of a prepared query. It is not a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QueryId(pub Uuid);

impl QueryId {
    /// Returns whether a name has the form of a hyphenated UUID. `State::apply` calls this, so it does not use the
    /// library's parser, which an upgrade could change.
    pub(crate) fn matches_syntax(name: &Name) -> bool {
        let groups = || name.as_str().split('-');
        groups().map(str::len).eq([8, 4, 4, 4, 12])
            && groups().flat_map(str::bytes).all(|byte| byte.is_ascii_hexdigit())
    }
}

impl fmt::Display for QueryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The instances that a prepared query selects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryTarget {
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// Whether instances with a warning are omitted, in addition to critical ones.
    pub only_passing: bool,
    /// Whether the query selects the instances that accept mTLS for the service, instead of those with its name.
    pub connect: bool,
    /// The datacenters to try after the local one, in order. They do not have to be federated yet.
    pub failover: Vec<Name>,
}

/// A stored query. It belongs to one datacenter and to no namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparedQuery {
    pub id: QueryId,
    /// Unique ignoring case, and never in the form of an ID.
    pub name: Option<Name>,
    pub target: QueryTarget,
    pub created: Revision,
    pub modified: Revision,
}

impl PreparedQuery {
    /// Returns the name that `query` rules match, which is empty for an unnamed query.
    pub fn acl_name(&self) -> &str {
        self.name.as_ref().map_or("", Name::as_str)
    }

    /// Returns the name, or the ID of an unnamed query.
    pub fn label(&self) -> String {
        self.name.as_ref().map_or_else(|| self.id.to_string(), Name::to_string)
    }

    /// Compares names ignoring case.
    pub(crate) fn has_name(&self, name: &Name) -> bool {
        self.name.as_ref().is_some_and(|own| own.as_str().eq_ignore_ascii_case(name.as_str()))
    }
}
