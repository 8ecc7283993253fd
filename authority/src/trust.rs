//! What verifiers know beside the roots: the keys by which servers sign JWT-SVIDs, and the bundles of other trust domains.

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

/// How long a key signs. The next one is published half of this before: whoever caches keys has it by then.
pub const KEY_SIGNS_FOR: Duration = Duration::from_secs(7 * 86_400);
/// The longest life of a JWT-SVID.
pub const JWT_SVID_TTL_MAX: Duration = Duration::from_secs(3600);
/// How long a key stays published after it has signed for the last time: what it has signed lives on, by clocks that differ.
pub const KEY_PUBLISHED_AFTER: Duration = Duration::from_secs(2 * 3600);
/// The most keys of one server: the one that signs, the next one, and two that it has lost.
pub const KEYS_PER_SERVER_MAX: usize = 4;
/// The largest public key that is recorded: one of RSA 4096 has less than 600 bytes.
pub const PUBLIC_KEY_BYTES_MAX: usize = 1024;
/// The most other trust domains.
pub const BUNDLES_MAX: usize = 64;
/// The largest bundle of another trust domain: some twenty certificates.
pub const BUNDLE_BYTES_MAX: usize = 32 * 1024;
/// The largest bundles of all other trust domains together: every agent holds them.
pub const ALL_BUNDLES_BYTES_MAX: usize = 256 * 1024;
/// The longest address of a bundle.
pub const URL_BYTES_MAX: usize = 1024;

/// Where only a key of fixed size fits, in histories and cursors: half of SHA-256 over a domain tag and what names the record.
fn key_of(tag: &[u8], name: &[u8]) -> Uuid {
    let digest: [u8; 32] = Sha256::new().chain_update(tag).chain_update(name).finalize().into();
    let mut half = [0; 16];
    half.copy_from_slice(&digest[..16]);
    Uuid::from_bytes(half)
}

/// The public half of a key by which one server signs JWT-SVIDs. The other half never leaves that server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtKey {
    /// The datacenter of its server.
    pub datacenter: Name,
    /// The server, within its datacenter.
    pub node: NodeId,
    /// The key.
    pub public_key: PublicKey,
    /// Until when it signs: set by apply.
    pub signs_until: Timestamp,
    /// Until when it is published: set by apply.
    pub not_after: Timestamp,
    /// The datacenters that may not publish it yet: it signs nothing while there is one. Set by apply.
    pub unconfirmed: BTreeSet<Name>,
    /// The entry that made the record.
    pub created: Revision,
    /// The entry that changed it last.
    pub modified: Revision,
}

impl JwtKey {
    /// The record before apply has set what it sets.
    pub const fn new(datacenter: Name, node: NodeId, public_key: PublicKey) -> Self {
        let (signs_until, not_after) = (Timestamp::EPOCH, Timestamp::EPOCH);
        let (created, modified) = (Revision(0), Revision(0));
        Self { datacenter, node, public_key, signs_until, not_after, unconfirmed: BTreeSet::new(), created, modified }
    }

    /// The key of the record of a public key.
    pub fn key_of(id: &KeyId) -> Uuid {
        key_of(b"carrack jwt key v1\0", &id.0)
    }

    /// Whether it may sign: every datacenter publishes it.
    pub fn signs(&self, now: Timestamp) -> bool {
        self.unconfirmed.is_empty() && now < self.signs_until
    }
}

/// Whether JWT-SVIDs can be signed by keys of this kind: SPIFFE leaves Ed25519 out.
pub fn signs_jwts(kind: KeyKind) -> bool {
    kind != KeyKind::Ed25519
}

/// How the server behind a bundle's address is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BundleProfile {
    /// `https_web`: by a certificate that the operating system trusts.
    Web,
    /// `https_spiffe`: by this SPIFFE id, which may have a path of another system's, under the bundle that is here already.
    Spiffe(String),
}

/// Where a bundle is asked for again and again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleEndpoint {
    /// Its address.
    pub url: String,
    /// How its server is known.
    pub profile: BundleProfile,
}

/// The bundle of another trust domain. It vouches for that one alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FederatedBundle {
    /// The other trust domain.
    pub trust_domain: TrustDomain,
    /// The bundle in SPIFFE's form; empty: it has not come yet.
    pub document: String,
    /// Where it is asked for; `None`: operators bring it.
    pub endpoint: Option<BundleEndpoint>,
    /// When it came: set by apply.
    pub came_at: Timestamp,
    /// The entry that made the record.
    pub created: Revision,
    /// The entry that changed it last.
    pub modified: Revision,
}

impl FederatedBundle {
    /// The key of the record of a trust domain.
    pub fn key_of(trust_domain: &TrustDomain) -> Uuid {
        key_of(b"carrack bundle v1\0", trust_domain.as_str().as_bytes())
    }
}

/// Which bundle of our own trust domain this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleVersion {
    /// Of its roots and keys.
    pub content: Digest,
    /// Its number: seconds since 1970 at the change, so that it grows after a return to an old copy too.
    pub sequence: u64,
}

/// A record that the secondaries follow by a key of fixed size.
pub(crate) trait Followed: Clone + PartialEq {
    /// Its key.
    fn key(&self) -> Uuid;
    /// The entries that made and changed it, which each datacenter counts for itself.
    fn revisions(&mut self) -> (&mut Revision, &mut Revision);
}

impl Followed for JwtKey {
    fn key(&self) -> Uuid {
        Self::key_of(&self.public_key.id)
    }

    fn revisions(&mut self) -> (&mut Revision, &mut Revision) {
        (&mut self.created, &mut self.modified)
    }
}

impl Followed for FederatedBundle {
    fn key(&self) -> Uuid {
        Self::key_of(&self.trust_domain)
    }

    fn revisions(&mut self) -> (&mut Revision, &mut Revision) {
        (&mut self.created, &mut self.modified)
    }
}
