//! The bodies of the routes for datacenters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    value::{GoDuration, Secret},
    warning::Warnings,
};

/// The response to `GET /v1/carrack/federation`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct FederationResponse {
    /// The responding datacenter.
    pub datacenter: String,
    /// The name of the primary datacenter.
    pub primary: String,
    /// The host part of the SPIFFE IDs that the CA issues. All datacenters share it.
    pub trust_domain: String,
    /// The UUID of the responding datacenter's Raft cluster.
    #[serde(default)]
    pub cluster_id: String,
    /// The WAN addresses of the responding datacenter's servers.
    #[serde(default)]
    pub wan_addresses: Vec<String>,
    /// The other datacenters.
    #[serde(default)]
    pub datacenters: Vec<DatacenterEntry>,
    /// In a secondary, the replication status.
    pub secondary: Option<SecondaryEntry>,
    #[serde(flatten)]
    pub promotion: PromotionPolicy,
}

/// Another datacenter of the federation.
#[derive(Default, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct DatacenterEntry {
    /// The datacenter's name, as in `?dc=`.
    pub name: String,
    /// The UUID of the datacenter's Raft cluster.
    #[serde(default)]
    pub cluster_id: String,
    /// Whether the datacenter is the primary.
    #[serde(default)]
    pub primary: bool,
    /// The WAN addresses of the datacenter's servers.
    #[serde(default)]
    pub wan_addresses: Vec<String>,
    /// When the datacenter joined, or when the responding datacenter first learned of it.
    #[serde(default)]
    pub known_since: String,
    /// The last contact with the datacenter. `null` between two secondaries, which exchange no reports.
    pub last_contact: Option<String>,
    /// The number of seconds since `LastContact`, or `null` if that is `null`.
    pub last_contact_seconds_ago: Option<u64>,
    /// In the primary, the number of unexpired issuers signed for the datacenter.
    pub issuers: Option<usize>,
    /// In the primary, when the last of the `Issuers` expires.
    pub issuers_until: Option<String>,
    /// In the primary, the datacenter's feature level, once it has reported one.
    pub feature_level: Option<u32>,
    /// Always `null`, because a secondary replicates either every record or none.
    pub withheld: Option<WithheldCounts>,
    /// Whether an operator has forbidden the datacenter's promotion.
    #[serde(default)]
    pub no_promotion: bool,
    /// The reason why the responding datacenter would refuse this secondary's claim to be the primary.
    pub promotion_refusal: Option<String>,
    /// The leader's round-trip time to the datacenter, in microseconds. `null` if the datacenter does not respond, and
    /// while no prepared query uses `NearestN`.
    pub round_trip_microseconds: Option<u64>,
}

/// The number of records that are not replicated to a datacenter. Never sent.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct WithheldCounts {
    /// The number of withheld records in the table of ACL policies and roles.
    pub policies: usize,
    /// The number of withheld global tokens.
    pub tokens: usize,
    /// The number of withheld intentions.
    pub intentions: usize,
}

/// The status of a secondary's replication from the primary.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct SecondaryEntry {
    /// The primary datacenter.
    pub primary: String,
    /// The time until which this datacenter can issue without the primary. It is the expiry of its last live issuer, or
    /// the end of `ca.halt_staleness_max` if that comes first.
    pub issues_until: Option<String>,
    /// The number of seconds until `IssuesUntil`.
    #[serde(default)]
    pub issues_for_seconds: u64,
    /// How long global tokens are accepted after the last contact with the primary.
    #[serde(default)]
    pub token_staleness_max: String,
    /// How long this datacenter keeps issuing after the last contact with the primary.
    #[serde(default)]
    pub halt_staleness_max: String,
    /// Whether issuance has stopped because the last contact with the primary is older than `HaltStalenessMax`.
    #[serde(default)]
    pub halt_unknown: bool,
    /// The replication stream of each table.
    #[serde(default)]
    pub streams: Vec<StreamEntry>,
    /// The leader's name, if the responding server is not the leader. The fields marked "leader only" are then `null`
    /// or empty.
    pub leader: Option<String>,
    /// Leader only. The servers whose issuer the primary failed to sign.
    #[serde(default)]
    pub unsigned_issuers: Vec<UnsignedIssuer>,
    /// Leader only. The error from reporting this datacenter's addresses to the primary.
    pub unannounced: Option<String>,
    /// Leader only. The reason why this datacenter rejects the primary's roots.
    pub refused_roots: Option<String>,
    /// Leader only. The error from reporting this datacenter's root status to the primary.
    #[serde(rename = "Unstood")]
    pub report_error: Option<String>,
    /// Up to 20 global tokens that this datacenter ignores because a local token has the same accessor ID or secret.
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
    /// The replicated table: `ca`, `datacenters`, `policies`, `tokens`, `intentions`, `revocations` or
    /// `revoked-issuers`.
    pub table: String,
    /// The primary's revision up to which the table is replicated.
    pub revision: u64,
    /// Whether a full sync of the table is in progress.
    #[serde(default)]
    pub reading: bool,
    /// The last contact with the primary that the Raft log records for the table.
    #[serde(rename = "HeardAt")]
    pub last_contact: Option<String>,
    /// Leader only. Whether the replication stream is open.
    pub open: Option<bool>,
    /// Leader only. How many revisions the primary was ahead at the last message.
    pub lag: Option<u64>,
    /// Leader only. The seconds since the last message.
    #[serde(rename = "SilentSeconds")]
    pub last_contact_seconds_ago: Option<u64>,
    /// Leader only. The replication stream's error.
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
    /// The server's name, which is unique in its datacenter.
    pub node_name: String,
    /// The error from the last attempt to have the issuer signed.
    pub reason: String,
}

/// A request for a one-time token with which a secondary datacenter joins.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct FederationTokenRequest {
    /// Required. The name of the new datacenter.
    pub datacenter: Option<String>,
    /// The token's lifetime, from `1s` to `168h`. Default: `1h`.
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
    /// Up to 11 addresses at which the new datacenter reaches the primary's gRPC ports through NAT, each as
    /// `HOST[:PORT]`. Default: the advertised addresses.
    pub external_addresses: Vec<String>,
    /// Up to 11 addresses of the primary's WAN ports, in the same format. Default: the hosts in `ExternalAddresses`.
    pub external_wan_addresses: Vec<String>,
    /// Forbids the datacenter's promotion. Default: the name's current policy stays in effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_promotion: bool,
}

/// A one-time token with which a secondary datacenter joins.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct FederationToken {
    /// The token. It cannot be read again, because the servers store only its hash.
    pub token: Secret,
    /// The name of the datacenter that the token admits.
    pub datacenter: String,
    /// When the token expires, in RFC 3339 format.
    pub expires_at: String,
    /// The command that joins the new datacenter with the token.
    pub command: Secret,
    #[serde(flatten)]
    pub promotion: PromotionPolicy,
}

/// The secondaries that have and have not applied a change by the primary.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ConfirmationResponse {
    /// The secondaries that have applied the state.
    pub confirmed: Vec<String>,
    /// The other secondaries.
    pub unconfirmed: Vec<UnconfirmedDatacenter>,
    /// The confirmed secondaries in which issuance is halted.
    pub halted: Vec<String>,
}

/// A secondary that has not confirmed a change.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnconfirmedDatacenter {
    /// The datacenter's name, as in `?dc=`.
    pub name: String,
    /// The primary's last contact with the datacenter, in RFC 3339 format. `null` if none is known.
    pub last_contact: Option<String>,
}

/// Forbids or allows the promotion of a secondary datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PromotionPolicyRequest {
    /// Required. Whether the other datacenters refuse the datacenter's claim to be the primary.
    pub no_promotion: Option<bool>,
}

/// The policy on promoting a datacenter to be the primary.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PromotionPolicy {
    /// Whether an operator has forbidden the datacenter's promotion.
    pub no_promotion: bool,
    #[serde(flatten)]
    pub warnings: Warnings,
}
