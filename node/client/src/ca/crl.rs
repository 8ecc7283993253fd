//! Certificate revocation lists (CRLs), and the verifiers that subscribe to them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of serial numbers in one request for a [`CrlEnforcement`].
pub const ENFORCEMENT_SERIALS_MAX: usize = 64;

/// The CRLs that have changed. A subscriber keeps its other CRLs, unless their signer is revoked, has expired, or is
/// not under one of the roots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlChanges {
    /// The revision of the set, which the subscriber acknowledges.
    pub revision: u64,
    pub changed: Vec<CrlEntry>,
    /// The IDs of the roots in the trust bundle.
    pub roots: Vec<String>,
    pub revoked_issuers: Vec<String>,
    /// The CRLs that expired before this time are withdrawn.
    pub expiry_cutoff: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlEntry {
    /// The ID of the issuer or root that signed the CRL.
    pub signer: String,
    pub root: String,
    pub number: u64,
    pub this_update: String,
    /// The expiry of the signer.
    pub not_after: String,
    #[serde(rename = "PEM")]
    pub pem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlSubscriptionRequest {
    /// Required. Distinguishes the verifiers of one service. It may contain ASCII letters, digits and `/:._-%`.
    pub name: String,
    /// The revision of the set that the verifier has loaded. Default: none.
    pub acknowledged: u64,
    /// Required. The expiry of the verifier's own certificate, at which the subscription ends.
    pub expires_at: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlSubscriptionResponse {
    /// The verifier may enforce the set with this revision, or a later one.
    pub revision: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlSubscriberEntry {
    #[serde(rename = "ID")]
    pub id: String,
    /// Whether the subscriber has loaded the current set.
    pub is_current: bool,
    /// The revision of the set that the subscriber has loaded, or 0.
    pub acknowledged: u64,
    pub subscribed_at: String,
    pub expires_at: String,
}

/// The subscribers of one datacenter that reject the requested certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlEnforcement {
    pub datacenter: String,
    pub subscribers: u64,
    pub enforcing: u64,
    /// The IDs of the first 16 subscribers that do not enforce the revocations yet.
    pub pending: Vec<String>,
    /// The certificates that no CRL in this datacenter lists.
    pub unlisted: Vec<UnlistedSerial>,
    /// The certificates that need no entry, because their issuer's CRL is withdrawn. Only the issuing datacenter knows
    /// that.
    pub withdrawn: Vec<String>,
    pub other_datacenters: Vec<CrlDatacenter>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnlistedSerial {
    pub serial_number: String,
    /// The cause and the remedy. It is `null` unless this datacenter issued the certificate.
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrlDatacenter {
    pub name: String,
    pub has_subscribers: bool,
}

impl CrlEnforcement {
    /// Returns whether any datacenter has subscribers.
    pub fn has_subscribers(&self) -> bool {
        self.subscribers > 0 || self.other_datacenters.iter().any(|other| other.has_subscribers)
    }
}
