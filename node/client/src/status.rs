//! Response bodies of `/v1/carrack/status` and `/v1/carrack/members`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::federation::SecondaryEntry;

/// The response to `GET /v1/carrack/status`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct StatusResponse {
    pub datacenter: String,
    pub trust_domain: String,
    #[serde(default)]
    pub cluster_id: String,
    /// The id of the responding server.
    pub node_id: u64,
    /// The name of the responding server.
    pub node_name: String,
    /// The server's Raft role.
    pub role: String,
    /// The server's Raft term.
    pub term: u64,
    /// The current leader, as known to the server.
    pub leader: Option<LeaderEntry>,
    /// The last index in the server's Raft log.
    #[serde(default)]
    pub last_log_index: u64,
    /// The last index that the server knows to be committed.
    #[serde(default)]
    pub committed_index: u64,
    /// The last index that the server has applied.
    #[serde(default)]
    pub applied_index: u64,
    /// The last index in the server's latest snapshot.
    #[serde(default)]
    pub snapshot_index: u64,
    /// The snapshots that the server is currently sending or receiving.
    #[serde(default)]
    pub snapshot_transfers: Vec<SnapshotTransfer>,
    /// The cluster's feature level.
    #[serde(default)]
    pub feature_level: u32,
    /// The progress of a server upgrade, if one is in progress.
    pub upgrade: Option<UpgradeStatus>,
    /// The cluster time.
    #[serde(default)]
    pub log_time: String,
    /// Whether the leader has synchronized cluster time with the clocks of a majority.
    #[serde(default)]
    pub clock_ready: bool,
    /// Whether issuing is halted.
    #[serde(default)]
    pub halted: bool,
    /// The total number of leaves that were ever recorded.
    #[serde(default)]
    pub issuance_count: u64,
    /// The head of the issuance log's hash chain.
    #[serde(default)]
    pub issuance_head: String,
    /// The number of unexpired records in the issuance log.
    #[serde(default)]
    pub issuance_live: usize,
    /// The number of leaves that have not been superseded.
    #[serde(default)]
    pub current_leaves: usize,
    /// The servers of the datacenter.
    #[serde(default)]
    pub members: Vec<MemberEntry>,
    /// The status of replication from the primary. Present only in a secondary.
    pub secondary: Option<SecondaryEntry>,
    /// The progress of distributing the trust bundle to agents.
    pub bundle: Option<BundleStatus>,
    pub ca: Option<CaSummary>,
    /// The problems that need an operator's attention.
    #[serde(default)]
    pub problems: Vec<String>,
    /// The same problems, each with its code.
    #[serde(default)]
    pub problem_details: Vec<ProblemEntry>,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct ProblemEntry {
    /// The stable code, which names a section of the troubleshooting page.
    pub code: String,
    pub message: String,
}

/// The id and name of the Raft leader.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct LeaderEntry {
    pub node_id: u64,
    pub node_name: String,
}

/// The progress of distributing the trust bundle to agents.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct BundleStatus {
    /// The revision of the newest trust bundle.
    pub revision: u64,
    /// Each server's report on its agents.
    pub servers: Vec<BundleAcknowledgementEntry>,
}

/// One server's report of which trust bundle its agents have.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct BundleAcknowledgementEntry {
    pub node_name: String,
    /// The newest bundle revision that all of the server's agents have received.
    pub acknowledged: Option<u64>,
    /// The time of that acknowledgement.
    #[serde(rename = "ToldAt")]
    pub acknowledged_at: Option<String>,
    #[serde(default)]
    pub lagging_count: u64,
    /// The agents that do not have the newest bundle. The list may be truncated.
    #[serde(default)]
    pub lagging: Vec<String>,
}

/// The summary of the CA in a status response.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct CaSummary {
    /// Whether there is an active root and an issuer.
    #[serde(default)]
    pub initialized: bool,
    pub active_root_id: Option<String>,
    #[serde(default)]
    pub roots: Vec<RootSummary>,
    #[serde(default)]
    pub issuers: Vec<IssuerSummary>,
    /// The current error of a failing background task on the responding server, excluding tasks for logins.
    pub last_error: Option<String>,
}

/// The summary of a root in a status response.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RootSummary {
    pub id: String,
    /// `prepared`, `active` or `retired`.
    #[serde(default)]
    pub phase: String,
    /// The expiry time.
    #[serde(default)]
    pub not_after: String,
}

/// The summary of an issuer in a status response.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct IssuerSummary {
    pub id: String,
    /// The server that holds the issuer's key.
    #[serde(default)]
    pub node_name: String,
    /// The root that signed the issuer.
    #[serde(default)]
    pub root_id: String,
    #[serde(default)]
    pub not_before: String,
    /// The expiry time.
    #[serde(default)]
    pub not_after: String,
    #[serde(default)]
    pub phase: String,
}

/// A server in a list of members.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct MemberEntry {
    pub node_id: u64,
    pub node_name: String,
    /// The address at which other servers connect for Raft.
    #[serde(default)]
    pub raft_address: String,
    #[serde(default)]
    pub grpc_address: String,
    /// `leader`, `follower`, `learner`, `candidate` or `unknown`.
    #[serde(default)]
    pub role: String,
    /// Whether the server is a Raft voter.
    #[serde(default)]
    pub voter: bool,
    /// Whether the server is being removed.
    #[serde(default)]
    pub leaving: bool,
    /// The highest feature level that the server supports.
    #[serde(default)]
    pub feature_level: u32,
    /// The expiry time of the server's TLS certificate.
    pub certificate_expiry: Option<String>,
    /// Whether the responding server can reach this server.
    pub reachable: Option<bool>,
    /// The number of log entries by which the server lags behind the leader.
    pub replication_lag: Option<u64>,
    /// The accessor id of the ACL token that created the server's join token, if it was recorded.
    pub admitted_by: Option<String>,
}

/// A snapshot transfer in progress.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct SnapshotTransfer {
    /// The sending server.
    pub from_node: String,
    /// The receiving server.
    pub to_node: String,
    /// The last log index in the snapshot.
    pub last_index: u64,
    /// The bytes sent so far, or received so far if the responding server is the receiver.
    pub bytes: u64,
    /// The size of the snapshot. Only the sender knows it.
    pub bytes_total: Option<u64>,
    /// The time since the transfer started.
    pub seconds: u64,
}

/// The progress of a rolling upgrade.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct UpgradeStatus {
    /// The cluster's current feature level.
    pub feature_level: u32,
    /// The highest feature level that any server supports.
    pub newest_feature_level: u32,
    /// Whether the cluster's feature level can be raised now.
    pub can_finish: bool,
    /// The servers that do not support `newest_feature_level`.
    #[serde(default)]
    pub older_servers: Vec<OlderServer>,
}

/// A server that does not support the newest feature level in the cluster.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct OlderServer {
    pub node_name: String,
    /// The highest feature level that the server supports.
    pub feature_level: u32,
}
