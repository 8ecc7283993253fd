//! Response bodies of `/v1/carrack/status` and `/v1/carrack/members`.

use serde::{Deserialize, Serialize};

use super::federation::SecondaryEntry;

/// `GET /v1/carrack/status`
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Status {
    /// The datacenter.
    pub datacenter: String,
    /// The trust domain.
    pub trust_domain: String,
    /// The cluster's id.
    #[serde(default)]
    pub cluster_id: String,
    /// The id of the server that answered.
    pub node_id: u64,
    /// The name of the server that answered.
    pub node_name: String,
    /// Its role.
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The leader it knows.
    pub leader: Option<Leader>,
    /// The last index in its log.
    #[serde(default)]
    pub last_log_index: u64,
    /// The last committed index it knows.
    #[serde(default)]
    pub committed_index: u64,
    /// The last index it applied.
    #[serde(default)]
    pub applied_index: u64,
    /// The index of its last snapshot.
    #[serde(default)]
    pub snapshot_index: u64,
    /// The snapshots that are on their way to or from the server that answered.
    #[serde(default)]
    pub snapshot_transfers: Vec<SnapshotTransfer>,
    /// The cluster's feature level.
    #[serde(default)]
    pub feature_level: u32,
    /// The upgrade of servers that is under way.
    pub upgrade: Option<UpgradeStatus>,
    /// The log's time.
    #[serde(default)]
    pub log_time: String,
    /// Whether the leader has taken the clock of a majority.
    #[serde(default)]
    pub clock_ready: bool,
    /// Whether issuing is halted.
    #[serde(default)]
    pub halted: bool,
    /// How many leaves were ever recorded.
    #[serde(default)]
    pub issuance_count: u64,
    /// The head of the issuance log's hash chain.
    #[serde(default)]
    pub issuance_head: String,
    /// Unexpired records.
    #[serde(default)]
    pub issuance_live: usize,
    /// Leaves that nothing supersedes.
    #[serde(default)]
    pub current_leaves: usize,
    /// The servers.
    #[serde(default)]
    pub members: Vec<MemberEntry>,
    /// In a secondary: how it stands with the primary.
    pub secondary: Option<SecondaryEntry>,
    /// What agents have of the bundle.
    pub bundle: Option<BundleStatus>,
    /// The CA.
    pub ca: Option<CaSummary>,
    /// What an operator should look at.
    #[serde(default)]
    pub problems: Vec<String>,
}

/// A server's id and name.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Leader {
    /// The id.
    pub node_id: u64,
    /// The name.
    pub node_name: String,
}

/// What agents have of the roots that verifiers trust.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct BundleStatus {
    /// The revision of the newest one.
    pub revision: u64,
    /// What the servers said of their agents.
    pub servers: Vec<Acknowledgement>,
}

/// What a server said of its agents.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Acknowledgement {
    /// The name.
    pub node_name: String,
    /// The newest bundle of which it said that all of its agents have it.
    pub acknowledged: Option<u64>,
    pub told_at: Option<String>,
    #[serde(default)]
    pub lagging_count: u64,
    /// The first of the agents that lag.
    #[serde(default)]
    pub lagging: Vec<String>,
}

/// The CA in a status.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CaSummary {
    /// Whether there is an active root and an issuer.
    #[serde(default)]
    pub initialized: bool,
    /// The active root's id.
    pub active_root_id: Option<String>,
    /// The roots.
    #[serde(default)]
    pub roots: Vec<RootSummary>,
    /// The issuers.
    #[serde(default)]
    pub issuers: Vec<IssuerSummary>,
    /// The last failure of what leads the CA.
    pub last_error: Option<String>,
}

/// A root in a status.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct RootSummary {
    /// The id.
    pub id: String,
    /// prepared, active or retired.
    #[serde(default)]
    pub phase: String,
    /// Its end.
    #[serde(default)]
    pub not_after: String,
}

/// An issuer in a status.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct IssuerSummary {
    /// The id.
    pub id: String,
    /// The server that holds its key.
    #[serde(default)]
    pub node_name: String,
    /// The root that signed it.
    #[serde(default)]
    pub root_id: String,
    /// Its end.
    #[serde(default)]
    pub not_after: String,
    /// Its phase.
    #[serde(default)]
    pub phase: String,
}

/// A server, as lists show it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct MemberEntry {
    /// The id.
    pub node_id: u64,
    /// The name.
    pub node_name: String,
    /// Where other servers reach it.
    #[serde(default)]
    pub raft_address: String,
    #[serde(default)]
    pub grpc_address: String,
    /// leader, follower, learner, candidate or unknown.
    #[serde(default)]
    pub role: String,
    /// Whether it votes.
    #[serde(default)]
    pub voter: bool,
    /// Whether it is being removed.
    #[serde(default)]
    pub leaving: bool,
    /// The highest feature level it supports.
    #[serde(default)]
    pub feature_level: u32,
    /// The end of its server certificate.
    pub certificate_expiry: Option<String>,
    /// Whether the answering server reaches it.
    pub reachable: Option<bool>,
    /// How many entries it is behind.
    pub replication_lag: Option<u64>,
    /// The accessor of the ACL token by which its join token was made, where that was recorded.
    pub admitted_by: Option<String>,
}

/// A snapshot on its way.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SnapshotTransfer {
    /// Who sends it.
    pub from_node: String,
    /// Who receives it.
    pub to_node: String,
    /// The last entry of the log in it.
    pub last_index: u64,
    /// What has left its sender, or has arrived where this server receives it.
    pub bytes: u64,
    /// What it has in all; only its sender knows.
    pub bytes_total: Option<u64>,
    /// How long it has been on its way.
    pub seconds: u64,
}

/// How far an upgrade is.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UpgradeStatus {
    /// The level in use.
    pub feature_level: u32,
    /// The highest level that a server supports.
    pub newest_feature_level: u32,
    /// Whether the level can be raised now.
    pub can_finish: bool,
    /// The servers that support less than that.
    #[serde(default)]
    pub older_servers: Vec<OlderServer>,
}

/// A server that cannot read what the newest ones would write.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct OlderServer {
    /// The name.
    pub node_name: String,
    /// The highest feature level it supports.
    pub feature_level: u32,
}
