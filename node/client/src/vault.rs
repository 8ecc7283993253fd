//! The bodies of the Vault-compatible routes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::value::{Secret, Unsupported};

/// The envelope of Vault's successful responses, except for the health check.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[schemars(rename = "VaultResponse_{Data}_{Auth}")]
pub struct VaultResponse<Data, Auth> {
    /// A random UUID.
    pub request_id: String,
    /// Always empty, because carrack has no leases.
    pub lease_id: String,
    /// Always `false`, because carrack has no leases.
    pub renewable: bool,
    /// Always 0, because carrack has no leases.
    pub lease_duration: u64,
    /// The route's result. `null` for a login.
    pub data: Data,
    /// Always `null`, because carrack does not wrap responses.
    pub wrap_info: (),
    /// Human-readable warnings about the request, or `null` if there are none.
    pub warnings: Option<Vec<String>>,
    /// The token that a login has created. Otherwise `null`.
    pub auth: Auth,
}

/// A login in the format of Vault's Kubernetes and JWT auth methods.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultLoginRequest {
    /// Required. The name of one service, role or policy that the binding rules grant.
    pub role: Option<String>,
    /// Required. The platform's JWT, such as a Kubernetes service account token.
    pub jwt: Option<Secret>,
    /// Belongs to Vault's `approle` auth method, which carrack does not support.
    pub role_id: Value,
    /// Belongs to Vault's `approle` auth method, which carrack does not support.
    pub secret_id: Value,
    /// Belongs to Vault's `userpass` auth method, which carrack does not support.
    pub password: Value,
    /// Belongs to Vault's `aws` auth method, which carrack does not support.
    pub iam_http_request_method: Value,
    /// Belongs to Vault's `cert` auth method, which carrack does not support.
    pub name: Value,
}

/// A request to Vault's `sign` or `issue` route.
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
    /// DNS names that are assigned to the service, as an array or a comma-separated string.
    pub alt_names: Value,
    /// IP addresses that are assigned to the service, as an array or a comma-separated string.
    pub ip_sans: Value,
    /// URI SANs, as an array or a comma-separated string. A certificate can have only the service's own SPIFFE ID.
    pub uri_sans: Value,
    /// Leave it empty, because carrack issues no other types of SAN.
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

/// The ACL token from a login, in Vault's format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultAuth {
    /// The token's secret, to be sent in the header `X-Vault-Token`.
    pub client_token: Secret,
    /// The token's public ID, a UUID.
    pub accessor: String,
    /// The names of the token's policies, roles, service identities and node identities.
    pub policies: Vec<String>,
    /// The same as `policies`.
    pub token_policies: Vec<String>,
    /// An object with the `role` of the login request.
    pub metadata: serde_json::Value,
    /// The number of seconds until the token expires, or 0 if it has no expiry.
    pub lease_duration: u64,
    /// Always `false`. Log in again to get a new token.
    pub renewable: bool,
    /// Always empty, because carrack has no entities.
    pub entity_id: String,
    /// Always `service`.
    pub token_type: String,
    /// Always `true`, because tokens have no parents.
    pub orphan: bool,
    /// Always `null`, because carrack has no multi-factor authentication.
    pub mfa_requirement: Option<()>,
    /// Always 0, which means that the number of uses is unlimited.
    pub num_uses: u64,
}

/// An issued certificate in Vault's format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultSignResponse {
    /// The certificate in PEM. With the format `pem_bundle`, it also contains the chain and any generated key.
    pub certificate: String,
    /// The issuer's certificate in PEM, which is the first item of `ca_chain`.
    pub issuing_ca: String,
    /// The CA certificates in PEM, starting with the issuer.
    pub ca_chain: Vec<String>,
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// The certificate's authority key identifier, as colon-separated hexadecimal.
    pub authority_key_id: String,
    /// When the certificate expires, in seconds since the Unix epoch.
    pub expiration: u64,
    /// The generated key in PEM. Only `issue` returns it, and the server keeps no copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key: Option<Secret>,
    /// `ec`, if the response has a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key_type: Option<String>,
}

/// The trust bundle, in the format of Vault's CA certificate.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultCertificate {
    /// All roots of the trust bundle in PEM.
    pub certificate: String,
    /// Always 0.
    pub revocation_time: u64,
}

/// The request's ACL token, in Vault's format.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultTokenLookup {
    /// The token's secret. `vault login` stores the value of this field.
    pub id: Option<Secret>,
    /// The token's public ID, a UUID.
    pub accessor: String,
    /// When the token was created, in seconds since the Unix epoch.
    pub creation_time: u64,
    /// The number of seconds from the token's creation to its expiry, or 0 if it has no expiry.
    pub creation_ttl: u64,
    /// The token's description.
    pub display_name: String,
    /// Always empty, because carrack has no entities.
    pub entity_id: String,
    /// When the token expires, in RFC 3339 format. `null` if it has no expiry.
    pub expire_time: Option<String>,
    /// Always 0.
    pub explicit_max_ttl: u64,
    /// When the token was created, in RFC 3339 format.
    pub issue_time: String,
    /// Always `null`.
    pub meta: Option<()>,
    /// Always 0, which means that the number of uses is unlimited.
    pub num_uses: u64,
    /// Always `true`, because tokens have no parents.
    pub orphan: bool,
    /// `auth/AUTH_METHOD/login` for a token from a login, and otherwise `auth/token/create`.
    pub path: String,
    /// The names of the token's policies, roles, service identities and node identities.
    pub policies: Vec<String>,
    /// Always `false`.
    pub renewable: bool,
    /// The number of seconds until the token expires, or 0 if it has no expiry.
    pub ttl: u64,
    /// Always `service`.
    #[serde(rename = "type")]
    pub kind: String,
}

/// A server's ability to issue certificates, in the format of Vault's health check.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct VaultHealth {
    /// Whether the datacenter has an active root.
    pub initialized: bool,
    /// Whether the server is unable to issue certificates. `/readyz` reports the reasons.
    pub sealed: bool,
    /// Whether the server is ready but is not the leader. Unlike a Vault standby, it issues certificates.
    pub standby: bool,
    /// Always `false`.
    pub performance_standby: bool,
    /// Always `disabled`.
    pub replication_performance_mode: String,
    /// Always `disabled`.
    pub replication_dr_mode: String,
    /// The current time, in seconds since the Unix epoch.
    pub server_time_utc: u64,
    /// The server's carrack version, which is not a Vault version.
    pub version: String,
    /// The name of the server's datacenter.
    pub cluster_name: String,
    /// The UUID of the Raft cluster. Empty until the datacenter is bootstrapped.
    pub cluster_id: String,
}
