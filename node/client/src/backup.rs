//! Response bodies of the routes for backups and recovery keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::warning::Warnings;

/// The response of `PUT /v1/snapshot` and `POST /v1/carrack/snapshot/plan`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RestoreResponse {
    /// The datacenter in which the backup was taken.
    pub datacenter: String,
    /// The time at which the backup was taken.
    pub taken_at: String,
    /// Whether only auth methods and binding rules are compared.
    pub secondary: bool,
    /// The Raft index of the restore. `null` for a plan, and if nothing differed.
    pub index: Option<u64>,
    /// The number of records that the restore creates.
    pub created: usize,
    /// The number of records that the restore resets to their content in the backup.
    pub updated: usize,
    /// The number of records that the restore deletes.
    pub deleted: usize,
    /// The number of differences that the restore does not undo.
    pub skipped: usize,
    /// Up to 10,000 of the differences.
    pub differences: Vec<DifferenceEntry>,
}

/// A record that differs between the datacenter and the backup.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct DifferenceEntry {
    /// `create`, `update`, `delete` or `skip`.
    pub action: String,
    /// The type of the record, such as `policy`, `intention` or `auth method`.
    pub kind: String,
    /// A human-readable name that identifies the record.
    pub name: String,
    /// The reason for a skip, or a side effect of the change.
    pub note: Option<String>,
}

/// The response of `GET` and `PUT /v1/carrack/ca/recovery-key`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RecoveryKeyResponse {
    /// The age public keys.
    pub recipients: Vec<String>,
    /// The secrets that are not yet encrypted to exactly the `Recipients`.
    pub pending: Vec<String>,
}

/// The response of `PUT /v1/carrack/promotion`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct PromotionResponse {
    /// The responding datacenter, which the promotion makes the primary.
    pub datacenter: String,
    /// The primary that this datacenter replaces.
    pub former_primary: String,
    /// The cluster ID of that primary.
    #[serde(default, rename = "FormerPrimaryClusterID")]
    pub former_primary_cluster_id: String,
    /// Whether this datacenter is now the primary.
    pub promoted: bool,
    /// In a plan, the time until which every table was in sync with the primary. Otherwise `null`.
    pub replicated_until: Option<String>,
    /// The time of the last message from the former primary. `null` once the datacenter is promoted.
    pub last_contact: Option<String>,
    /// Whether the plan cannot be carried out yet, because a server of the primary responds.
    #[serde(default)]
    pub primary_reachable: bool,
    /// The active root.
    #[serde(rename = "RootID")]
    pub root_id: String,
    /// Whether the datacenter has the private key of that root.
    pub has_root_key: bool,
    /// The ID of the rotation in progress, or `null`.
    pub rotation: Option<u64>,
    /// The secondaries that must be reattached.
    pub reattach: Vec<String>,
    /// Whether the rotation that replaces a lost root key pauses before it activates the new root.
    #[serde(default)]
    pub paused: bool,
    /// In a plan, a description of each kind of record that only the former primary has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// The epoch to certify. Absent in a plan, and if the promotion needs no certificate or has no recorded epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<PromotionEpoch>,
    /// The SHA-256 digest of the certificate of the succession key that can certify the promotion.
    #[serde(default, rename = "SuccessionKeySHA256", skip_serializing_if = "Option::is_none")]
    pub succession_key_sha256: Option<String>,
    /// The expiry of the promotion's certificate, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certified_until: Option<String>,
    #[serde(flatten)]
    pub warnings: Warnings,
}

/// The changes that a datacenter had, and has overwritten with those of its primary after a recovery.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LostChanges {
    /// The responding datacenter.
    pub datacenter: String,
    /// The number of lost changes, including those that are not listed.
    pub count: u64,
    /// A description of up to 1,000 changes.
    pub changes: Vec<String>,
    /// In the primary, the secondaries that have reported lost changes of their own.
    pub other_datacenters: Vec<String>,
}

/// The recovery keys to which carrack encrypts the secrets in backups.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RecoveryKeyRequest {
    /// The age public keys that replace all current recipients.
    pub recipients: Vec<String>,
}

/// The options for promoting a secondary datacenter after the primary is lost.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PromotionRequest {
    /// Makes the request a dry run.
    pub plan: bool,
    /// The active root's key in PEM format.
    pub private_key: Option<String>,
    /// The only value is `activate`, which pauses the rotation that replaces a lost root key before it activates the
    /// new root. Default: no pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_before: Option<String>,
    /// Promotes a datacenter whose promotion is forbidden. The old primary keeps issuing if it returns.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_fencing: bool,
    /// Certifies a committed promotion, so that the other secondaries follow it without a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<SignedPromotion>,
}

/// The signature of a promotion by the lost primary's succession key, which only its recovery key decrypts.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct SignedPromotion {
    /// The certificate's expiry, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    /// The ECDSA signature, in DER and base64.
    pub signature: String,
}

/// The values that a promotion certificate covers.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct PromotionEpoch {
    /// The epoch that the promotion began.
    #[serde(rename = "ID")]
    pub id: String,
    /// The former primary's last epoch.
    #[serde(rename = "PreviousID")]
    pub previous_id: String,
    /// The promoted cluster.
    #[serde(rename = "ClusterID")]
    pub cluster_id: String,
}
