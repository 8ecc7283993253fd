//! The bodies of the Vault-compatible routes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::value::{Secret, Unsupported};

/// The envelope of Vault's successful responses, except for the health check.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[schemars(rename = "VaultResponse_{Data}_{Auth}")]
pub struct VaultResponse<Data, Auth> {
    pub request_id: String,
    pub lease_id: String,
    pub renewable: bool,
    pub lease_duration: u64,
    pub data: Data,
    pub wrap_info: (),
    pub warnings: Option<Vec<String>>,
    pub auth: Auth,
}

#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultLoginRequest {
    /// Required. The name of one service, role or policy that the binding rules grant.
    pub role: Option<String>,
    /// Required.
    pub jwt: Option<Secret>,
    /// This field and the following ones belong to auth methods that carrack does not support.
    pub role_id: Value,
    pub secret_id: Value,
    pub password: Value,
    pub iam_http_request_method: Value,
    pub name: Value,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultSignRequest {
    /// Required by `sign`. A CSR in PEM format.
    pub csr: Option<String>,
    /// Whole seconds, or a number with a unit.
    pub ttl: Value,
    /// The names must be assigned to the service. If the CSR has a URI, carrack takes all names from the CSR, and warns
    /// if one of the names in this request is not among them.
    pub common_name: Value,
    pub alt_names: Value,
    pub ip_sans: Value,
    pub uri_sans: Value,
    pub other_sans: Value,
    /// `pem` or `pem_bundle`.
    pub format: Option<String>,
    /// Keeps the service's own common name out of the SANs. Any other `common_name` exists only as a SAN.
    pub exclude_cn_from_sans: Value,
    /// For `issue`: `pkcs8`, or else `der` or `pem` for SEC 1. The key is always PEM-encoded.
    pub private_key_format: Value,
    pub not_after: Unsupported,
    pub user_ids: Unsupported,
    pub cert_metadata: Unsupported,
    pub remove_roots_from_chain: Unsupported,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultAuth {
    pub client_token: Secret,
    pub accessor: String,
    pub policies: Vec<String>,
    pub token_policies: Vec<String>,
    pub metadata: serde_json::Value,
    pub lease_duration: u64,
    pub renewable: bool,
    pub entity_id: String,
    pub token_type: String,
    pub orphan: bool,
    pub mfa_requirement: Option<()>,
    pub num_uses: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultSignResponse {
    pub certificate: String,
    pub issuing_ca: String,
    pub ca_chain: Vec<String>,
    pub serial_number: String,
    pub authority_key_id: String,
    pub expiration: u64,
    /// The generated key in PEM. Only `issue` returns it, and the server keeps no copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key: Option<Secret>,
    /// `ec`, if the response has a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key_type: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultCertificate {
    /// All roots of the trust bundle in PEM.
    pub certificate: String,
    /// Always 0.
    pub revocation_time: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultTokenLookup {
    /// The token's secret. `vault login` stores the value of this field.
    pub id: Option<Secret>,
    pub accessor: String,
    pub creation_time: u64,
    pub creation_ttl: u64,
    pub display_name: String,
    pub entity_id: String,
    pub expire_time: Option<String>,
    pub explicit_max_ttl: u64,
    pub issue_time: String,
    pub meta: Option<()>,
    pub num_uses: u64,
    pub orphan: bool,
    pub path: String,
    pub policies: Vec<String>,
    pub renewable: bool,
    pub ttl: u64,
    #[serde(rename = "type")]
    pub kind: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultHealth {
    pub initialized: bool,
    pub sealed: bool,
    pub standby: bool,
    pub performance_standby: bool,
    pub replication_performance_mode: String,
    pub replication_dr_mode: String,
    pub server_time_utc: u64,
    pub version: String,
    pub cluster_name: String,
    pub cluster_id: String,
}
