//! JWT-SVIDs, their keys, and the bundles of federated trust domains.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::value::GoDuration;

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct JwtSvidRequest {
    /// Required: the service that the JWT-SVID identifies.
    pub service: Option<String>,
    /// Required: the intended recipients.
    pub audience: Vec<String>,
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
}

/// The bundle of a federated trust domain, its endpoint, or both. An absent field keeps its value.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct BundleRequest {
    /// A SPIFFE bundle as an object or a string, or certificates in PEM format.
    pub bundle: Value,
    #[serde(rename = "URL")]
    pub url: Option<String>,
    /// The SPIFFE ID of an `https_spiffe` endpoint.
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub struct JwtSvidResponse {
    #[serde(rename = "SVID")]
    pub svid: String,
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: String,
    #[serde(rename = "ExpiresAt")]
    pub expires_at: String,
}

/// A JWT signing key in the list for operators.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct JwtKeyEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub datacenter: String,
    #[serde(rename = "ServerID")]
    pub server_id: u64,
    pub algorithm: String,
    pub signs_until: String,
    pub published_until: String,
    /// The datacenters that have not published the key yet.
    pub unconfirmed: Vec<String>,
    pub create_index: u64,
    pub modify_index: u64,
}

/// The JSON representation of a federated trust domain.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct FederatedBundleEntry {
    pub trust_domain: String,
    /// The bundle in the SPIFFE bundle format. Absent if it has not been fetched yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bundle: Option<Value>,
    pub roots: usize,
    #[serde(rename = "JWTKeys")]
    pub jwt_keys: usize,
    #[serde(rename = "URL", skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    #[serde(rename = "SpiffeID", skip_serializing_if = "Option::is_none")]
    pub spiffe_id: Option<String>,
    /// The time at which the bundle was stored.
    #[serde(rename = "CameAt", skip_serializing_if = "Option::is_none")]
    pub stored_at: Option<String>,
    /// In the primary datacenter: the error from this server's last attempt to fetch the bundle.
    #[serde(rename = "Trouble", skip_serializing_if = "Option::is_none")]
    pub fetch_error: Option<String>,
    /// In the response to a write: the entries of the supplied bundle that were not stored, with the reasons.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<String>,
    pub create_index: u64,
    pub modify_index: u64,
}
