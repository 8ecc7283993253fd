//! Certificate revocation lists (CRLs), and the verifiers that subscribe to them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ClientHost;
/// Maximum number of serial numbers in one request for a [`CrlEnforcement`].
pub const ENFORCEMENT_SERIALS_MAX: usize = 64;

/// The CRLs that have changed. A subscriber keeps its other CRLs, unless their signer is revoked, has expired, or is
/// not under one of the roots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlChanges {
    /// The revision of the set, which the subscriber acknowledges.
    pub revision: u64,
    /// The CRLs that are newer than the revision that the client has, or all CRLs if it has none.
    pub changed: Vec<CrlEntry>,
    /// The IDs of the roots in the trust bundle.
    pub roots: Vec<String>,
    /// The key IDs of the revoked issuers, whose CRLs the subscriber must drop.
    pub revoked_issuers: Vec<String>,
    /// The CRLs that expired before this time are withdrawn.
    pub expiry_cutoff: String,
}

/// The certificate revocation list (CRL) of one issuer or root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlEntry {
    /// The ID of the issuer or root that signed the CRL.
    pub signer: String,
    /// The key ID of the signer's root, or of the signer itself if it is a root.
    pub root: String,
    /// The CRL number. A later CRL of the same signer has a higher number.
    pub number: u64,
    /// The CRL's `thisUpdate` time, in RFC 3339 format.
    pub this_update: String,
    /// The expiry of the signer.
    pub not_after: String,
    /// The signed CRL in PEM format.
    #[serde(rename = "PEM")]
    pub pem: String,
}

/// Subscribes a verifier to CRLs, or acknowledges the set that it has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlSubscriptionRequest {
    /// Required. Distinguishes the verifiers of one service. It may contain ASCII letters, digits and `/:._-%`.
    pub name: String,
    /// The revision of the set that the verifier has loaded. Default: none.
    pub acknowledged: u64,
    /// Required. The expiry of the verifier's own certificate, at which the subscription ends.
    pub expires_at: String,
    /// Distinguishes hosts that use the same `Name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<ClientHost>,
}

/// The confirmation of a CRL subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlSubscriptionResponse {
    /// The verifier may enforce the set with this revision, or a later one.
    pub revision: u64,
}

/// A verifier that subscribes to CRLs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlSubscriberEntry {
    /// The ID under which waits and enforcement reports list the subscriber.
    #[serde(rename = "ID")]
    pub id: String,
    /// Whether the subscriber has loaded the current set.
    pub is_current: bool,
    /// The revision of the set that the subscriber has loaded, or 0.
    pub acknowledged: u64,
    /// When the verifier subscribed, in RFC 3339 format.
    pub subscribed_at: String,
    /// When the verifier's own certificate expires, in RFC 3339 format. The subscription is deleted then.
    pub expires_at: String,
}

/// The subscribers of one datacenter that reject the requested certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlEnforcement {
    /// The name of the responding datacenter.
    pub datacenter: String,
    /// The number of CRL subscribers in this datacenter.
    pub subscribers: u64,
    /// The number of subscribers that have loaded the CRLs with the revocations.
    pub enforcing: u64,
    /// The IDs of the first 16 subscribers that do not enforce the revocations yet.
    pub pending: Vec<String>,
    /// The certificates that no CRL in this datacenter lists.
    pub unlisted: Vec<UnlistedSerial>,
    /// The certificates that need no entry, because their issuer's CRL is withdrawn. Only the issuing datacenter knows
    /// that.
    pub withdrawn: Vec<String>,
    /// The other datacenters, whose subscribers this response does not count.
    pub other_datacenters: Vec<CrlDatacenter>,
}

/// A certificate that no CRL in the responding datacenter lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnlistedSerial {
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// The cause and the remedy. It is `null` unless this datacenter issued the certificate.
    pub reason: Option<String>,
}

/// Another datacenter, which may have its own CRL subscribers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlDatacenter {
    /// The datacenter's name, as in `?dc=`.
    pub name: String,
    /// Whether the datacenter is known to have CRL subscribers.
    pub has_subscribers: bool,
}

impl CrlEnforcement {
    /// Returns whether any datacenter has subscribers.
    pub fn has_subscribers(&self) -> bool {
        self.subscribers > 0 || self.other_datacenters.iter().any(|other| other.has_subscribers)
    }
}
