//! The responses in which a server or an agent describes itself.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::is_default;

/// A node in Consul's format. A token without `agent:read` gets only `Config.Datacenter`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct AgentSelf {
    pub config: AgentSelfConfig,
    #[serde(skip_serializing_if = "is_default")]
    pub member: Option<GossipMember>,
    /// Statistics grouped by subsystem.
    #[serde(skip_serializing_if = "is_default")]
    pub stats: Option<BTreeMap<String, BTreeMap<String, String>>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AgentSelfConfig {
    pub datacenter: String,
    #[serde(skip_serializing_if = "is_default")]
    pub primary_datacenter: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub node_name: Option<String>,
    /// Only servers have a node ID.
    #[serde(rename = "NodeID", skip_serializing_if = "is_default")]
    pub node_id: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub server: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub version: Option<String>,
}

/// A node in the format of a Consul gossip member.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct GossipMember {
    pub name: String,
    pub addr: String,
    pub port: u16,
    pub tags: BTreeMap<String, String>,
    pub status: u8,
    pub protocol_min: u8,
    pub protocol_max: u8,
    pub protocol_cur: u8,
    pub delegate_min: u8,
    pub delegate_max: u8,
    pub delegate_cur: u8,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AgentCacheStatus {
    pub node_name: String,
    pub datacenter: String,
    /// The server that the agent is connected to.
    pub server: Option<String>,
    /// The time since the last contact with a server.
    #[serde(rename = "SilentSeconds")]
    pub last_contact_seconds_ago: Option<u64>,
    /// The reason why the agent is not connected, or why its last attempt failed.
    #[serde(rename = "Trouble")]
    pub error: Option<String>,
    /// The reason why the agent currently refuses requests.
    pub not_serving: Option<String>,
    /// How long the agent serves cached data after its last contact with a server. Omitted if there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub staleness_max_seconds: Option<u64>,
    pub bundle_revision: Option<u64>,
    pub roots: usize,
    pub tokens: usize,
    pub leaves: Vec<CachedLeaf>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CachedLeaf {
    pub service: String,
    #[serde(rename = "AccessorID")]
    pub accessor: String,
    pub serial_number: String,
    pub valid_before: String,
    pub renews_at: String,
    pub failed_renewals: u32,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct MetricsSummary {
    pub timestamp: String,
    pub gauges: Vec<GaugeEntry>,
    /// Always empty.
    pub points: Vec<GaugeEntry>,
    pub counters: Vec<CounterEntry>,
    pub samples: Vec<SampleEntry>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct GaugeEntry {
    pub name: String,
    pub value: f64,
    pub labels: BTreeMap<String, String>,
}

/// A counter in Consul's format. The statistics assume that every increment is 1.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CounterEntry {
    pub name: String,
    pub count: f64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    pub mean: f64,
    pub stddev: f64,
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct SampleEntry {
    pub name: String,
    pub count: f64,
    pub sum: f64,
    pub mean: f64,
    pub labels: BTreeMap<String, String>,
}
