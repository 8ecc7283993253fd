//! Issuing and listing certificates, and the DNS names of services.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::{GoDuration, Secret};

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct SignRequest {
    /// Required: a CSR in PEM format, with the SPIFFE ID of one service as its URI SAN.
    pub csr: Option<String>,
    /// Names the instance that holds the certificate. A new certificate supersedes the previous one of its slot.
    pub slot: Option<String>,
    /// Shortens the certificate's lifetime.
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct HaltRequest {
    /// Required: whether issuance is halted.
    pub halted: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceNamesRequest {
    /// Required: the service whose DNS names change.
    pub service: Option<String>,
    pub add: Vec<String>,
    pub remove: Vec<String>,
    /// Also adds a name that unexpired certificates of another service may still contain.
    pub take_over: bool,
}

/// A certificate with its private key, in Consul's format. No other response contains a private key.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AgentLeaf {
    pub serial_number: String,
    /// The certificate and its chain.
    #[serde(rename = "CertPEM")]
    pub cert_pem: String,
    #[serde(rename = "PrivateKeyPEM")]
    pub private_key_pem: Secret,
    pub service: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(rename = "ServiceURI")]
    pub service_uri: String,
    pub valid_after: String,
    pub valid_before: String,
    pub create_index: u64,
    pub modify_index: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct IssuanceLogPage<Record = IssuanceEntry> {
    /// The latest hash in the issuance log's hash chain.
    pub head: String,
    /// The total number of certificates ever recorded.
    pub length: u64,
    /// The records, oldest first.
    pub records: Vec<Record>,
}

/// The response to `PUT /v1/carrack/sign`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct SignedCertificate {
    /// The serial number, as colon-separated hexadecimal.
    #[serde(rename = "SerialNumber")]
    pub serial_number: String,
    /// The PEM-encoded leaf certificate.
    #[serde(rename = "CertPEM")]
    pub cert_pem: String,
    /// The intermediate certificates between the leaf and a root.
    #[serde(rename = "ChainPEM")]
    pub chain_pem: String,
    /// The trust bundle.
    #[serde(rename = "RootsPEM")]
    pub roots_pem: String,
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: String,
    /// The start of the validity period.
    #[serde(rename = "ValidAfter", default)]
    pub valid_after: String,
    /// The expiry time.
    #[serde(rename = "ValidBefore", default)]
    pub valid_before: String,
}

/// A record of the issuance log.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct IssuanceEntry {
    /// The position of the record in the issuance log.
    pub sequence: u64,
    /// The leaf's serial number.
    pub serial: String,
    /// The identity in the leaf.
    pub identity: String,
    /// The DNS names in the leaf. Older releases omit this field.
    #[serde(rename = "DNSNames", skip_serializing_if = "Vec::is_empty", default)]
    pub dns_names: Vec<String>,
    /// The credential that authorized the leaf.
    pub grant: String,
    /// SHA-256 of the leaf's public key.
    pub public_key_digest: String,
    /// SHA-256 of the certificate.
    pub certificate_digest: String,
    /// The start of the validity period.
    pub not_before: String,
    /// The expiry time.
    pub not_after: String,
    /// The key id of the issuer that signed the leaf.
    pub issuer: String,
    /// The party that holds the leaf.
    pub holder: String,
    /// The deadline for committing this record. The state machine would have rejected the record after this time.
    pub deadline: String,
    /// The cluster time of the record's Raft log entry.
    pub recorded_at: String,
    /// The index of the record's Raft log entry.
    pub index: u64,
    /// The sequence number of the record that superseded this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<u64>,
    /// The head of the hash chain after this record.
    pub hash: String,
}

/// A service with its DNS names.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceNamesEntry {
    pub service: String,
    #[serde(rename = "DNSNames")]
    pub dns_names: Vec<String>,
    /// Names that were removed from the service, but that its unexpired leaves may still contain.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<ReleasedDnsName>,
    pub create_index: u64,
    pub modify_index: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReleasedDnsName {
    #[serde(rename = "DNSName")]
    pub dns_name: String,
    pub until: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct LeavesResponse<Leaf = LeafEntry> {
    pub leaves: Vec<Leaf>,
    /// Whether the list is truncated because more leaves match.
    #[serde(rename = "IsCut", default)]
    pub is_truncated: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeafEntry {
    pub serial_number: String,
    pub identity: String,
    pub grant: String,
    pub holder: String,
    pub issuer: String,
    pub root: Option<String>,
    pub not_before: String,
    pub not_after: String,
    pub sequence: u64,
    /// Whether a newer leaf of the same holder has replaced this one.
    pub superseded: bool,
    pub revoked: bool,
}
