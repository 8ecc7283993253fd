//! Trust material other than X.509 roots: the public keys with which servers sign JWT-SVIDs, and the bundles of
//! federated trust domains.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::{
    id::{Digest, KeyId, NodeId, Revision},
    key::{KeyKind, PublicKey},
    spiffe::{Name, TrustDomain},
    time::Timestamp,
};

/// How long a JWT key is used for signing. Its successor is published halfway through this period, so that verifiers
/// that cache keys have it in time.
pub const JWT_KEY_SIGNING_PERIOD: Duration = Duration::from_secs(7 * 86_400);
/// Maximum TTL of a JWT-SVID.
pub const JWT_SVID_TTL_MAX: Duration = Duration::from_secs(3600);
/// How long a JWT key stays published after it stops signing. This covers the TTL of its last JWT-SVIDs plus clock
/// skew.
pub const JWT_KEY_GRACE_PERIOD: Duration = Duration::from_secs(2 * 3600);
/// Maximum number of JWT keys per server: the current key, the next one, and two that the server has lost.
pub const KEYS_PER_SERVER_MAX: usize = 4;
/// Maximum number of JWT-SVID keys of one secondary, which could otherwise keep reporting new servers.
pub const KEYS_PER_SECONDARY_MAX: usize = 256;
/// Maximum number of JWT-SVID keys in a federation.
pub const JWT_KEYS_MAX: usize = 4096;
/// Maximum size of a stored public key. An RSA-4096 key takes less than 600 bytes.
pub const PUBLIC_KEY_BYTES_MAX: usize = 1024;
/// Maximum number of federated trust domains.
pub const BUNDLES_MAX: usize = 64;
/// Maximum size of one federated bundle, enough for ten ML-DSA-87 roots.
pub const BUNDLE_BYTES_MAX: usize = 192 * 1024;
/// Maximum total size of all federated bundles. Every agent holds all of them.
pub const ALL_BUNDLES_BYTES_MAX: usize = 1024 * 1024;
/// The same two limits below feature level 3.
pub const LEVEL_2_BUNDLE_BYTES_MAX: usize = 32 * 1024;
pub const LEVEL_2_ALL_BUNDLES_BYTES_MAX: usize = 256 * 1024;
/// Maximum length of a bundle endpoint URL.
pub const URL_BYTES_MAX: usize = 1024;

/// Derives the fixed-size record key that replication histories and cursors need: the first half of the SHA-256 of a
/// domain separation tag and the record's name.
pub(crate) fn key_of(tag: &[u8], name: &[u8]) -> Uuid {
    let digest: [u8; 32] = Sha256::new().chain_update(tag).chain_update(name).finalize().into();
    let mut half = [0; 16];
    half.copy_from_slice(&digest[..16]);
    Uuid::from_bytes(half)
}

/// The public key with which one server signs JWT-SVIDs. The private key never leaves that server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtKey {
    /// The datacenter of the server that owns the key.
    pub datacenter: Name,
    /// The server's node ID within its datacenter.
    pub node: NodeId,
    pub public_key: PublicKey,
    /// When the key stops signing. Set by `State::apply`.
    pub signs_until: Timestamp,
    /// When the key stops being published. Set by `State::apply`.
    pub not_after: Timestamp,
    /// The datacenters that have not yet confirmed that they publish the key. Set by `State::apply`.
    pub unconfirmed: BTreeSet<Name>,
    /// The revision that created the record.
    pub created: Revision,
    /// The revision of the last change.
    pub modified: Revision,
}

impl JwtKey {
    /// Creates a JWT signing key record. Its times, revisions and pending confirmations are placeholders until
    /// `State::apply` sets them.
    pub const fn new(datacenter: Name, node: NodeId, public_key: PublicKey) -> Self {
        Self {
            datacenter,
            node,
            public_key,
            signs_until: Timestamp::EPOCH,
            not_after: Timestamp::EPOCH,
            unconfirmed: BTreeSet::new(),
            created: Revision(0),
            modified: Revision(0),
        }
    }

    /// Returns the fixed-size key under which the JWT signing key with this ID is replicated.
    pub fn key_of(id: &KeyId) -> Uuid {
        key_of(b"carrack jwt key v1\0", &id.0)
    }
}

/// Returns whether this key type can sign JWT-SVIDs. The SPIFFE specification does not allow Ed25519 or ML-DSA.
pub fn can_sign_jwts(kind: KeyKind) -> bool {
    kind != KeyKind::Ed25519 && !kind.is_post_quantum()
}

/// The way in which a SPIFFE bundle endpoint is authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BundleProfile {
    /// `https_web`: the endpoint presents a certificate that the operating system trusts.
    Web,
    /// `https_spiffe`: the endpoint presents an SVID with this SPIFFE ID, which is verified against the stored bundle.
    /// The ID's path may follow another system's conventions.
    Spiffe(String),
}

/// A SPIFFE bundle endpoint that is polled for a federated bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleEndpoint {
    pub url: String,
    /// The way in which the endpoint is authenticated.
    pub profile: BundleProfile,
}

/// The bundle of a federated trust domain. It is trusted only for identities in that trust domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FederatedBundle {
    pub trust_domain: TrustDomain,
    /// The bundle in the SPIFFE bundle format. Empty until it is first received.
    pub document: String,
    /// The endpoint that is polled for the bundle, or `None` if operators supply the bundle manually.
    pub endpoint: Option<BundleEndpoint>,
    /// When the current bundle document was received. Set by `State::apply`.
    pub received_at: Timestamp,
    /// The revision that created the record.
    pub created: Revision,
    /// The revision of the last change.
    pub modified: Revision,
}

impl FederatedBundle {
    /// Returns the fixed-size key under which this trust domain's bundle is replicated.
    pub fn key_of(trust_domain: &TrustDomain) -> Uuid {
        key_of(b"carrack bundle v1\0", trust_domain.as_str().as_bytes())
    }
}

/// The version of the local trust domain's bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleVersion {
    /// The digest of the bundle's roots and JWT keys.
    pub content: Digest,
    /// The bundle's sequence number. It is the Unix time of the last change in seconds, so it still increases after a
    /// restore from backup.
    pub sequence: u64,
}

/// A record that is replicated to secondaries under a fixed-size key.
pub(crate) trait ReplicatedRecord: Clone + PartialEq {
    /// Returns the fixed-size key that identifies this record in replication.
    fn key(&self) -> Uuid;
    /// Returns the creation and modification revisions, which are local to each datacenter.
    fn revisions(&mut self) -> (&mut Revision, &mut Revision);
}

impl ReplicatedRecord for JwtKey {
    fn key(&self) -> Uuid {
        Self::key_of(&self.public_key.id)
    }

    fn revisions(&mut self) -> (&mut Revision, &mut Revision) {
        (&mut self.created, &mut self.modified)
    }
}

impl ReplicatedRecord for FederatedBundle {
    fn key(&self) -> Uuid {
        Self::key_of(&self.trust_domain)
    }

    fn revisions(&mut self) -> (&mut Revision, &mut Revision) {
        (&mut self.created, &mut self.modified)
    }
}
