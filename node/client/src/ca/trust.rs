//! JWT-SVIDs, their keys, and the bundles of federated trust domains.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::value::GoDuration;

/// A request for a JWT that proves a service's identity.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct JwtSvidRequest {
    /// Required. The service name, as `web` or `NAMESPACE/web`.
    pub service: Option<String>,
    /// Required. The `aud` claim: 1 to 16 audiences of at most 512 bytes each.
    pub audience: Vec<String>,
    /// The JWT-SVID's lifetime. A longer value than `1h` is capped. Default: `5m`.
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
}

/// The bundle of a federated trust domain, its endpoint, or both. An absent field keeps its value.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BundleRequest {
    /// The bundle in the SPIFFE bundle format, or a string of PEM-encoded root certificates.
    pub bundle: Value,
    /// The bundle endpoint from which carrack refreshes the bundle, of at most 1,024 bytes. It must use `https://`,
    /// except for a loopback address without `SpiffeID`. It must not contain a user name or password.
    #[serde(rename = "URL")]
    pub url: Option<String>,
    /// The SPIFFE ID of the endpoint's server, which selects the `https_spiffe` profile instead of `https_web`. It
    /// requires `URL`, and carrack must have the bundle of the ID's trust domain.
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: Option<String>,
}

/// A signed JWT-SVID.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct JwtSvidResponse {
    /// The JWT.
    #[serde(rename = "SVID")]
    pub svid: String,
    /// The service's identity, which is the JWT's `sub` claim.
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: String,
    /// The time in the JWT's `exp` claim, in RFC 3339 format.
    #[serde(rename = "ExpiresAt")]
    pub expires_at: String,
}

/// A JWT signing key in the list for operators.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct JwtKeyEntry {
    /// The key's `kid`: 40 hexadecimal digits.
    #[serde(rename = "ID")]
    pub id: String,
    /// The datacenter of the server that holds the private key.
    pub datacenter: String,
    /// The node ID of the server that holds the private key.
    #[serde(rename = "ServerID")]
    pub server_id: u64,
    /// The JWS algorithm, such as `ES256`.
    pub algorithm: String,
    /// When the server stops signing with the key.
    pub signs_until: String,
    /// When the key is removed from the trust bundle.
    pub published_until: String,
    /// The datacenters that do not publish the key yet.
    pub unconfirmed: Vec<String>,
    /// The Raft index at which the key's record was created.
    pub create_index: u64,
    /// The Raft index at which the key's record was last changed.
    pub modify_index: u64,
}

/// The JSON representation of a federated trust domain.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct FederatedBundleEntry {
    /// The federated trust domain.
    pub trust_domain: String,
    /// The bundle in the SPIFFE bundle format. Absent if it has not been fetched yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bundle: Option<Value>,
    /// The number of roots in the bundle.
    pub roots: usize,
    /// The number of JWT signing keys in the bundle.
    #[serde(rename = "JWTKeys")]
    pub jwt_keys: usize,
    /// The bundle endpoint.
    #[serde(rename = "URL", skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The SPIFFE ID of the endpoint's server.
    #[serde(rename = "SpiffeID", skip_serializing_if = "Option::is_none")]
    pub spiffe_id: Option<String>,
    /// The time at which the bundle was stored.
    #[serde(rename = "CameAt", skip_serializing_if = "Option::is_none")]
    pub stored_at: Option<String>,
    /// In the primary, the error from the responding server's last attempt to fetch the bundle. Omitted if there is
    /// none.
    #[serde(rename = "Trouble", skip_serializing_if = "Option::is_none")]
    pub fetch_error: Option<String>,
    /// In the response to `PUT`, the entries of the supplied bundle that were not stored, with the reasons. Omitted if
    /// there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<String>,
    /// The Raft index at which the entry was created.
    pub create_index: u64,
    /// The Raft index at which the entry was last changed.
    pub modify_index: u64,
}
