//! The bodies of the routes for servers, agents, their one-time tokens, and cluster time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::{GoDuration, Secret, is_default};

/// The body of a request that has no fields.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
pub struct EmptyRequest {}

/// A request for a one-time token with which a server or an agent joins.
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
    /// The name under which the server or agent joins.
    pub node_name: String,
    /// When the token expires, in RFC 3339 format.
    pub expires_at: String,
    /// The command line that joins with the token.
    pub command: Secret,
    /// Set if an agent token would replace an existing agent with the same name.
    #[serde(skip_serializing_if = "is_default")]
    pub warning: Option<String>,
}

/// The result of a transfer of Raft leadership.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeadershipTransfer {
    /// Always `true`, because a failed transfer has an error status.
    pub success: bool,
    /// The name of the leader after the transfer.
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

/// A link that signs in to the web UI once.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct SignInLink {
    /// The value to send as `Link` to `POST /v1/carrack/ui/sign-in`.
    #[serde(rename = "ID")]
    pub id: String,
    /// When the link expires, in RFC 3339 format. A link is valid for 15 minutes.
    pub expires_at: String,
}

/// A sign-in to the web UI, to be recorded in the audit log.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct SignInRequest {
    /// The ID of a sign-in link, which this request spends.
    pub link: Option<String>,
}

/// An agent that has joined the datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AgentEntry {
    /// The name under which the agent joined.
    pub node_name: String,
    /// When the agent joined, in RFC 3339 format.
    pub joined_at: String,
    /// Whether the agent is connected to the responding server. Each agent connects to only one server.
    pub connected_here: bool,
    /// The revision of the agent's trust bundle. `null` unless `ConnectedHere` is true.
    pub bundle_revision: Option<u64>,
    /// The feature level that the agent supports.
    pub feature_level: u32,
    /// The pod of a pod agent, as `namespace/name`. Omitted for other agents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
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

/// The reading of one server's clock.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerClockEntry {
    /// The server's name, which is unique in its datacenter.
    pub node_name: String,
    /// The time on the server's own clock, in RFC 3339 format.
    pub time: String,
    /// Whether the clock differs from the majority by more than 5 seconds.
    pub is_wrong: bool,
}

/// A one-time token that has not been used yet.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnusedTokenEntry {
    /// The ID with which the token can be revoked. It cannot be used to join.
    #[serde(rename = "ID")]
    pub id: String,
    /// `join`, `agent` or `federation`.
    pub kind: String,
    /// The server, agent or datacenter that the token admits.
    pub name: String,
    /// When the token expires, in RFC 3339 format.
    pub expires_at: String,
    /// The Raft index at which the token was created.
    pub create_index: u64,
}

/// The members of the Raft cluster, in Consul's format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RaftConfiguration {
    /// The voters and the learners.
    pub servers: Vec<RaftServer>,
    /// The last Raft index that the responding server has applied.
    pub index: u64,
}

/// A member of the Raft cluster, in Consul's format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RaftServer {
    /// The server's node ID, as a decimal string.
    #[serde(rename = "ID")]
    pub id: String,
    /// The server's node name.
    pub node: String,
    /// The server's Raft address, as `HOST:PORT`.
    pub address: String,
    /// Whether the responding server knows this server as the leader.
    pub leader: bool,
    /// Always `3`, for compatibility with Consul.
    pub protocol_version: String,
    /// Whether the server counts toward the quorum.
    pub voter: bool,
    /// The index of the server's last log entry, or `null` if it is unknown. Only the leader knows this for other
    /// servers.
    pub last_index: Option<u64>,
}

/// A link that signs in to the web UI once.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UiLink {
    /// The link's path. The server does not know the address at which the user reaches it.
    pub path: String,
    /// When the link expires, in RFC 3339 format.
    pub expires_at: String,
}
