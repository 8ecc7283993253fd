//! Prepared queries, which give a name to a service and its failover datacenters.
//!
//! Unlike an address, a query is more than a hint: its author chooses the identity that its clients accept.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{InstanceFilter, QueryTemplate};
use crate::{
    command::Command,
    id::Revision,
    spiffe::{Name, service_name},
    state::StateRecord,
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

/// One service, and the datacenters in which a query looks for its instances.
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

/// The instances that a query selects for one name, after its template and its nearest datacenters are expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedQuery {
    pub target: QueryTarget,
    pub filter: InstanceFilter,
}

impl From<QueryTarget> for ResolvedQuery {
    fn from(target: QueryTarget) -> Self {
        Self { target, filter: InstanceFilter::default() }
    }
}

/// The service that a query selects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryService {
    Fixed(#[serde(deserialize_with = "service_name")] Name),
    /// The query's name is a prefix, and the requested name determines the service.
    Template(QueryTemplate),
}

/// The contents of a query, as its author wrote them. See [`QueryTarget`] for the fields that it shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryDefinition {
    pub service: QueryService,
    pub only_passing: bool,
    pub connect: bool,
    /// The number of nearest datacenters to try before those in `failover`.
    pub nearest: u8,
    pub failover: Vec<Name>,
    /// In a template, its tags and values can contain variables.
    pub filter: InstanceFilter,
    /// Whether the instances on the caller's own node are listed first.
    pub is_near_agent: bool,
}

impl From<QueryTarget> for QueryDefinition {
    fn from(QueryTarget { service, only_passing, connect, failover }: QueryTarget) -> Self {
        let service = QueryService::Fixed(service);
        Self { service, only_passing, connect, nearest: 0, failover, filter: Default::default(), is_near_agent: false }
    }
}

impl QueryDefinition {
    /// Returns the namespace of every service that the query can select.
    pub fn namespace(&self) -> &str {
        match &self.service {
            QueryService::Fixed(service) => service.namespace(),
            QueryService::Template(template) => template.namespace.as_str(),
        }
    }

    /// Returns the service without its namespace. For a template, it can contain variables.
    pub fn local_service(&self) -> &str {
        match &self.service {
            QueryService::Fixed(service) => service.local(),
            QueryService::Template(template) => &template.service,
        }
    }

    pub const fn template(&self) -> Option<&QueryTemplate> {
        match &self.service {
            QueryService::Fixed(_) => None,
            QueryService::Template(template) => Some(template),
        }
    }

    /// Returns the definition in the form of feature level 5, unless that would lose a part of it.
    pub fn to_basic(&self) -> Option<QueryTarget> {
        let Self { service, only_passing, connect, nearest, failover, filter, is_near_agent } = self.clone();
        let QueryService::Fixed(service) = service else { return None };

        let is_basic = nearest == 0 && filter.is_empty() && !is_near_agent;
        is_basic.then_some(QueryTarget { service, only_passing, connect, failover })
    }
}

/// A stored query. It belongs to one datacenter and to no namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "ExtendedQuery")]
pub struct PreparedQuery {
    pub id: QueryId,
    /// Unique ignoring case, and never in the form of an ID. A template without a name matches every name.
    pub name: Option<Name>,
    pub definition: QueryDefinition,
    pub created: Revision,
    pub modified: Revision,
}

/// The stored form of a query that feature level 5 can express.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "PreparedQuery")]
pub struct BasicQuery {
    pub id: QueryId,
    pub name: Option<Name>,
    pub target: QueryTarget,
    pub created: Revision,
    pub modified: Revision,
}

impl From<BasicQuery> for PreparedQuery {
    fn from(BasicQuery { id, name, target, created, modified }: BasicQuery) -> Self {
        Self { id, name, definition: target.into(), created, modified }
    }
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

    pub const fn is_template(&self) -> bool {
        self.definition.template().is_some()
    }

    /// Returns whether no datacenter can have both queries, because one name would select either.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let matches_names = |query: &Self| query.name.is_some() || query.is_template();
        matches_names(self) && matches_names(other) && self.acl_name().eq_ignore_ascii_case(other.acl_name())
    }

    pub(crate) fn to_basic(&self) -> Option<BasicQuery> {
        let Self { id, name, definition, created, modified } = self;
        let target = definition.to_basic()?;
        Some(BasicQuery { id: *id, name: name.clone(), target, created: *created, modified: *modified })
    }

    /// Returns the oldest kind of record that can hold the query.
    pub(crate) fn into_record(self: Arc<Self>) -> StateRecord {
        match self.to_basic() {
            Some(basic) => StateRecord::Query(Arc::new(basic)),
            None => StateRecord::ExtendedQuery(self),
        }
    }
}

/// Creates or replaces a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryWrite {
    pub id: QueryId,
    pub name: Option<Name>,
    pub definition: QueryDefinition,
    /// The revision of the query that is replaced, or zero for a new one.
    pub based_on: Revision,
}

/// Chooses the oldest command that can express the write, so that a basic query still needs only feature level 5.
impl From<QueryWrite> for Command {
    fn from(write: QueryWrite) -> Self {
        match write.definition.to_basic() {
            Some(target) => Self::PutQuery { id: write.id, name: write.name, target, based_on: write.based_on },
            None => Self::PutExtendedQuery(Box::new(write)),
        }
    }
}
