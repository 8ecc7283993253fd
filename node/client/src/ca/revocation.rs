//! Revoking certificates, issuers, roots, servers and datacenters.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Names one certificate to revoke.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeafRevocationRequest {
    /// Required. The leaf to revoke.
    pub serial_number: Option<String>,
    /// The leaf's expiry time. It must be in the future, and at most 365 days away. It is required if another
    /// datacenter issued the leaf. Default: the expiry time in the issuance log. An earlier time is raised to that
    /// time, or to one `LeafCertTTL` after the revocation if the log lacks the leaf.
    pub not_after: Option<String>,
    /// An optional explanation for other operators, of at most 256 bytes.
    pub reason: String,
}

/// Selects the certificates of either `SpiffeID` or `AccessorID`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BulkRevocationRequest {
    /// The identity in the leaves. This field or `AccessorID` is required.
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: Option<String>,
    /// The token that requested the leaves.
    #[serde(rename = "AccessorID")]
    pub accessor_id: Option<String>,
    /// Limits the revocation to the leaves of this namespace. Default: all.
    pub namespace: Option<String>,
    /// An optional explanation for other operators, of at most 256 bytes.
    pub reason: String,
}

/// The revocation status of one certificate.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RevocationStatus {
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// Whether the responding datacenter knows the certificate to be revoked.
    pub revoked: bool,
    /// Whether the holder should renew the certificate now, because its issuer is being withdrawn or because it is not
    /// valid yet by the servers' clocks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renewal_due: bool,
}

/// Names an issuer whose key is compromised.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct IssuerRevocationRequest {
    /// Required. The issuer to revoke.
    #[serde(rename = "IssuerID")]
    pub issuer_id: Option<String>,
    /// An optional explanation for other operators, of at most 256 bytes.
    pub reason: String,
    /// Required if the issuer has certificates in use, or belongs to a secondary.
    pub force: bool,
}

/// Names an issuer to take out of service, although its key is not compromised.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct IssuerWithdrawalRequest {
    /// Required. The issuer to withdraw.
    #[serde(rename = "IssuerID")]
    pub issuer_id: String,
    /// Withdraws the issuer even if its certificates may be in use.
    pub force: bool,
}

/// The progress of an issuer's withdrawal.
#[derive(Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct IssuerWithdrawalResponse {
    /// Whether the issuer is withdrawn. If not, its certificates are being renewed: send the request again.
    pub withdrawn: bool,
    /// The number of the issuer's certificates that are in use, up to 10,000.
    pub in_use_count: u64,
    /// The oldest 100 of those certificates.
    pub in_use: Vec<RevokedLeaf>,
    /// The reason why further certificates may be in use, or `null` if the count is reliable.
    pub unknown_reason: Option<String>,
    /// Human-readable descriptions of the parties that the withdrawal waits for, with the commands that end the waits.
    pub waits: Vec<String>,
    /// Up to 16 hosts that were dismissed as gone, and whose last certificates the issuer has signed. The withdrawal
    /// cuts them off if they still run.
    pub gone_holders: Vec<String>,
}

/// Selects the roots to remove from the trust bundle.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootRevocationsRequest {
    /// One root. This field or `Compromised` is required.
    #[serde(rename = "RootID")]
    pub root_id: Option<String>,
    /// Selects every root that is compromised or tainted, has a revoked issuer, or leads to a revoked root.
    pub compromised: bool,
    /// An optional explanation for other operators, of at most 256 bytes.
    pub reason: String,
    /// Also removes the retired roots that have certificates in use.
    pub force: bool,
    /// Reports what the request would do, and changes nothing.
    pub plan: bool,
}

/// The result of a request to remove roots, or its plan.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootRevocations {
    /// The selected roots.
    pub roots: Vec<RootRevocation>,
    /// Whether the remaining roots will become removable without an operator's action. If so, send the request again.
    pub waiting: bool,
}

/// The removal of one root.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootRevocation {
    /// The root's key ID.
    #[serde(rename = "RootID")]
    pub root_id: String,
    /// Whether this request has removed the root. `false` in a plan.
    pub revoked: bool,
    /// A human-readable reason why the root cannot be removed yet, or `null`.
    pub blocker: Option<String>,
    /// The number of certificates in use under the root, in all datacenters.
    pub in_use_count: u64,
    /// Up to 16 hosts that were dismissed as gone, and that the removal cuts off if they still run.
    pub gone_holders: Vec<String>,
}

/// Names a retired root to taint or revoke.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RetiredRootRequest {
    /// Required. The retired root.
    #[serde(rename = "RootID")]
    pub root_id: Option<String>,
    /// An optional explanation for other operators, of at most 256 bytes.
    pub reason: String,
    /// Required for a revocation if the root has certificates in use, or if a secondary has not confirmed that it has
    /// none in use.
    pub force: bool,
}

/// Names a compromised server by `NodeID` or `NodeName`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerRevocationRequest {
    /// The server's datacenter. Default: the primary.
    pub datacenter: Option<String>,
    /// The compromised server. It takes precedence over `NodeName`, and one of them is required.
    #[serde(rename = "NodeID")]
    pub node: u64,
    /// The name of the compromised server. Required unless `NodeID` is set.
    pub node_name: Option<String>,
    /// An optional explanation for other operators, of at most 256 bytes.
    pub reason: String,
}

/// Names a compromised secondary datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DatacenterRevocationRequest {
    /// Required. A current or removed secondary.
    pub datacenter: Option<String>,
    /// An optional explanation for other operators, of at most 256 bytes.
    pub reason: String,
}

/// Names the subject that the status must no longer report. Exactly one field is required.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DismissalRequest {
    /// The root.
    #[serde(rename = "RootID")]
    pub root_id: Option<String>,
    /// The removed datacenter.
    pub datacenter: Option<String>,
    /// Selects the provider credentials that the servers revoked or lost so far had.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub provider_credentials: bool,
}

/// The response of `PUT /v1/carrack/revocations`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct LeafRevocations {
    /// The matching leaves, including those that were already revoked.
    pub revoked: Vec<RevokedLeaf>,
    /// The datacenters whose leaves were not searched.
    pub unreached_datacenters: Vec<UnreachedDatacenter>,
    /// Whether the request reached its limit. Send it again.
    #[serde(rename = "IsCut")]
    pub is_truncated: bool,
    #[serde(skip)]
    pub newly_revoked: usize,
}

/// A certificate that a revocation or an issuer's withdrawal affects.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RevokedLeaf {
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// The certificate's SPIFFE ID or Linkerd DNS name.
    pub identity: String,
    /// When the certificate expires, in RFC 3339 format.
    pub not_after: String,
}

/// A datacenter whose certificates a revocation could not search.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct UnreachedDatacenter {
    /// The datacenter's name, as in `?dc=`.
    pub name: String,
    /// A human-readable explanation of why the datacenter was not searched.
    pub reason: String,
}

/// The response to a server revocation.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerRevocationResponse {
    /// The server's node ID.
    #[serde(rename = "NodeID")]
    pub node: u64,
    /// The issuers that this request revoked.
    pub issuers: Vec<String>,
    /// Whether the compromised server is still a member of its datacenter.
    pub is_member: bool,
    /// The ID of the rotation that replaces the exposed root. `null` if no rotation is needed, or if it cannot start
    /// yet.
    pub rotation: Option<u64>,
    /// Human-readable descriptions of the remaining steps.
    pub waits: Vec<String>,
    /// Consequences that need attention, such as the replacement of a company-signed root.
    pub warnings: Vec<String>,
    /// Whether the server had credentials for an external CA provider that could sign under a trusted root.
    pub had_provider_credentials: bool,
}

/// The effects of revoking a secondary datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DatacenterRevocationResponse {
    /// The name of the revoked datacenter.
    pub datacenter: String,
    /// The revoked issuers.
    pub issuers: BTreeSet<String>,
    /// The roots that the leader replaces.
    pub roots: BTreeSet<String>,
    /// The conditions that block the replacement of those roots.
    pub waits: BTreeSet<String>,
    /// Human-readable descriptions of the consequences that need attention.
    pub warnings: Vec<String>,
}

/// An issuer that is revoked or withdrawn.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RevokedIssuerEntry {
    /// The issuer's key ID.
    #[serde(rename = "IssuerID")]
    pub issuer: String,
    /// The key ID of the root that signed the issuer.
    #[serde(rename = "RootID")]
    pub root: String,
    /// When carrack drops the revocation, because the certificate has expired.
    pub until: String,
    /// The explanation that was recorded with the revocation. Can be empty.
    pub reason: String,
    /// When the issuer was revoked or withdrawn, in RFC 3339 format.
    pub revoked_at: String,
    /// Whether the issuer was withdrawn with `carrack ca withdraw`, so that its key does not count as compromised.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
}

/// The revocation of one certificate.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RevocationEntry {
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// When carrack drops the revocation, because the certificate has expired.
    pub until: String,
    /// The explanation that was recorded with the revocation. Can be empty.
    pub reason: String,
    /// When the certificate was revoked, in RFC 3339 format.
    pub revoked_at: String,
}
