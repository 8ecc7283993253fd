//! The bodies of the routes for datacenters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::{GoDuration, Secret};

/// The response to `GET /v1/carrack/federation`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct FederationResponse {
    /// The responding datacenter.
    pub datacenter: String,
    /// The name of the primary datacenter.
    pub primary: String,
    pub trust_domain: String,
    #[serde(default)]
    pub cluster_id: String,
    /// The WAN addresses of the responding datacenter's servers.
    #[serde(default)]
    pub wan_addresses: Vec<String>,
    /// The other datacenters.
    #[serde(default)]
    pub datacenters: Vec<DatacenterEntry>,
    /// The status of replication from the primary. Present only in a secondary.
    pub secondary: Option<SecondaryEntry>,
}

/// Another datacenter of the federation.
#[derive(Default, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct DatacenterEntry {
    pub name: String,
    #[serde(default)]
    pub cluster_id: String,
    /// Whether this datacenter is the primary.
    #[serde(default)]
    pub primary: bool,
    /// The WAN addresses of the datacenter's servers.
    #[serde(default)]
    pub wan_addresses: Vec<String>,
    /// When the datacenter joined, or when the responding datacenter first learned of it.
    #[serde(default)]
    pub known_since: String,
    /// When the last message from the datacenter arrived. `None` between two secondaries, which exchange no reports.
    pub last_contact: Option<String>,
    /// The age of `last_contact`.
    pub last_contact_seconds_ago: Option<u64>,
    /// The number of unexpired issuers that the primary has signed for the datacenter. Reported only by the primary.
    pub issuers: Option<usize>,
    /// The expiry time of the datacenter's last issuer. Reported only by the primary.
    pub issuers_until: Option<String>,
    /// The highest feature level that the datacenter supports. Reported only by the primary.
    pub feature_level: Option<u32>,
    /// The records that are not replicated to the datacenter, because it would misinterpret them. Reported only by the
    /// primary.
    pub withheld: Option<WithheldCounts>,
}

/// The number of records that are not replicated to a datacenter, because its release would misinterpret them.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct WithheldCounts {
    pub policies: usize,
    pub tokens: usize,
    pub intentions: usize,
}

/// The status of a secondary's replication from the primary.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct SecondaryEntry {
    /// The name of the primary datacenter.
    pub primary: String,
    /// The time until which this datacenter can issue without the primary. It is the expiry of its last live issuer, or
    /// the end of `ca.halt_staleness_max` if that comes first.
    pub issues_until: Option<String>,
    /// The number of seconds until `issues_until`.
    #[serde(default)]
    pub issues_for_seconds: u64,
    /// How long global tokens are accepted after the last contact with the primary.
    #[serde(default)]
    pub token_staleness_max: String,
    /// How long this datacenter keeps issuing after the last contact with the primary.
    #[serde(default)]
    pub halt_staleness_max: String,
    /// Whether `halt_staleness_max` has elapsed, so that this datacenter issues nothing.
    #[serde(default)]
    pub halt_unknown: bool,
    /// The replication stream of each table.
    #[serde(default)]
    pub streams: Vec<StreamEntry>,
    /// The current leader, if the responding server is not the leader. Only the leader reports the leader-only fields.
    pub leader: Option<String>,
    /// The servers whose last issuer request the primary did not sign. Leader only.
    #[serde(default)]
    pub unsigned_issuers: Vec<UnsignedIssuer>,
    /// The error of the last attempt to send this datacenter's addresses and server CA to the primary. Leader only.
    pub unannounced: Option<String>,
    /// The reason why this datacenter rejects the primary's roots, and what to do. Leader only.
    pub refused_roots: Option<String>,
    /// The error of the last attempt to report this datacenter's root rotation progress to the primary. Leader only.
    #[serde(rename = "Unstood")]
    pub report_error: Option<String>,
    /// Global tokens that this datacenter ignores, because a local token has the same accessor id or secret. The list
    /// may be truncated.
    #[serde(default)]
    pub hidden_tokens: Vec<HiddenTokenEntry>,
}

/// A global token that is shadowed by a local token.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct HiddenTokenEntry {
    /// The accessor id of the global token.
    #[serde(rename = "AccessorID")]
    pub accessor: String,
    /// The accessor id of the local token.
    #[serde(rename = "LocalAccessorID")]
    pub local: String,
}

/// The replication status of one table in a secondary.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct StreamEntry {
    pub table: String,
    /// The primary's revision up to which the table is replicated.
    pub revision: u64,
    /// Whether a full copy of the table is in progress.
    #[serde(default)]
    pub reading: bool,
    /// The last contact with the primary, as recorded in the Raft log.
    #[serde(rename = "HeardAt")]
    pub last_contact: Option<String>,
    /// Whether the stream is open. Leader only.
    pub open: Option<bool>,
    /// The number of revisions that the primary was ahead at the last contact. Revisions are counted across all tables.
    /// Leader only.
    pub lag: Option<u64>,
    /// The time since the last contact with the primary. Leader only.
    #[serde(rename = "SilentSeconds")]
    pub last_contact_seconds_ago: Option<u64>,
    /// The stream's current error.
    #[serde(rename = "Trouble")]
    pub error: Option<String>,
    /// The kind of `error`. Only the server that builds this entry knows it.
    #[serde(skip)]
    pub error_kind: StreamErrorKind,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamErrorKind {
    /// No server of the primary accepts a connection.
    Unreachable,
    /// The TLS handshake with the primary fails.
    Tls,
    #[default]
    Other,
}

/// A server whose issuer the primary did not sign.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct UnsignedIssuer {
    pub node_name: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct FederationTokenRequest {
    /// Required: the only datacenter that can join with the token.
    pub datacenter: Option<String>,
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
    /// The gRPC addresses of this datacenter, if the new one reaches it through a load balancer.
    pub external_addresses: Vec<String>,
    /// The corresponding WAN addresses.
    pub external_wan_addresses: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct FederationToken {
    pub token: Secret,
    pub datacenter: String,
    pub expires_at: String,
    /// The command that joins the new datacenter with the token.
    pub command: Secret,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ConfirmationResponse {
    pub confirmed: Vec<String>,
    pub unconfirmed: Vec<UnconfirmedDatacenter>,
    /// The datacenters that have confirmed and in which certificate issuance is halted.
    pub halted: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnconfirmedDatacenter {
    pub name: String,
    pub last_contact: Option<String>,
}
