//! Requests that write tokens, policies, roles and namespaces. Consul's clients send back what they have read, so the
//! fields that only the server sets are ignored.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Link, NodeIdentityEntry, ServiceIdentityEntry, TemplatedPolicyEntry};
use crate::value::{GoDuration, Ignored, Secret, Unsupported};

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TokenRequest {
    #[serde(rename = "AccessorID")]
    pub accessor_id: Option<String>,
    #[serde(rename = "SecretID")]
    pub secret_id: Option<Secret>,
    pub namespace: Option<String>,
    pub description: String,
    pub policies: Vec<Link>,
    pub roles: Vec<Link>,
    pub service_identities: Vec<ServiceIdentityEntry>,
    pub node_identities: Vec<NodeIdentityEntry>,
    pub templated_policies: Vec<TemplatedPolicyEntry>,
    /// Whether the token is valid only in this datacenter. It cannot be changed later.
    pub local: Option<bool>,
    /// Only a login can set it.
    pub auth_method: Option<String>,
    #[serde(rename = "ExpirationTTL")]
    pub expiration_ttl: GoDuration,
    pub expiration_time: Option<String>,
    /// Must be empty or `default`.
    pub partition: Value,
    pub auth_method_namespace: Unsupported,
    /// A label that Consul 1.22.7 added. It is not stored.
    pub name: String,
    pub create_time: Ignored,
    pub hash: Ignored,
    pub create_index: Ignored,
    pub modify_index: Ignored,
    pub expanded_policies: Ignored,
    pub namespace_defaults: Ignored,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CloneTokenRequest {
    /// Defaults to the description of the original.
    pub description: Option<String>,
    #[serde(rename = "AccessorID")]
    pub accessor_id: Ignored,
    #[serde(rename = "SecretID")]
    pub secret_id: Ignored,
    pub local: Ignored,
    pub create_time: Ignored,
    pub hash: Ignored,
    pub create_index: Ignored,
    pub modify_index: Ignored,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BootstrapRequest {
    /// The UUID to use as the new token's secret. Defaults to a random one.
    pub bootstrap_secret: Option<Secret>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TokenSecretsSetting {
    /// Whether the secrets of new tokens are stored encrypted, so that they can be read again. Required in a write.
    pub readable: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PolicyRequest {
    #[serde(rename = "ID")]
    pub id: Option<String>,
    pub namespace: Option<String>,
    /// Required.
    pub name: String,
    pub description: String,
    /// The rules in HCL or JSON.
    pub rules: String,
    /// The datacenters in which the policy applies. An empty list means all.
    pub datacenters: Vec<String>,
    /// Must be empty or `default`.
    pub partition: Value,
    pub hash: Ignored,
    pub create_index: Ignored,
    pub modify_index: Ignored,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RoleRequest {
    #[serde(rename = "ID")]
    pub id: Option<String>,
    pub namespace: Option<String>,
    /// Required.
    pub name: String,
    pub description: String,
    pub policies: Vec<Link>,
    pub service_identities: Vec<ServiceIdentityEntry>,
    pub node_identities: Vec<NodeIdentityEntry>,
    pub templated_policies: Vec<TemplatedPolicyEntry>,
    /// Must be empty or `default`.
    pub partition: Value,
    pub hash: Ignored,
    pub create_index: Ignored,
    pub modify_index: Ignored,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamespaceRequest {
    /// Required to create a namespace.
    pub name: Option<String>,
    pub description: String,
    #[serde(rename = "ACLs")]
    pub acls: super::AclDefaults,
    pub meta: BTreeMap<String, String>,
    /// Must be empty or `default`.
    pub partition: Value,
    pub deleted_at: Ignored,
    pub create_index: Ignored,
    pub modify_index: Ignored,
    pub warning: Ignored,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PermissionCheck {
    /// Such as `acl`, `operator` or `service`.
    pub resource: String,
    /// The name of the service or node.
    pub segment: String,
    /// `read`, `list` or `write`.
    pub access: String,
    pub namespace: Option<String>,
    pub partition: Unsupported,
}
