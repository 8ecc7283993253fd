//! Response bodies of `/v1/carrack/status` and `/v1/carrack/members`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::federation::SecondaryEntry;

/// The response to `GET /v1/carrack/status`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct StatusResponse {
    /// The name of the responding datacenter.
    pub datacenter: String,
    /// The host part of the SPIFFE IDs that the CA issues. All datacenters share it.
    pub trust_domain: String,
    /// The UUID of the Raft cluster.
    #[serde(default)]
    pub cluster_id: String,
    /// The id of the responding server.
    pub node_id: u64,
    /// The name of the responding server.
    pub node_name: String,
    /// The server's Raft role: `leader`, `follower`, `candidate`, `learner` or `stopped`.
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
    /// The datacenter's feature level.
    #[serde(default)]
    pub feature_level: u32,
    /// The upgrade status, while an upgrade is in progress.
    pub upgrade: Option<UpgradeStatus>,
    /// The current cluster time.
    #[serde(default)]
    pub log_time: String,
    /// Whether the leader has initialized cluster time from a majority of the servers' clocks. Meaningful only on the
    /// leader.
    #[serde(default)]
    pub clock_ready: bool,
    /// Whether certificate issuance is halted.
    #[serde(default)]
    pub halted: bool,
    /// The number of certificates ever recorded in the issuance log.
    #[serde(default)]
    pub issuance_count: u64,
    /// The head of the issuance log's hash chain.
    #[serde(default)]
    pub issuance_head: String,
    /// The number of unexpired certificates.
    #[serde(default)]
    pub issuance_live: usize,
    /// The number of unexpired certificates that no newer certificate has superseded.
    #[serde(default)]
    pub current_leaves: usize,
    /// The datacenter's servers.
    #[serde(default)]
    pub members: Vec<MemberEntry>,
    /// In a secondary datacenter, the replication status.
    pub secondary: Option<SecondaryEntry>,
    /// The progress of distributing the trust bundle to agents.
    pub bundle: Option<BundleStatus>,
    /// A summary of the roots and issuers. `GET /v1/carrack/ca` has the details.
    pub ca: Option<CaSummary>,
    /// Human-readable problems that need an operator's attention. Empty if the server detects none.
    #[serde(default)]
    pub problems: Vec<String>,
    /// The same problems, each with its stable code.
    #[serde(default)]
    pub problem_details: Vec<ProblemEntry>,
    /// The same problems grouped by cause, most urgent first.
    #[serde(default)]
    pub causes: Vec<Cause>,
}

/// One thing that is wrong, with every problem that follows from it.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct Cause {
    /// The kind of danger.
    pub priority: Priority,
    /// A human-readable description of the fault.
    pub summary: String,
    /// A human-readable description of the risk.
    pub risk: String,
    /// The operator's next step, unless `Summary` contains it.
    pub advice: Option<String>,
    /// A complete shell command. Read `Advice` first, because it states when the command applies.
    pub command: Option<String>,
    /// The IDs of the agents and programs that the cause is about.
    pub parties: Vec<String>,
    /// The problems that the cause explains. A problem can have several causes. Empty for a party that only delays a
    /// procedure.
    pub problems: Vec<ProblemEntry>,
}

impl Cause {
    /// Returns the distinct codes of the problems, in their order.
    pub fn codes(&self) -> Vec<&str> {
        let mut codes = Vec::new();

        for problem in &self.problems {
            if !codes.contains(&problem.code.as_str()) {
                codes.push(problem.code.as_str());
            }
        }
        codes
    }
}

/// The kind of danger of a cause, most urgent first. `waiting` needs no action. Later releases may add values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::value::open_enum)]
pub enum Priority {
    Security,
    Outage,
    Waiting,
    #[default]
    #[serde(other)]
    Other,
}

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct ProblemEntry {
    /// The stable code, which names a section of the troubleshooting page.
    pub code: String,
    /// A human-readable description of the problem. Programs should use `Code` instead.
    pub message: String,
}

/// The id and name of the Raft leader.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct LeaderEntry {
    /// The server's Raft node ID.
    pub node_id: u64,
    /// The server's name, which is unique in its datacenter.
    pub node_name: String,
}

/// The progress of distributing the trust bundle to agents.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct BundleStatus {
    /// The revision of the current trust bundle.
    pub revision: u64,
    /// Each server's report on its agents.
    pub servers: Vec<BundleAcknowledgementEntry>,
}

/// One server's report of which trust bundle its agents have.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct BundleAcknowledgementEntry {
    /// The server's name, which is unique in its datacenter.
    pub node_name: String,
    /// The newest bundle revision that the server's agents have acknowledged.
    pub acknowledged: Option<u64>,
    /// The time of the server's last report.
    #[serde(rename = "ToldAt")]
    pub acknowledged_at: Option<String>,
    /// The number of agents with an older bundle.
    #[serde(default)]
    pub lagging_count: u64,
    /// The names of some agents with an older bundle.
    #[serde(default)]
    pub lagging: Vec<String>,
}

/// The summary of the CA in a status response.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct CaSummary {
    /// Whether there is an active root.
    #[serde(default)]
    pub initialized: bool,
    /// The key ID of the root under which new certificates are issued, or `null` if there is none yet.
    pub active_root_id: Option<String>,
    /// The roots in the trust bundle.
    #[serde(default)]
    pub roots: Vec<RootSummary>,
    /// This datacenter's issuers: the intermediate CAs with which its servers sign certificates.
    #[serde(default)]
    pub issuers: Vec<IssuerSummary>,
    /// The error of a background task that is failing on this server.
    pub last_error: Option<String>,
}

/// The summary of a root in a status response.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RootSummary {
    /// The root's key ID.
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
    /// The issuer's key ID.
    pub id: String,
    /// The server that holds the issuer's key.
    #[serde(default)]
    pub node_name: String,
    /// The root that signed the issuer.
    #[serde(default)]
    pub root_id: String,
    /// The start of the issuer's validity period, in RFC 3339 format.
    #[serde(default)]
    pub not_before: String,
    /// The expiry time.
    #[serde(default)]
    pub not_after: String,
    /// `live` or `retired`.
    #[serde(default)]
    pub phase: String,
    /// `drained` (its certificates are being renewed for a withdrawal), `withdrawn` or `revoked`. `null` for any other
    /// issuer.
    pub condition: Option<String>,
}

/// A server in a list of members.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct MemberEntry {
    /// The server's Raft node ID.
    pub node_id: u64,
    /// The server's name, which is unique in its datacenter.
    pub node_name: String,
    /// The address at which other servers connect for Raft.
    #[serde(default)]
    pub raft_address: String,
    /// The address at which agents connect, as `HOST:PORT`.
    #[serde(default)]
    pub grpc_address: String,
    /// `leader`, `follower`, `learner` or `unknown`.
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
    /// When the server's TLS certificate expires.
    pub certificate_expiry: Option<String>,
    /// Whether the server responded within the last 2 seconds. Only the leader knows this for other servers.
    pub reachable: Option<bool>,
    /// The number of log entries by which the server is behind the leader. Only the leader knows this.
    pub replication_lag: Option<u64>,
    /// The accessor ID of the ACL token that created the server's join token.
    pub admitted_by: Option<String>,
    /// The backend of the wrapping key that protects the server's private keys: `file`, `vault`, `pkcs11` or `off`.
    /// `null` if the server has not responded.
    pub key_encryption: Option<String>,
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
    /// The bytes transferred so far.
    pub bytes: u64,
    /// The size of the snapshot in bytes. `null` on the receiver.
    pub bytes_total: Option<u64>,
    /// The elapsed time.
    pub seconds: u64,
}

/// The progress of a rolling upgrade.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct UpgradeStatus {
    /// The feature level in use.
    pub feature_level: u32,
    /// The highest feature level that any server supports.
    pub newest_feature_level: u32,
    /// Whether the feature level can be raised now.
    pub can_finish: bool,
    /// The servers that do not support `NewestFeatureLevel`.
    #[serde(default)]
    pub older_servers: Vec<OlderServer>,
    /// Describes the other datacenters and the agents that are refused because their feature level is too low. The level
    /// cannot be raised while there are any.
    #[serde(default)]
    pub old_peers: Vec<String>,
}

/// A server that does not support the newest feature level in the cluster.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct OlderServer {
    /// The server's name, which is unique in its datacenter.
    pub node_name: String,
    /// The highest feature level that the server supports.
    pub feature_level: u32,
}
