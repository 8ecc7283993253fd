//! Response bodies for roots, signed certificates and the issuance log.

use serde::{Deserialize, Serialize};

/// The list of CA roots in Consul's JSON format.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct RootsResponse {
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: String,
    pub trust_domain: String,
    #[serde(default)]
    pub roots: Vec<RootEntry>,
}

/// A root certificate in Consul's JSON format.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct RootEntry {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(default)]
    pub name: String,
    /// The low 64 bits of the serial number, because Consul's field is a 64-bit integer.
    #[serde(default)]
    pub serial_number: u64,
    #[serde(rename = "SigningKeyID", default)]
    pub signing_key_id: String,
    #[serde(default)]
    pub external_trust_domain: String,
    /// The start of the validity period.
    #[serde(default)]
    pub not_before: String,
    /// The expiry time.
    #[serde(default)]
    pub not_after: String,
    /// The PEM-encoded certificate.
    pub root_cert: String,
    /// The root's cross-signed certificates. Issuer certificates are not listed here, because they are sent in each
    /// leaf's chain.
    pub intermediate_certs: Option<Vec<String>>,
    /// Whether this is the active root.
    #[serde(default)]
    pub active: bool,
    #[serde(default)]
    pub private_key_type: String,
    #[serde(default)]
    pub private_key_bits: u32,
    #[serde(default)]
    pub create_index: u64,
    #[serde(default)]
    pub modify_index: u64,
}

/// The response to `PUT /v1/carrack/sign`.
#[derive(Clone, Debug, Deserialize, Serialize)]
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
#[derive(Clone, Debug, Deserialize, Serialize)]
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

/// The response of `PUT /v1/carrack/revocations`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct LeafRevocations {
    /// The matching leaves, including those that were already revoked.
    pub revoked: Vec<RevokedLeaf>,
    /// The datacenters whose issuance logs were not searched.
    pub unreached_datacenters: Vec<UnreachedDatacenter>,
    /// Whether the request reached its limit, so that more leaves may match.
    #[serde(rename = "IsCut")]
    pub is_truncated: bool,
    #[serde(skip)]
    pub newly_revoked: usize,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RevokedLeaf {
    pub serial_number: String,
    pub identity: String,
    pub not_after: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UnreachedDatacenter {
    pub name: String,
    pub reason: String,
}
