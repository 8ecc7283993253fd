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
    /// Required. The name under which the server or agent joins.
    pub node_name: Option<String>,
    /// The token's lifetime, from `1s` to `168h`. Default: `1h`.
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
}

/// A one-time token with which a server or an agent joins.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct JoinToken {
    /// The token. It cannot be read again, because the servers store only its hash.
    pub token: Secret,
    pub node_name: String,
    pub expires_at: String,
    /// The command line that joins with the token.
    pub command: Secret,
    /// Set if an agent token would replace an existing agent with the same name.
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
    /// The end of the last minute. Each list has 60 counts, oldest first.
    pub time: String,
    /// The certificates that the datacenter has issued.
    pub issued: Vec<u64>,
    /// The connections that this server's agents have denied.
    pub denied_connections: Vec<u64>,
    /// The requests that this server has denied.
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
    /// The ID of a sign-in link, which this request spends.
    pub link: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AgentEntry {
    pub node_name: String,
    pub joined_at: String,
    /// Whether the agent is connected to the responding server. Each agent connects to only one server.
    pub connected_here: bool,
    /// The revision of the agent's trust bundle. `null` unless `ConnectedHere` is true.
    pub bundle_revision: Option<u64>,
    /// The feature level that the agent supports.
    pub feature_level: u32,
}

/// The cluster time, compared with the servers' clocks.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClockStatus {
    /// The current cluster time.
    pub log_time: String,
    /// The time on the clocks of a majority of the voters, or `null` if no majority agrees.
    pub servers_time: Option<String>,
    /// How far cluster time is ahead of the servers' clocks, as last recorded in the Raft log.
    pub ahead_seconds: u64,
    /// The same offset, measured for this request. An offset of up to 5 seconds is reported as 0.
    pub measured_ahead_seconds: Option<u64>,
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that reported their clock.
    #[serde(rename = "Answered")]
    pub responding: usize,
    /// Whether issuance has stopped because cluster time is more than 24 hours ahead.
    pub is_issuing_stopped: bool,
    /// The clock of each server that responded.
    pub servers: Vec<ServerClockEntry>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerClockEntry {
    pub node_name: String,
    pub time: String,
    /// Whether the clock differs from the majority by more than 5 seconds.
    pub is_wrong: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnusedTokenEntry {
    #[serde(rename = "ID")]
    pub id: String,
    /// `join`, `agent` or `federation`.
    pub kind: String,
    /// The server, agent or datacenter that the token admits.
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
