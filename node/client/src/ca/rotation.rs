//! Requests that start and control a root rotation.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    value::{GoDuration, keep_empty},
    warning::Warnings,
};

/// The options of a new root rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationOptions {
    /// The ID of the CA provider that generates the new root, such as `builtin`. Default: the active root's provider.
    pub provider: Option<String>,
    /// The new root's key type. It also becomes the key type in the CA configuration. Default: the configured key type.
    pub key_type: Option<String>,
    /// Skips the cross-signed certificate. Verifiers that trust only the old root then reject new leaves.
    pub force_without_cross_signing: bool,
    /// The only value is `activate`, which pauses the rotation before it activates the new root. Default: no pause.
    pub pause_before: Option<String>,
    /// How long the rotation waits for agents and datacenters to acknowledge the new root before the CA status reports
    /// that an operator must decide. The rotation is not forced automatically. The maximum is `8760h`. Default: `24h`.
    pub ack_timeout: GoDuration,
    /// Does not wait for federated trust domains to fetch the new root.
    pub skip_partner_wait: bool,
    /// Allows an external provider to replace a company-signed root with a self-signed root.
    pub allow_self_signed: bool,
}

/// A root rotation that has started. `GET /v1/carrack/ca` reports its progress.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationStartResponse {
    /// The ID that identifies the rotation in the CA status and in a rollback request.
    #[serde(rename = "ID")]
    pub id: u64,
    /// How long the rotation waits for federated trust domains, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partner_wait: Option<String>,
    #[serde(flatten)]
    pub warnings: Warnings,
}

/// The effect that a root rotation would have.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationPlan {
    /// The active root, which the rotation would replace.
    #[serde(rename = "FormerRootID")]
    pub former_root: String,
    /// Whether the active root would cross-sign the new root.
    #[serde(rename = "Bridged")]
    pub is_cross_signed: bool,
    /// How long the rotation would wait for federated trust domains to fetch the new root.
    pub partner_wait: Option<String>,
    /// A description of the new root, if an external provider is involved.
    pub next_root: Option<String>,
    /// Whether another CA signed the active root.
    pub former_root_company_signed: bool,
    /// The responding server's `ca.renewals_per_second`.
    pub renewals_per_second: u64,
    /// The programs and CRL subscribers that the activation would wait for.
    #[serde(default)]
    pub waits: Vec<super::OpenWait>,
    #[serde(flatten)]
    pub warnings: Warnings,
}

/// An action on the rotation in progress.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationControlRequest {
    /// Required. `pause` (only before activation), `resume`, `force` (activates the new root without waiting for
    /// acknowledgements), or `skip-partner-wait` (stops waiting for federated trust domains).
    pub action: Option<String>,
}

/// Names a root rotation to undo.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RollbackRequest {
    /// Required. The rotation to roll back.
    #[serde(rename = "ID")]
    pub id: u64,
    /// If `ID` is itself a rollback that has not activated its root yet, cancels that rollback. Without `GiveUp`, such
    /// a request changes nothing.
    #[serde(rename = "GiveUp")]
    pub cancels_rollback: bool,
}

/// The schedule of automatic root rotations.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ScheduleRequest {
    /// The interval between rotations, from 3 × `LeafCertTTL` to `876000h`. Omit the field to disable scheduled
    /// rotation. Default: no schedule.
    pub rotation_period: GoDuration,
}

/// Confirms that the proxies of Linkerd or Istio have restarted with new trust anchors.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct MeshConfirmationRequest {
    /// Required. `linkerd` or `istio`.
    pub mesh: Option<String>,
    /// Linkerd's trust anchors, as at most 40 PEM certificates. Default: the trust bundle.
    #[serde(deserialize_with = "keep_empty")]
    pub anchors: Option<String>,
}

/// The options for replacing the root of the server CA, which signs the servers' TLS certificates.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerCaRotationRequest {
    /// If set, the root is replaced only if this removed server could decrypt its key. Otherwise, a request within 10
    /// minutes of the previous replacement counts as a retry and changes nothing.
    #[serde(rename = "RemovedNodeID")]
    pub removed_node: u64,
}

/// The trust anchors that are confirmed for Linkerd or Istio.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct MeshConfirmationResponse {
    /// The roots that the mesh's pods trust.
    #[serde(rename = "RootIDs")]
    pub roots: Vec<String>,
}

/// The result of a request to replace the root of the server CA.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerCaRotationResponse {
    /// The server CA's active root after the request.
    #[serde(rename = "RootID")]
    pub root: String,
    /// Whether this request replaced the root.
    pub is_new: bool,
    /// The manual steps that are needed if the previous root had expired and could not cross-sign the new one.
    /// Otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
