//! The records that show through which roots a revoked key is still trusted. A verifier accepts certificates under a
//! root that has left the trust bundle for as long as the bundle contains a root that cross-signed it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    id::{KeyId, NodeId, Revision},
    key::Der,
    revocation::RevokedIssuer,
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of recorded cross-signatures. Each rotation adds one, which expires with the earlier of its two
/// roots.
pub const CROSS_SIGNATURES_MAX: usize = 1024;
/// Maximum number of removed datacenters that are recorded until their issuers expire.
pub const REMOVED_DATACENTERS_MAX: usize = 256;
/// Number of issuers of one removed datacenter that other datacenters receive. Its roots cover the remaining ones.
pub const SHARED_ISSUERS_MAX: usize = 16;
/// Number of recently revoked servers of secondaries that the primary replicates.
pub const REVOKED_SERVERS_MAX: usize = 256;
/// Size limit for the issuer certificates in one message, about 350 with P-256 keys. It keeps [`Withdrawals`] within
/// one value of a secondary's Raft log.
pub const ISSUER_CERTIFICATES_BYTES_MAX: usize = 192 * 1024;

/// The record that one root has cross-signed another. It outlives both roots, because anyone may have kept the
/// certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrossSignature {
    pub root: KeyId,
    pub signed_by: KeyId,
    /// The ID that is computed from the signer's public key, which could be imported again under another root ID.
    pub signer_key: KeyId,
    pub not_after: Timestamp,
    /// Whether certificates under `root` must no longer be accepted.
    pub is_revoked: bool,
    /// The issuers under `root` when it left the trust bundle. Only the primary records them.
    pub issuers: Vec<IssuerSummary>,
}

/// An issuer without its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerSummary {
    pub id: KeyId,
    pub root: KeyId,
    pub datacenter: Name,
    pub node: NodeId,
    pub not_after: Timestamp,
}

/// A fact about a root in the trust bundle that an operator must assess. A warning never removes a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RootWarning {
    /// The root may have cross-signed roots whose records are missing. This is not reported until a key is revoked.
    IncompleteHistory,
    /// The root may have cross-signed a revoked root.
    UnknownCrossSignatures,
    /// The root is self-signed, and a compromise response activated it in place of a company-signed root.
    ReplacedCompanyRoot,
}

/// A datacenter that an operator has removed. Its servers can sign certificates until their issuers expire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedDatacenter {
    pub name: Name,
    /// The cluster ID, or `None` if the datacenter was removed below feature level 4 or has joined again.
    pub cluster: Option<Uuid>,
    /// The revision at which this datacenter recorded the removal.
    pub created: Revision,
    pub issuers: Vec<IssuerSummary>,
    /// The roots under which the datacenter can sign, also with issuers that the primary has no record of.
    pub roots: BTreeSet<KeyId>,
    /// The time at which the last issuer or JWT-SVID of the datacenter expires.
    pub until: Timestamp,
    pub decision: RemovalDecision,
}

/// An operator's decision on the keys of a removed datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemovalDecision {
    Pending,
    /// The keys are destroyed or safe.
    Dismissed,
    /// The keys are compromised, for this reason.
    Revoked(String),
}

/// The subject of a warning that an operator dismisses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Dismissal {
    Root(KeyId),
    Datacenter(Name),
    /// The provider credentials that the servers revoked or lost so far could read.
    ProviderCredentials,
}

/// A revoked server. Its datacenter's leader must remove it, and no server forwards requests to or from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedServer {
    /// The cluster ID of the server's datacenter.
    pub cluster: Uuid,
    pub node: NodeId,
}

/// The revocations of issuers, roots, servers and datacenters, as the primary replicates them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawals {
    pub issuers: Vec<RevokedIssuer>,
    /// The cross-signatures, without their issuers.
    pub cross_signatures: Vec<CrossSignature>,
    pub servers: Vec<RevokedServer>,
    /// The removed datacenters, which a secondary needs for a promotion or a handback.
    pub datacenters: Vec<RemovedDatacenter>,
    /// The issuer certificates of all datacenters, with their IDs. Empty unless an issuer is revoked.
    pub issuer_certificates: Vec<(KeyId, Der)>,
}
