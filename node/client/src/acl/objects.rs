//! Tokens, policies, roles and namespaces in Consul's format.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::{Ignored, Secret, is_default};

/// A reference to a policy or a role. A request needs only one of the two fields.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct Link {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Name")]
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceIdentityEntry {
    pub service_name: String,
    /// The datacenters in which the identity is valid. An empty list means all.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeIdentityEntry {
    pub node_name: String,
    pub datacenter: String,
}

/// A service or node identity, in the form of Consul's templated policies.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TemplatedPolicyEntry {
    /// `builtin/service` or `builtin/node`.
    pub template_name: String,
    pub template_variables: TemplateVariables,
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Vec<String>,
    #[serde(rename = "TemplateID", skip_serializing)]
    pub template_id: Ignored,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TemplateVariables {
    /// The name of the service or node.
    pub name: String,
}

/// The identities of a token or role. Each appears either directly or as the templated policy that it came from.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct IdentityFields {
    #[serde(skip_serializing_if = "is_default")]
    pub service_identities: Vec<ServiceIdentityEntry>,
    #[serde(skip_serializing_if = "is_default")]
    pub node_identities: Vec<NodeIdentityEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templated_policies: Vec<TemplatedPolicyEntry>,
}

impl IdentityFields {
    /// Returns the identities, including those of the templated policies.
    pub fn expanded(&self) -> (Vec<ServiceIdentityEntry>, Vec<NodeIdentityEntry>) {
        let mut services = self.service_identities.clone();
        let mut nodes = self.node_identities.clone();

        for template in &self.templated_policies {
            let name = &template.template_variables.name;
            let datacenters = template.datacenters.clone();
            if template.template_name == super::NODE_TEMPLATE {
                nodes.extend(
                    datacenters.into_iter().map(|datacenter| NodeIdentityEntry { node_name: name.clone(), datacenter }),
                );
            } else {
                services.push(ServiceIdentityEntry { service_name: name.clone(), datacenters });
            }
        }

        (services, nodes)
    }
}

/// The `Namespace` and `Partition` fields. Their defaults appear only if the client wrote them, because Consul Community
/// Edition has no such fields, and its clients compare whole records.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TenancyFields {
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub partition: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TokenEntry {
    /// The token's public ID.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// Present only when the token is created, unless the datacenter stores token secrets.
    #[serde(rename = "SecretID", skip_serializing_if = "is_default")]
    pub secret_id: Option<Secret>,
    pub description: String,
    #[serde(skip_serializing_if = "is_default")]
    pub policies: Vec<Link>,
    #[serde(skip_serializing_if = "is_default")]
    pub roles: Vec<Link>,
    #[serde(flatten)]
    pub identities: IdentityFields,
    /// Whether the token is valid only in its own datacenter.
    pub local: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub auth_method: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub expiration_time: Option<String>,
    pub create_time: String,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    pub hash: String,
    pub create_index: u64,
    pub modify_index: u64,
}

/// A token. With `?expanded`, it includes its policies and roles.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct TokenDetails {
    #[serde(flatten)]
    pub token: TokenEntry,
    #[serde(flatten)]
    pub expansion: Option<TokenExpansion>,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct TokenExpansion {
    /// The policies of the token, of its roles and of its namespace's defaults, without duplicates.
    pub expanded_policies: Vec<PolicyEntry>,
    pub expanded_roles: Vec<RoleEntry>,
    /// The namespace's default policies, which apply where the token's own policies have no matching rule.
    #[serde(rename = "NamespaceDefaultPolicyIDs", default, skip_serializing_if = "is_default")]
    pub default_policies: Vec<String>,
    #[serde(rename = "NamespaceDefaultRoleIDs", default, skip_serializing_if = "is_default")]
    pub default_roles: Vec<String>,
    #[serde(rename = "AgentACLDefaultPolicy")]
    pub default_policy: String,
    #[serde(rename = "AgentACLDownPolicy")]
    pub down_policy: String,
    pub resolved_by_agent: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PolicyEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub description: String,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    /// The rules in HCL. Lists omit them, as in Consul.
    #[serde(skip_serializing_if = "is_default")]
    pub rules: Option<String>,
    /// The datacenters that the policy is limited to. If there are none, the field is `null` in lists and omitted
    /// elsewhere.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Option<Option<Vec<String>>>,
    pub hash: String,
    pub create_index: u64,
    pub modify_index: u64,
    /// In the response to a write: the rules that have no effect.
    #[serde(skip_serializing_if = "is_default")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RoleEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub description: String,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    #[serde(skip_serializing_if = "is_default")]
    pub policies: Vec<Link>,
    #[serde(flatten)]
    pub identities: IdentityFields,
    pub hash: String,
    pub create_index: u64,
    pub modify_index: u64,
}

/// A namespace in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamespaceEntry {
    pub name: String,
    pub description: String,
    /// Present even if it is empty, because Terraform's provider crashes otherwise.
    #[serde(rename = "ACLs")]
    pub acls: AclDefaults,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_at: Option<String>,
    pub create_index: u64,
    pub modify_index: u64,
    /// A warning that existing login settings already refer to this namespace. Present only in the response to a create
    /// request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The policies and roles that apply to every token in a namespace.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AclDefaults {
    pub policy_defaults: Vec<Link>,
    pub role_defaults: Vec<Link>,
}

/// The number of objects in a namespace, and the progress of its deletion.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamespaceContents {
    pub tokens: usize,
    pub policies: usize,
    pub roles: usize,
    pub intentions: usize,
    /// This datacenter's binding rules and auth methods that name the namespace. Omitted if there are none, or if the
    /// token lacks `acl:read` in `default`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub login_references: Vec<String>,
    /// For a deleted namespace, the datacenters that have not confirmed the deletion. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<String>,
    /// For a deleted namespace, when its name can be reused. Omitted until that time is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub free_at: Option<String>,
}

/// One permission check and its result.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PermissionCheckResult {
    pub resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub segment: String,
    pub access: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub allow: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AclReplicationStatus {
    pub enabled: bool,
    pub running: bool,
    pub source_datacenter: String,
    pub replication_type: String,
    pub replicated_index: u64,
    pub replicated_role_index: u64,
    pub replicated_token_index: u64,
    pub last_success: String,
    /// Consul's field for the time of the last replication error. It is always Go's zero time, because `carrack status`
    /// reports replication errors instead.
    pub last_error: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PolicyTemplate {
    pub template_name: String,
    pub schema: String,
    pub template: String,
    pub description: String,
}
