//! The bodies of the routes for servers, agents, their one-time tokens, and cluster time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::{GoDuration, Secret, is_default};

/// The body of a request that has no fields.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
pub struct EmptyRequest {}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct JoinTokenRequest {
    /// Required: the only server or agent that can join with the token.
    pub node_name: Option<String>,
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
}

/// A one-time token with which a server or an agent joins.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct JoinToken {
    pub token: Secret,
    pub node_name: String,
    pub expires_at: String,
    /// The command to run on the new node.
    pub command: Secret,
    /// Present if the token would replace an agent that has already joined.
    #[serde(skip_serializing_if = "is_default")]
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeadershipTransfer {
    pub success: bool,
    pub leader: String,
}

/// Issuance and denials per minute, for the last hour.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct Activity {
    pub time: String,
    pub issued: Vec<u64>,
    pub denied_connections: Vec<u64>,
    pub denied_requests: Vec<u64>,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct SignInLink {
    #[serde(rename = "ID")]
    pub id: String,
    pub expires_at: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct SignInRequest {
    /// The ID of a sign-in link, which then cannot be used again.
    pub link: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AgentEntry {
    pub node_name: String,
    pub joined_at: String,
    /// Whether the agent has an open stream to the server that handled this request. Each agent is connected to only
    /// one server.
    pub connected_here: bool,
    /// The revision of the trust bundle that the agent uses. Known only if the agent is connected to this server.
    pub bundle_revision: Option<u64>,
    /// The feature level that the agent supports. Data that requires a higher level is not sent to it.
    pub feature_level: u32,
}

/// The cluster time, compared with the servers' clocks.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClockStatus {
    pub log_time: String,
    /// The time on the clocks of a majority of the voters, if they agree.
    pub servers_time: Option<String>,
    /// How far the cluster time is ahead of the servers' clocks, as last recorded. Certificate validity dates take this
    /// offset into account.
    pub ahead_seconds: u64,
    /// How far the cluster time is ahead of the servers' clocks as measured now, if the clocks agree. The leader
    /// records this offset within seconds.
    pub measured_ahead_seconds: Option<u64>,
    pub voters: usize,
    /// The number of voters that reported their clock.
    #[serde(rename = "Answered")]
    pub responding: usize,
    pub is_issuing_stopped: bool,
    /// The clock of each server that responded.
    pub servers: Vec<ServerClockEntry>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerClockEntry {
    pub node_name: String,
    pub time: String,
    /// Whether this clock differs by more than 5 s from the clocks of the majority.
    pub is_wrong: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnusedTokenEntry {
    #[serde(rename = "ID")]
    pub id: String,
    /// `join`, `federation` or `agent`.
    pub kind: String,
    /// The server, datacenter or host that may join with the token.
    pub name: String,
    pub expires_at: String,
    pub create_index: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RaftConfiguration {
    pub servers: Vec<RaftServer>,
    pub index: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RaftServer {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub leader: bool,
    pub protocol_version: String,
    pub voter: bool,
    pub last_index: Option<u64>,
}

/// A link that signs in to the web UI once.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UiLink {
    /// The link's path. The server does not know the address at which the user reaches it.
    pub path: String,
    pub expires_at: String,
}
