//! Response bodies for roots, signed certificates and the issuance log.

use serde::{Deserialize, Serialize};

/// Consul's answer for the roots.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Roots {
    /// The active root's id.
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: String,
    /// The trust domain.
    pub trust_domain: String,
    /// The roots.
    #[serde(default)]
    pub roots: Vec<RootEntry>,
}

/// A root as Consul shows it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct RootEntry {
    /// The id.
    #[serde(rename = "ID")]
    pub id: String,
    /// The name.
    #[serde(default)]
    pub name: String,
    /// Consul's field has 64 bits: the low ones of the serial.
    #[serde(default)]
    pub serial_number: u64,
    #[serde(rename = "SigningKeyID", default)]
    pub signing_key_id: String,
    #[serde(default)]
    pub external_trust_domain: String,
    /// The first second.
    #[serde(default)]
    pub not_before: String,
    /// The last second.
    #[serde(default)]
    pub not_after: String,
    /// The certificate in PEM.
    pub root_cert: String,
    /// Cross-signed certificates alone: issuers travel in leaf chains.
    pub intermediate_certs: Option<Vec<String>>,
    /// Whether it is the active one.
    #[serde(default)]
    pub active: bool,
    /// Its key's type.
    #[serde(default)]
    pub private_key_type: String,
    /// Its key's size.
    #[serde(default)]
    pub private_key_bits: u32,
    #[serde(default)]
    pub create_index: u64,
    #[serde(default)]
    pub modify_index: u64,
}

/// `PUT /v1/carrack/sign`
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct SignedCertificate {
    /// The serial, in hexadecimal digits with colons.
    #[serde(rename = "SerialNumber")]
    pub serial_number: String,
    /// The leaf.
    #[serde(rename = "CertPEM")]
    pub cert_pem: String,
    /// What stands between the leaf and a root.
    #[serde(rename = "ChainPEM")]
    pub chain_pem: String,
    /// The roots to trust.
    #[serde(rename = "RootsPEM")]
    pub roots_pem: String,
    /// The identity in the leaf.
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: String,
    /// The first second.
    #[serde(rename = "ValidAfter", default)]
    pub valid_after: String,
    /// The last second.
    #[serde(rename = "ValidBefore", default)]
    pub valid_before: String,
}

/// A record of the issuance log.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct IssuanceEntry {
    /// The place in the log.
    pub sequence: u64,
    /// The leaf's serial.
    pub serial: String,
    /// The identity in the leaf.
    pub identity: String,
    /// The DNS names in it; servers of before name none.
    #[serde(rename = "DNSNames", skip_serializing_if = "Vec::is_empty", default)]
    pub dns_names: Vec<String>,
    /// What entitled it.
    pub grant: String,
    /// SHA-256 of its public key.
    pub public_key_digest: String,
    /// SHA-256 of the certificate.
    pub certificate_digest: String,
    /// The first second.
    pub not_before: String,
    /// The last second.
    pub not_after: String,
    /// The issuer that signed it.
    pub issuer: String,
    /// Who keeps it.
    pub holder: String,
    /// When the proposal would have lapsed.
    pub deadline: String,
    /// The stamp of its log entry.
    pub recorded_at: String,
    /// The index of its log entry.
    pub index: u64,
    /// The record that superseded it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<u64>,
    /// The head of the hash chain after it.
    pub hash: String,
}
