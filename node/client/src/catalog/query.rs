//! The requests and responses of Consul's routes for prepared queries.

use std::collections::BTreeMap;

use carrack_authority::{
    catalog::{PreparedQuery, QueryTarget, ResolvedQuery},
    spiffe::{Name, SpiffeError},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::HealthEntry;
use crate::value::{Ignored, Unsupported, is_default, or_empty};

/// The only value of `Template.Type`.
pub const NAME_PREFIX_MATCH: &str = "name_prefix_match";
/// The only value of `Service.Near`.
pub const NEAR_AGENT: &str = "_agent";

/// The definition of a prepared query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryRequest {
    /// Must be empty for a new query. In an update, it must be empty or match the path.
    #[serde(rename = "ID")]
    pub id: Option<String>,
    /// A name that is unique in the datacenter, ignoring case. A query without one is executed by its ID.
    pub name: Option<String>,
    /// Required. The instances that the query selects.
    pub service: QueryServiceRequest,
    /// Must be empty.
    #[serde(rename = "DNS")]
    pub dns: QueryDnsRequest,
    /// Makes `Name` a prefix. `Service.Service`, its tags and its metadata values can then contain variables.
    pub template: QueryTemplateRequest,
    pub session: Unsupported,
    pub token: Unsupported,
    pub create_index: Ignored,
    pub modify_index: Ignored,
}

/// The instances that a prepared query selects.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryServiceRequest {
    /// Required. The service, as `web` or `NAMESPACE/web`.
    pub service: String,
    /// The service's namespace. The default is the request's.
    pub namespace: Option<String>,
    /// Whether to omit instances with a warning. Critical instances are always omitted.
    pub only_passing: bool,
    /// Whether to select the instances that accept mTLS for the service.
    pub connect: bool,
    /// Where to look if this datacenter has no healthy instance.
    pub failover: QueryFailoverRequest,
    /// `_agent` lists the instances on the caller's own node first.
    #[serde(deserialize_with = "or_empty")]
    #[schemars(with = "Value")]
    pub near: Option<String>,
    /// A list of the tags that an instance must have. It must lack a tag that starts with `!`.
    #[serde(deserialize_with = "or_empty")]
    #[schemars(with = "Value")]
    pub tags: Vec<String>,
    /// An object with the metadata that an instance must have.
    #[serde(deserialize_with = "or_empty")]
    #[schemars(with = "Value")]
    pub service_meta: BTreeMap<String, String>,
    pub node_meta: Unsupported,
    #[serde(rename = "IgnoreCheckIDs")]
    pub ignore_check_ids: Unsupported,
    pub sameness_group: Unsupported,
    pub partition: Unsupported,
    pub peer: Unsupported,
}

/// The failover settings of a prepared query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryFailoverRequest {
    /// The datacenters to try, in order.
    pub datacenters: Vec<String>,
    /// The number of nearest datacenters to try before those in `Datacenters`.
    pub nearest_n: u32,
    pub targets: Unsupported,
}

/// Consul's DNS settings. Its Go client always sends this object.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct QueryDnsRequest {
    #[serde(rename = "TTL")]
    pub ttl: Unsupported,
}

/// Consul's template settings. Its Go client always sends this object.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryTemplateRequest {
    /// `name_prefix_match`, or empty for a query that is not a template.
    #[serde(rename = "Type", deserialize_with = "or_empty")]
    #[schemars(with = "Value")]
    pub kind: String,
    /// A regular expression for the requested name. `${match(N)}` refers to its groups.
    #[serde(deserialize_with = "or_empty")]
    #[schemars(with = "Value")]
    pub regexp: String,
    /// With `true`, a tag that expands to nothing is removed. Otherwise it matches no instance.
    #[serde(deserialize_with = "or_empty")]
    #[schemars(with = "Value")]
    pub remove_empty_tags: bool,
}

/// The template of a stored query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryTemplateSettings {
    /// Always `name_prefix_match`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// A regular expression for the requested name. `${match(N)}` refers to its groups.
    pub regexp: String,
    /// Whether a tag that expands to nothing is removed. Otherwise it matches no instance.
    pub remove_empty_tags: bool,
}

/// The response to the creation of a prepared query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct CreatedQuery {
    /// The query's UUID.
    #[serde(rename = "ID")]
    pub id: String,
}

/// A stored prepared query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryEntry {
    /// The query's UUID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The query's name. Empty if it has none.
    pub name: String,
    /// The instances that the query selects.
    pub service: QueryService,
    /// Absent unless the query is a template.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub template: Option<QueryTemplateSettings>,
    /// The Raft index at which the query was created.
    pub create_index: u64,
    /// The Raft index of the last change to the query.
    pub modify_index: u64,
}

/// The instances that a stored query selects.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryService {
    /// The service name, without its namespace.
    pub service: String,
    /// The service's namespace.
    pub namespace: String,
    /// Whether instances with a warning are omitted.
    pub only_passing: bool,
    /// Whether the query selects the instances that accept mTLS for the service.
    pub connect: bool,
    /// Where the query looks if this datacenter has no healthy instance.
    pub failover: QueryFailover,
    /// `_agent`, or absent.
    #[serde(skip_serializing_if = "is_default")]
    pub near: String,
    /// The tags that an instance must have, or must lack.
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The metadata that an instance must have.
    #[serde(skip_serializing_if = "is_default")]
    pub service_meta: BTreeMap<String, String>,
}

/// The failover settings of a stored query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryFailover {
    /// The datacenters to try, in order.
    pub datacenters: Vec<String>,
    /// The number of nearest datacenters to try before those in `Datacenters`. Absent if it is 0.
    #[serde(skip_serializing_if = "is_default")]
    pub nearest_n: u8,
}

/// The query that a name selects.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryExplanation {
    /// The query, with the variables of a template expanded.
    pub query: QueryEntry,
    /// The failover datacenters in their current order, including the nearest ones.
    pub datacenters: Vec<String>,
}

/// The result of executing a prepared query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryResult {
    /// The service name, without its namespace.
    pub service: String,
    /// The service's namespace.
    pub namespace: String,
    /// The healthy instances, in random order.
    pub nodes: Vec<HealthEntry>,
    /// The datacenter of the instances, or the last one tried if there are none.
    pub datacenter: String,
    /// The number of other datacenters that were tried.
    pub failovers: usize,
}

impl From<&PreparedQuery> for QueryEntry {
    fn from(query: &PreparedQuery) -> Self {
        let definition = &query.definition;
        let datacenters = definition.failover.iter().map(Name::to_string).collect();
        let service = QueryService {
            service: definition.local_service().into(),
            namespace: definition.namespace().into(),
            only_passing: definition.only_passing,
            connect: definition.connect,
            failover: QueryFailover { datacenters, nearest_n: definition.nearest },
            near: if definition.is_near_agent { NEAR_AGENT.into() } else { String::new() },
            tags: definition.filter.tags.clone(),
            service_meta: definition.filter.meta.iter().cloned().collect(),
        };

        let template = definition.template().map(|template| QueryTemplateSettings {
            kind: NAME_PREFIX_MATCH.into(),
            regexp: template.regexp.clone(),
            remove_empty_tags: template.removes_empty_tags,
        });

        Self {
            id: query.id.0.to_string(),
            name: query.name.as_ref().map(Name::to_string).unwrap_or_default(),
            service,
            template,
            create_index: query.created.0,
            modify_index: query.modified.0,
        }
    }
}

impl QueryExplanation {
    pub fn new(query: &PreparedQuery, ResolvedQuery { target, filter }: ResolvedQuery) -> Self {
        let mut expanded = query.clone();
        expanded.definition.service = carrack_authority::catalog::QueryService::Fixed(target.service);
        expanded.definition.filter = filter;

        Self {
            query: QueryEntry { service: QueryEntry::from(&expanded).service, ..query.into() },
            datacenters: target.failover.iter().map(Name::to_string).collect(),
        }
    }
}

impl QueryService {
    pub fn has_filter(&self) -> bool {
        !self.tags.is_empty() || !self.service_meta.is_empty()
    }
}

impl TryFrom<&QueryService> for QueryTarget {
    type Error = SpiffeError;

    fn try_from(entry: &QueryService) -> Result<Self, SpiffeError> {
        let namespace = Name::parse_namespace(&entry.namespace)?;
        let failover = entry.failover.datacenters.iter().map(|datacenter| Name::parse("datacenter", datacenter));

        Ok(Self {
            service: Name::parse("service", &entry.service)?.within(&namespace),
            only_passing: entry.only_passing,
            connect: entry.connect,
            failover: failover.collect::<Result<_, _>>()?,
        })
    }
}
