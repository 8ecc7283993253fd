//! Revoking certificates, issuers, roots, servers and datacenters.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeafRevocationRequest {
    /// Required: pairs of hexadecimal digits, with or without colons.
    pub serial_number: Option<String>,
    /// The certificate's expiry in RFC 3339 format. Required if another datacenter issued it.
    pub not_after: Option<String>,
    pub reason: String,
}

/// Selects the certificates of either `SpiffeID` or `AccessorID`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BulkRevocationRequest {
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: Option<String>,
    #[serde(rename = "AccessorID")]
    pub accessor_id: Option<String>,
    /// Restricts the revocation to the services of this namespace.
    pub namespace: Option<String>,
    pub reason: String,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RevocationStatus {
    pub serial_number: String,
    pub revoked: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct IssuerRevocationRequest {
    /// Required.
    #[serde(rename = "IssuerID")]
    pub issuer_id: Option<String>,
    pub reason: String,
    /// Revokes the issuer even if its certificates are in use.
    pub force: bool,
}

/// Names a retired root to taint or revoke.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RetiredRootRequest {
    /// Required.
    #[serde(rename = "RootID")]
    pub root_id: Option<String>,
    pub reason: String,
    /// Revokes the root even if certificates under it are in use.
    pub force: bool,
}

/// Names a compromised server by `NodeID` or `NodeName`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerRevocationRequest {
    /// Defaults to the primary.
    pub datacenter: Option<String>,
    #[serde(rename = "NodeID")]
    pub node: u64,
    pub node_name: Option<String>,
    pub reason: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DatacenterRevocationRequest {
    /// Required: a secondary, which may already be removed.
    pub datacenter: Option<String>,
    pub reason: String,
}

/// Names either a root or a removed datacenter that the status must no longer report.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DismissalRequest {
    #[serde(rename = "RootID")]
    pub root_id: Option<String>,
    pub datacenter: Option<String>,
}

/// The response of `PUT /v1/carrack/revocations`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct LeafRevocations {
    /// The matching leaves, including those that were already revoked.
    pub revoked: Vec<RevokedLeaf>,
    /// The datacenters whose issuance logs were not searched.
    pub unreached_datacenters: Vec<UnreachedDatacenter>,
    /// Whether the request reached its limit, so that more leaves may match.
    #[serde(rename = "IsCut")]
    pub is_truncated: bool,
    #[serde(skip)]
    pub newly_revoked: usize,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RevokedLeaf {
    pub serial_number: String,
    pub identity: String,
    pub not_after: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct UnreachedDatacenter {
    pub name: String,
    pub reason: String,
}

/// The response to a server revocation.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerRevocationResponse {
    #[serde(rename = "NodeID")]
    pub node: u64,
    /// The issuers that this request revoked. They can no longer sign, and their leaves are rejected.
    pub issuers: Vec<String>,
    /// Whether the server is still a member of its datacenter. The rotation starts only after the server is removed.
    pub is_member: bool,
    /// The id of the rotation to a root whose key the server never had. `None` if the active root is already safe, or
    /// if the rotation is blocked.
    pub rotation: Option<u64>,
    /// The remaining steps of handling the compromised server, and what blocks them. The leader performs the steps
    /// automatically.
    pub waits: Vec<String>,
    /// The consequences of the response that need the operator's attention.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DatacenterRevocationResponse {
    pub datacenter: String,
    /// The datacenter's issuers that are revoked.
    pub issuers: BTreeSet<String>,
    /// The roots that the leader replaces or removes, because the datacenter can sign under them.
    pub roots: BTreeSet<String>,
    /// The conditions that block the replacement of those roots.
    pub waits: BTreeSet<String>,
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RevokedIssuerEntry {
    #[serde(rename = "IssuerID")]
    pub issuer: String,
    #[serde(rename = "RootID")]
    pub root: String,
    pub until: String,
    pub reason: String,
    pub revoked_at: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RevocationEntry {
    pub serial_number: String,
    pub until: String,
    pub reason: String,
    pub revoked_at: String,
}
