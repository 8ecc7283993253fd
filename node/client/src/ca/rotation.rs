//! Requests that start and control a root rotation.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    value::{GoDuration, keep_empty},
    warning::Warnings,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationOptions {
    /// The CA provider of the new root. Defaults to the provider of the active root.
    pub provider: Option<String>,
    /// The key type of the new root, such as `ec-p256`. Defaults to the type in the CA configuration.
    pub key_type: Option<String>,
    pub force_without_cross_signing: bool,
    /// `activate` pauses the rotation before it activates the new root.
    pub pause_before: Option<String>,
    /// How long to wait for unreachable servers and agents before an operator must decide.
    pub ack_timeout: GoDuration,
    /// Does not wait for federated trust domains to fetch the new root.
    pub skip_partner_wait: bool,
    /// Lets a self-signed root replace a Vault intermediate that another CA signed.
    pub allow_self_signed: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationStartResponse {
    #[serde(rename = "ID")]
    pub id: u64,
    /// How long the new root is published before it is activated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partner_wait: Option<String>,
    #[serde(flatten)]
    pub warnings: Warnings,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationPlan {
    #[serde(rename = "FormerRootID")]
    pub former_root: String,
    /// Whether the active root would cross-sign the new one.
    #[serde(rename = "Bridged")]
    pub is_cross_signed: bool,
    /// How long the new root would be published before it is activated.
    pub partner_wait: Option<String>,
    /// An external provider's description of the next root.
    pub next_root: Option<String>,
    pub former_root_company_signed: bool,
    #[serde(flatten)]
    pub warnings: Warnings,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationControlRequest {
    /// Required: `pause`, `resume`, `force` or `skip-partner-wait`.
    pub action: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RollbackRequest {
    /// Required: the rotation in progress, or the most recent one.
    #[serde(rename = "ID")]
    pub id: u64,
    /// Cancels the rotation even if it is itself a rollback that has not activated its root yet.
    #[serde(rename = "GiveUp")]
    pub cancels_rollback: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ScheduleRequest {
    /// An absent or zero period disables automatic rotation.
    pub rotation_period: GoDuration,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct MeshConfirmationRequest {
    /// Required: `linkerd` or `istio`.
    pub mesh: Option<String>,
    /// Linkerd's trust anchors in PEM format. Defaults to the trust bundle.
    #[serde(deserialize_with = "keep_empty")]
    pub anchors: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerCaRotationRequest {
    /// If not zero, the root is replaced only if this removed server could have decrypted its key.
    #[serde(rename = "RemovedNodeID")]
    pub removed_node: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct MeshConfirmationResponse {
    #[serde(rename = "RootIDs")]
    pub roots: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerCaRotationResponse {
    #[serde(rename = "RootID")]
    pub root: String,
    /// Whether this request created a new server CA root. False if the root was already replaced recently, or after the
    /// server named in the request was removed.
    pub is_new: bool,
    /// Recovery steps for the operator. Present if the previous root had expired and could not cross-sign the new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
