//! HTTP API response types that the CLI parses, with Consul's CamelCase field names. Nonessential fields have defaults,
//! so that commands also work against older and newer servers.

use serde::Deserialize;

/// The response of `PUT /v1/carrack/join-token`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct JoinToken {
    pub token: String,
    /// The only node name that can join with the token.
    pub node_name: String,
    pub expires_at: String,
    /// The command to run on the new server.
    pub command: String,
    /// A warning to show before the token is used.
    #[serde(default)]
    pub warning: Option<String>,
}

/// The response of `PUT /v1/carrack/federation/token`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FederationToken {
    pub token: String,
    /// The only datacenter that can join with the token.
    pub datacenter: String,
    pub expires_at: String,
    /// The command that joins the new datacenter with the token.
    pub command: String,
}

/// The response of `GET /v1/agent/self`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentSelfResponse {
    pub config: AgentSelfConfig,
}

/// The part of a server's configuration that any token can read.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentSelfConfig {
    pub datacenter: String,
}

/// The response of `GET /v1/carrack/issuance`: one page of the issuance log.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct IssuancePage {
    /// The latest hash in the issuance log's hash chain.
    pub head: String,
    /// The total number of certificates ever recorded.
    pub length: u64,
    /// The records, oldest first.
    #[serde(default)]
    pub records: Vec<serde_json::Value>,
}

/// An ACL token, as the `/v1/acl` routes return it.
#[derive(Debug, Deserialize)]
pub struct AclToken {
    /// The token's public ID.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// The token's secret. Present only in the response that creates the token.
    #[serde(rename = "SecretID", default)]
    pub secret_id: String,
    #[serde(rename = "Description", default)]
    pub description: String,
    #[serde(rename = "Policies", default)]
    pub policies: Option<Vec<AclLink>>,
    #[serde(rename = "ServiceIdentities", default)]
    pub service_identities: Option<Vec<AclServiceIdentity>>,
    #[serde(rename = "Roles", default)]
    pub roles: Option<Vec<AclLink>>,
    #[serde(rename = "NodeIdentities", default)]
    pub node_identities: Option<Vec<AclNodeIdentity>>,
    #[serde(rename = "ExpirationTime", default)]
    pub expiration_time: Option<String>,
    #[serde(rename = "CreateTime", default)]
    pub create_time: String,
    /// The token's namespace, or `None` for `default`.
    #[serde(rename = "Namespace", default)]
    pub namespace: Option<String>,
}

/// A reference to a policy or role.
#[derive(Debug, Deserialize)]
pub struct AclLink {
    #[serde(rename = "ID", default)]
    pub id: String,
    #[serde(rename = "Name", default)]
    pub name: String,
}

/// The response of `GET /v1/acl/role/<id>`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclRole {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    /// The role's namespace, or `None` for `default`.
    pub namespace: Option<String>,
    #[serde(default)]
    pub description: String,
    #[serde(default)]
    pub policies: Option<Vec<AclLink>>,
    #[serde(default)]
    pub service_identities: Option<Vec<AclServiceIdentity>>,
    #[serde(default)]
    pub node_identities: Option<Vec<AclNodeIdentity>>,
}

/// A node identity of a token or role.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclNodeIdentity {
    pub node_name: String,
    pub datacenter: String,
}

/// A service identity of a token or role.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AclServiceIdentity {
    pub service_name: String,
    /// The datacenters in which the identity is valid. An empty or absent list means all.
    #[serde(default)]
    pub datacenters: Option<Vec<String>>,
}

/// An ACL policy, as the `/v1/acl` routes return it.
#[derive(Debug, Deserialize)]
pub struct AclPolicy {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Name")]
    pub name: String,
    #[serde(rename = "Description", default)]
    pub description: String,
    /// The policy's namespace, or `None` for `default`.
    #[serde(rename = "Namespace")]
    pub namespace: Option<String>,
    /// The rules in HCL. List responses omit them.
    #[serde(rename = "Rules", default)]
    pub rules: String,
    /// The datacenters in which the policy applies. An empty or absent list means all.
    #[serde(rename = "Datacenters", default)]
    pub datacenters: Option<Vec<String>>,
    /// Warnings about rules that have no effect. Present only in the response to a write.
    #[serde(rename = "Warnings", default)]
    pub warnings: Vec<String>,
}
