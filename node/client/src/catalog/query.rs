//! The requests and responses of Consul's routes for prepared queries.

use carrack_authority::{
    catalog::{PreparedQuery, QueryTarget},
    spiffe::{Name, SpiffeError},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::HealthEntry;
use crate::value::{Ignored, Unsupported};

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
    /// Must be empty.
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
    pub near: Unsupported,
    pub tags: Unsupported,
    pub node_meta: Unsupported,
    pub service_meta: Unsupported,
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
    /// Must be 0, because carrack does not measure network distance.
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
    #[serde(rename = "Type")]
    pub kind: Unsupported,
    pub regexp: Unsupported,
    pub remove_empty_tags: Unsupported,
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
    /// The service's namespace. It is always present, so that sending the query back cannot select another service.
    pub namespace: String,
    /// Whether instances with a warning are omitted.
    pub only_passing: bool,
    /// Whether the query selects the instances that accept mTLS for the service.
    pub connect: bool,
    /// Where the query looks if this datacenter has no healthy instance.
    pub failover: QueryFailover,
}

/// The failover settings of a stored query.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct QueryFailover {
    /// The datacenters to try, in order.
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
        let target = &query.target;
        let service = QueryService {
            service: target.service.local().into(),
            namespace: target.service.namespace().into(),
            only_passing: target.only_passing,
            connect: target.connect,
            failover: QueryFailover { datacenters: target.failover.iter().map(Name::to_string).collect() },
        };

        Self {
            id: query.id.0.to_string(),
            name: query.name.as_ref().map(Name::to_string).unwrap_or_default(),
            service,
            create_index: query.created.0,
            modify_index: query.modified.0,
        }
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
