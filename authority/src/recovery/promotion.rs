//! A datacenter's claim to be the primary, its proof, and its limits. An accepted claim stops the primary from issuing.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    history::PrimaryHistory,
    switchover::{Switchover, SwitchoverId},
};
use crate::{
    federation::{DATACENTERS_MAX, Datacenter},
    id::NodeId,
    key::Der,
    spiffe::Name,
    time::Timestamp,
    x509::{CertificateFacts, signature::verify_ecdsa_sha256},
};

/// The lifetime of a promotion certificate. A secondary that returns later needs a renewed one, or a token.
pub const PROMOTION_CERTIFICATE_TTL: Duration = Duration::from_secs(24 * 3600);
/// Maximum size of an ECDSA signature in DER. P-521 needs 139 bytes.
pub const SIGNATURE_BYTES_MAX: usize = 256;

/// Maximum number of datacenter names whose promotion is forbidden. A name stays listed after its datacenter's removal.
pub const FORBIDDEN_PROMOTIONS_MAX: usize = 4 * DATACENTERS_MAX;

/// A change to the primary's limits on promotions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromotionLimit {
    /// Forbids the promotion of every current or future secondary with this name.
    Forbid(Name),
    Allow(Name),
    /// Records a secondary's report that these revoked servers never had a key of its current server CA.
    ConfirmServerCa {
        datacenter: Name,
        cluster: Uuid,
        servers: BTreeSet<NodeId>,
    },
}

/// The reason why a datacenter's claim to be the primary is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimRefusal {
    #[error("an operator has forbidden its promotion")]
    Forbidden,
    #[error("its revoked server {0} may have the key of its server CA")]
    ExposedServerCa(NodeId),
}

/// A primary's response to another datacenter's claim to be the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimVerdict {
    /// The claimant has replaced this primary, which must stop issuing.
    Accepted,
    Refused(ClaimRefusal),
    /// This primary has replaced the claimant, which has returned to an older state.
    Outdated,
    /// Neither is the other's successor. Either choice loses writes, so an operator must choose.
    Conflicting,
}

/// A datacenter's description of its role, from a linearizable read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleReport {
    /// The datacenter's primary, or `None` if it has none.
    pub primary: Option<Datacenter>,
    /// Whether the datacenter is a primary that has stopped issuing. It names no successor, because a forged claim
    /// would then capture its secondaries.
    pub is_fenced: bool,
    pub history: PrimaryHistory,
    pub certificate: Option<PromotionCertificate>,
    pub switchover: Option<Switchover>,
    /// The last switchover to the datacenter that it has declined.
    pub declined: Option<SwitchoverId>,
}

impl RoleReport {
    /// Returns whether the report is a claim to be the primary.
    pub const fn is_claim(&self) -> bool {
        self.primary.is_none() && !self.is_fenced
    }
}

/// The proof that the holder of a lost primary's recovery key has promoted a secondary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionCertificate {
    /// The promoted cluster.
    pub cluster: Uuid,
    /// The epoch that the promotion began.
    pub epoch: Uuid,
    /// The lost primary's last epoch. The certificate convinces only the secondaries that are still in that epoch.
    pub previous: Uuid,
    pub expires_at: Timestamp,
    /// The ECDSA signature of [`Self::message`] by the lost primary's succession key.
    pub signature: Vec<u8>,
}

impl PromotionCertificate {
    /// Returns the bytes to sign. They are not valid DER, so the signature cannot be reused in an X.509 certificate.
    pub fn message(&self) -> Vec<u8> {
        let ids = [self.cluster, self.epoch, self.previous].map(Uuid::into_bytes);
        [&b"carrack promotion v1\0"[..], ids.as_flattened(), &self.expires_at.0.to_be_bytes()].concat()
    }

    /// Returns whether the certificate is unexpired, and signed by the key in the X.509 certificate `succession_key`.
    pub fn is_valid(&self, succession_key: &Der, now: Timestamp) -> bool {
        let Ok(key) = CertificateFacts::read(succession_key.as_bytes()) else { return false };
        now < self.expires_at && verify_ecdsa_sha256(&key.public_key, &self.message(), &self.signature).is_ok()
    }
}
