//! Tokens, policies, roles and namespaces in Consul's format.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Creator;
use crate::{
    oidc::Person,
    value::{Ignored, Secret, is_default},
};

/// A reference to a policy or a role. A request needs only one of the two fields.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct Link {
    /// The UUID of the policy or role.
    #[serde(rename = "ID")]
    pub id: String,
    /// The name of the policy or role, without its namespace.
    #[serde(rename = "Name")]
    pub name: String,
}

/// Permission to act as a service and its sidecar proxy, and to read services and nodes.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceIdentityEntry {
    /// The service's name, in the namespace of the token or role.
    pub service_name: String,
    /// The datacenters in which the identity is valid. An empty list means all.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Vec<String>,
}

/// Permission to act as a node, and to read services.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeIdentityEntry {
    /// The node on which the identity grants `node:write`.
    pub node_name: String,
    /// The only datacenter in which the identity is valid.
    pub datacenter: String,
}

/// A service or node identity, in the form of Consul's templated policies.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TemplatedPolicyEntry {
    /// `builtin/service` or `builtin/node`.
    pub template_name: String,
    /// The service or node to which the template is applied.
    pub template_variables: TemplateVariables,
    /// The datacenters in which the identity is valid. `builtin/node` requires at least one. For `builtin/service`, an
    /// empty or absent list means all.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenters: Vec<String>,
    #[serde(rename = "TemplateID", skip_serializing)]
    pub template_id: Ignored,
}

/// The values to substitute into a templated policy.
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
    /// The services that the token or role can act as. Omitted if there are none.
    #[serde(skip_serializing_if = "is_default")]
    pub service_identities: Vec<ServiceIdentityEntry>,
    /// The nodes that the token or role can act as. Omitted if there are none.
    #[serde(skip_serializing_if = "is_default")]
    pub node_identities: Vec<NodeIdentityEntry>,
    /// The service and node identities that were written as templated policies. Omitted if there are none.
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
    /// The namespace that contains the object. `default` is omitted unless the client wrote it.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: Option<String>,
    /// Consul's admin partition, which is always `default`. Omitted unless the client wrote it.
    #[serde(skip_serializing_if = "is_default")]
    pub partition: Option<String>,
}

/// An ACL token in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TokenEntry {
    /// The token's public ID.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// The secret that authenticates requests. Present only when the token is created, unless the datacenter stores
    /// token secrets.
    #[serde(rename = "SecretID", skip_serializing_if = "is_default")]
    pub secret_id: Option<Secret>,
    /// A free-form note about the token.
    pub description: String,
    /// The policies that are linked directly to the token. Omitted if there are none.
    #[serde(skip_serializing_if = "is_default")]
    pub policies: Vec<Link>,
    /// The roles whose policies and identities the token has. Omitted if there are none.
    #[serde(skip_serializing_if = "is_default")]
    pub roles: Vec<Link>,
    #[serde(flatten)]
    pub identities: IdentityFields,
    /// Whether the token is valid only in its own datacenter.
    pub local: bool,
    /// The name of the auth method that created the token. Omitted unless the token comes from a login.
    #[serde(skip_serializing_if = "is_default")]
    pub auth_method: Option<String>,
    /// The person who signed in. Omitted unless an auth method of type `oidc` created the token.
    #[serde(skip_serializing_if = "is_default")]
    pub person: Option<Person>,
    /// The person from whose sign-in the token descends, through any number of tokens. Omitted if there is none, or if
    /// the token was created before carrack recorded creators.
    #[serde(skip_serializing_if = "is_default")]
    pub creator: Option<Creator>,
    /// When the token expires, in RFC 3339 format. Omitted if it never expires.
    #[serde(skip_serializing_if = "is_default")]
    pub expiration_time: Option<String>,
    /// When the token was created, in RFC 3339 format.
    pub create_time: String,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    /// An opaque hash of the token's content, which is the same in all datacenters. Pass it as `?expected-hash=` to
    /// make an update conditional.
    pub hash: String,
    /// The Raft index at which the token was created.
    pub create_index: u64,
    /// The Raft index at which the token was last changed.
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
    /// With `?expanded`, the full definitions of the roles that apply to the token.
    pub expanded_roles: Vec<RoleEntry>,
    /// The namespace's default policies, which apply where the token's own policies have no matching rule.
    #[serde(rename = "NamespaceDefaultPolicyIDs", default, skip_serializing_if = "is_default")]
    pub default_policies: Vec<String>,
    /// With `?expanded`, the UUIDs of the namespace's default roles. Omitted if there are none.
    #[serde(rename = "NamespaceDefaultRoleIDs", default, skip_serializing_if = "is_default")]
    pub default_roles: Vec<String>,
    /// With `?expanded`, the action that applies if no rule matches. Always `deny`.
    #[serde(rename = "AgentACLDefaultPolicy")]
    pub default_policy: String,
    /// With `?expanded`, always `extend-cache`, for compatibility with Consul.
    #[serde(rename = "AgentACLDownPolicy")]
    pub down_policy: String,
    /// With `?expanded`, the name of the responding server.
    pub resolved_by_agent: String,
}

/// An ACL policy in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PolicyEntry {
    /// The policy's UUID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The policy's name, which is unique in its namespace.
    pub name: String,
    /// A free-form note about the policy.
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
    /// An opaque hash of the policy's name, description, rules and datacenters.
    pub hash: String,
    /// The Raft index at which the policy was created.
    pub create_index: u64,
    /// The Raft index at which the policy was last changed.
    pub modify_index: u64,
    /// In the response to a write: the rules that have no effect.
    #[serde(skip_serializing_if = "is_default")]
    pub warnings: Vec<String>,
}

/// An ACL role in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RoleEntry {
    /// The role's UUID.
    #[serde(rename = "ID")]
    pub id: String,
    /// The role's name, which is unique in its namespace.
    pub name: String,
    /// A free-form note about the role.
    pub description: String,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    /// The policies that the role grants to its tokens. Omitted if there are none.
    #[serde(skip_serializing_if = "is_default")]
    pub policies: Vec<Link>,
    #[serde(flatten)]
    pub identities: IdentityFields,
    /// An opaque hash of the role's content, which is the same in all datacenters. Pass it as `?expected-hash=` to make
    /// an update conditional.
    pub hash: String,
    /// The Raft index at which the role was created.
    pub create_index: u64,
    /// The Raft index at which the role was last changed.
    pub modify_index: u64,
}

/// A namespace in Consul's JSON format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamespaceEntry {
    /// The name by which `?ns=` and SPIFFE IDs refer to the namespace.
    pub name: String,
    /// A free-form note about the namespace.
    pub description: String,
    /// The default policies and roles of the namespace's tokens. Present even if it is empty, because Terraform's
    /// provider crashes otherwise.
    #[serde(rename = "ACLs")]
    pub acls: AclDefaults,
    #[serde(flatten)]
    pub tenancy: TenancyFields,
    /// User-defined metadata. Omitted if it is empty.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// When the namespace was deleted, in RFC 3339 format. Omitted unless it is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_at: Option<String>,
    /// The Raft index at which the namespace was created.
    pub create_index: u64,
    /// The Raft index at which the namespace was last changed.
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
    /// The policies that apply where a token's own policies have no matching rule.
    pub policy_defaults: Vec<Link>,
    /// The roles that apply where a token's own policies have no matching rule.
    pub role_defaults: Vec<Link>,
}

/// The number of objects in a namespace, and the progress of its deletion.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct NamespaceContents {
    /// The number of ACL tokens in the namespace.
    pub tokens: usize,
    /// The number of ACL policies in the namespace.
    pub policies: usize,
    /// The number of ACL roles in the namespace.
    pub roles: usize,
    /// The number of intentions that name the namespace.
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
    /// The checked kind of resource, such as `acl`, `operator` or `service`.
    pub resource: String,
    /// The name of the checked service or node. Omitted if the check had none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub segment: String,
    /// The checked access level: `read`, `list` or `write`.
    pub access: String,
    /// The namespace that the check named. Omitted if it named none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Whether the request's token has the permission.
    pub allow: bool,
}

/// The status of ACL replication from the primary datacenter, in Consul's format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AclReplicationStatus {
    /// `true` in a secondary datacenter, and `false` in the primary.
    pub enabled: bool,
    /// The same as `Enabled`, even while the primary is unreachable.
    pub running: bool,
    /// The name of the primary datacenter. Empty in the primary itself.
    pub source_datacenter: String,
    /// `tokens` in a secondary datacenter, and empty in the primary.
    pub replication_type: String,
    /// The primary's revision up to which policies are replicated.
    pub replicated_index: u64,
    /// The same as `ReplicatedIndex`, because roles are replicated together with policies.
    pub replicated_role_index: u64,
    /// The primary's revision up to which global tokens are replicated.
    pub replicated_token_index: u64,
    /// The last contact with the primary, in RFC 3339 format. It is Go's zero time if there was none.
    pub last_success: String,
    /// Consul's field for the time of the last replication error. It is always Go's zero time, because `carrack status`
    /// reports replication errors instead.
    pub last_error: String,
}

/// A built-in template for the rules of a service or node identity.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PolicyTemplate {
    /// `builtin/service` or `builtin/node`.
    pub template_name: String,
    /// The JSON Schema of the template's variables, as a string.
    pub schema: String,
    /// The rules in HCL, with `{{.Name}}` in place of the service or node.
    pub template: String,
    /// A human-readable summary of the permissions that the template grants.
    pub description: String,
}
