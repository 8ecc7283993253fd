//! Issuing and listing certificates, and the DNS names of services.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::value::{GoDuration, Secret};

/// A request for a certificate whose private key the client holds.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct SignRequest {
    /// Required. A PEM-encoded certificate signing request that meets the CSR requirements.
    pub csr: Option<String>,
    /// A label of at most 64 bytes for one instance of the service. The new certificate supersedes the previous one
    /// with the same token, identity and slot. A superseded certificate stays valid, but carrack no longer counts it as
    /// in use. Default: derived from the public key.
    pub slot: Option<String>,
    /// The certificate's lifetime. A longer value than `LeafCertTTL` is capped. Default: `LeafCertTTL`.
    #[serde(rename = "TTL")]
    pub ttl: GoDuration,
    /// Distinguishes hosts that use the same `Slot`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<ClientHost>,
}

/// The host of a program without an agent. The server appends its ID to the request's slot or name, and
/// transfers the records that the program had under its previous slot or name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClientHost {
    /// Required. 12 lowercase hexadecimal digits.
    #[serde(rename = "ID")]
    pub id: String,
    /// The serial number of the certificate that the program already had. It may have been requested with another ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_serial_number: Option<String>,
}

impl ClientHost {
    pub const ID_DIGITS: usize = 12;

    pub fn is_valid_id(text: &str) -> bool {
        text.len() == Self::ID_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }

    /// Splits a certificate's slot into the requested slot, and the host ID if the server has appended one.
    pub fn split_slot(slot: &str) -> (&str, Option<&str>) {
        match slot.rsplit_once(':') {
            Some((requested, id)) if Self::is_valid_id(id) => (requested, Some(id)),
            _ => (slot, None),
        }
    }
}

/// Halts or resumes certificate issuance.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct HaltRequest {
    /// Required. Whether issuance is halted.
    pub halted: Option<bool>,
}

/// A change to the names, addresses or lifetime of a service's certificates.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceNamesRequest {
    /// Required. The service name, as `web` or `NAMESPACE/web`.
    pub service: Option<String>,
    /// The DNS names and wildcards to add. A request must change at least one thing.
    pub add: Vec<String>,
    /// The DNS names, IP addresses and ranges to remove. A request cannot both add and remove a name.
    pub remove: Vec<String>,
    /// The IP addresses to add. A range in CIDR notation only permits requests for its addresses.
    #[serde(rename = "AddIPAddresses", skip_serializing_if = "Vec::is_empty")]
    pub add_ip_addresses: Vec<String>,
    /// The default and maximum lifetime of the service's certificates, at most `LeafCertTTL`. `0s` removes it.
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<GoDuration>,
    /// Replaces the common name in the subject of the service's certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub common_name: Option<String>,
    /// Removes the common name. It cannot be combined with `CommonName`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub remove_common_name: bool,
    /// Assigns a name even if another service owns it, or still has unexpired certificates with it.
    pub take_over: bool,
}

/// A certificate with its private key, in Consul's format.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct AgentLeaf {
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// The certificate and its chain.
    #[serde(rename = "CertPEM")]
    pub cert_pem: String,
    /// The certificate's private key in PEM format.
    #[serde(rename = "PrivateKeyPEM")]
    pub private_key_pem: Secret,
    /// The service's name, without its namespace.
    pub service: String,
    /// The service's namespace. Omitted if it is `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The SPIFFE ID in the certificate.
    #[serde(rename = "ServiceURI")]
    pub service_uri: String,
    /// The start of the certificate's validity period, in RFC 3339 format.
    pub valid_after: String,
    /// When the certificate expires, in RFC 3339 format.
    pub valid_before: String,
    /// The Raft index at which the certificate was issued.
    pub create_index: u64,
    /// The same as `CreateIndex`, because a renewal creates a new certificate.
    pub modify_index: u64,
}

/// A page of the issuance log, which records the certificates that the datacenter has issued.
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
    /// The leaf alone.
    #[serde(rename = "CertPEM")]
    pub cert_pem: String,
    /// The leaf's chain, without the root.
    #[serde(rename = "ChainPEM")]
    pub chain_pem: String,
    /// The trust bundle.
    #[serde(rename = "RootsPEM")]
    pub roots_pem: String,
    /// The identity in the certificate's URI SAN.
    #[serde(rename = "SpiffeID")]
    pub spiffe_id: String,
    /// The certificate's `notBefore` time.
    #[serde(rename = "ValidAfter", default)]
    pub valid_after: String,
    /// The certificate's `notAfter` time.
    #[serde(rename = "ValidBefore", default)]
    pub valid_before: String,
}

/// A record of the issuance log.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct IssuanceEntry {
    /// The record's position in the issuance log, starting at 1.
    pub sequence: u64,
    /// The certificate's serial number.
    pub serial: String,
    /// The certificate's SPIFFE ID or Linkerd DNS name.
    pub identity: String,
    /// The certificate's additional DNS names. Omitted if there are none.
    #[serde(rename = "DNSNames", skip_serializing_if = "Vec::is_empty", default)]
    pub dns_names: Vec<String>,
    /// The IP addresses. Omitted if there are none.
    #[serde(rename = "IPAddresses", skip_serializing_if = "Vec::is_empty", default)]
    pub ip_addresses: Vec<String>,
    /// The common name in the certificate's subject. `Hash` covers it only through `CertificateDigest`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub common_name: Option<String>,
    /// The credential that authorized the certificate: `token ACCESSOR_ID`, `review AUTH_METHOD DIGEST` (a Kubernetes
    /// token review), `serviceaccount AUTH_METHOD NAMESPACE/NAME` (a pod certificate), `agent NODE_NAME` or `server
    /// NODE_ID`.
    pub grant: String,
    /// The SHA-256 hash of the DER-encoded public key.
    pub public_key_digest: String,
    /// The SHA-256 hash of the DER-encoded certificate.
    pub certificate_digest: String,
    /// The start of the validity period.
    pub not_before: String,
    /// The expiry time.
    pub not_after: String,
    /// The issuer that signed the certificate.
    pub issuer: String,
    /// The party that received the certificate: `agent NODE_NAME`, `login ACCESSOR_ID`, `pod NAMESPACE/NAME` or `server
    /// NODE_ID`, followed by `slot SLOT`.
    pub holder: String,
    /// The latest time at which the Raft log would have accepted the record.
    pub deadline: String,
    /// The cluster time of the record's Raft log entry.
    pub recorded_at: String,
    /// The index of the record's Raft log entry.
    pub index: u64,
    /// The sequence number of the certificate that superseded this one. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<u64>,
    /// The head of the hash chain after this record.
    pub hash: String,
}

/// A change to the DNS suffixes that are delegated to a namespace.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DnsDelegationRequest {
    /// The DNS suffixes to delegate. None may overlap a suffix or a name of another namespace.
    pub add: Vec<String>,
    /// The DNS suffixes to withdraw. The namespace's services lose their names under them.
    pub remove: Vec<String>,
}

/// The DNS suffixes that are delegated to a namespace.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DnsDelegation {
    /// The name of the namespace.
    pub namespace: String,
    /// The suffixes under which the namespace's administrators can assign DNS names.
    #[serde(rename = "DNSSuffixes")]
    pub dns_suffixes: Vec<String>,
}

/// A service with its DNS names.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceNamesEntry {
    /// The service name, as `web` or `NAMESPACE/web`.
    pub service: String,
    /// The DNS names and wildcards that are assigned to the service.
    #[serde(rename = "DNSNames")]
    pub dns_names: Vec<String>,
    /// The IP addresses and ranges. Omitted if there are none.
    #[serde(rename = "IPAddresses", skip_serializing_if = "Vec::is_empty")]
    pub ip_addresses: Vec<String>,
    /// The common name for the subject of the service's certificates. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub common_name: Option<String>,
    /// The service's own certificate lifetime.
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// The removed names that the service's certificates may still contain.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<ReleasedDnsName>,
    /// The Raft index at which the entry was created.
    pub create_index: u64,
    /// The Raft index at which the entry was last changed.
    pub modify_index: u64,
}

/// A name that was removed from a service, but that its unexpired certificates may still contain.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReleasedDnsName {
    /// The removed DNS name, IP address or common name.
    #[serde(rename = "DNSName")]
    pub dns_name: String,
    /// Whether `DNSName` was the service's common name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_common_name: bool,
    /// The time until which a certificate may contain the name, in RFC 3339 format.
    pub until: String,
}

/// The result of a search for certificates in one datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct LeavesResponse<Leaf = LeafEntry> {
    /// The certificates that match the query. The list is incomplete if `IsCut` is true.
    pub leaves: Vec<Leaf>,
    /// Whether more certificates match than the response contains.
    #[serde(rename = "IsCut", default)]
    pub is_truncated: bool,
}

/// An issued certificate and its current status.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeafEntry {
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// The certificate's SPIFFE ID or Linkerd DNS name.
    pub identity: String,
    /// As in the issuance log.
    pub grant: String,
    /// As in the issuance log.
    pub holder: String,
    /// The key ID of the issuer that signed the certificate.
    pub issuer: String,
    /// The root that signed the issuer.
    pub root: Option<String>,
    /// The start of the certificate's validity period, in RFC 3339 format.
    pub not_before: String,
    /// When the certificate expires, in RFC 3339 format.
    pub not_after: String,
    /// The position in the issuance log.
    pub sequence: u64,
    /// Whether the same holder has received a newer certificate for the same identity.
    pub superseded: bool,
    /// Whether the certificate is no longer in use because its agent has left, its pod has ended, or its pod has a
    /// newer certificate from another login. Omitted if `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub released: bool,
    /// Whether the certificate's serial number is revoked, or its issuer is withdrawn.
    pub revoked: bool,
}
