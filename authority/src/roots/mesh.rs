//! Records the trust anchors of Linkerd and Istio proxies. Unlike agents, proxies do not acknowledge a trust bundle. An
//! Istio proxy trusts the bundle that came with its last certificate, and a Linkerd proxy trusts the anchors that its
//! pod started with.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    id::{KeyId, Revision},
    key::KeyKind,
    roots::root::ROOTS_MAX,
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of Linkerd's trust anchors. They can include roots that have left the trust bundle.
pub const ANCHORS_MAX: usize = 4 * ROOTS_MAX;

/// A service mesh whose proxies get their certificates from carrack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MeshKind {
    Linkerd,
    Istio,
}

impl MeshKind {
    /// Returns whether the mesh's proxies fail under a root with this key. Istio's sidecar is Envoy, which rejects
    /// Ed25519.
    pub const fn rejects(self, key: KeyKind) -> bool {
        key.is_post_quantum() || matches!((self, key), (Self::Istio, KeyKind::Ed25519))
    }
}

impl fmt::Display for MeshKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Linkerd => "Linkerd",
            Self::Istio => "Istio",
        })
    }
}

/// An operator's statement that every proxy of a mesh has restarted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeshConfirmation {
    /// The Linkerd proxies have these trust anchors. `None` stands for the current trust bundle.
    Linkerd(Option<BTreeSet<KeyId>>),
    /// The Istio proxies have the current trust bundle.
    Istio,
}

/// The facts about the proxies' trust that the issuance log does not contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshTrust {
    pub linkerd: LinkerdAnchors,
    /// The trust bundle that every Istio proxy was confirmed to have, and the revision of that confirmation.
    pub istio: Option<(BTreeSet<KeyId>, Revision)>,
    /// The revision at which a revoked root last left this datacenter's trust bundle.
    pub root_revoked_at: Revision,
}

/// The primary's record of Linkerd's trust anchors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkerdAnchors {
    /// The anchors are the only root before the first rotation, and unknown after it.
    #[default]
    Unrecorded,
    Confirmed(BTreeSet<KeyId>),
    /// The anchors were unknown when an emergency rotation activated its root.
    Overridden,
}

/// A number of proxy certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyCount {
    pub count: u64,
    /// The expiry of the last of them.
    pub until: Timestamp,
}

impl FromIterator<Self> for ProxyCount {
    fn from_iter<I: IntoIterator<Item = Self>>(counts: I) -> Self {
        counts.into_iter().fold(Self::default(), |sum, proxies| Self {
            count: sum.count.saturating_add(proxies.count),
            until: sum.until.max(proxies.until),
        })
    }
}

/// A [`ProxyReport`] and the secondary that sent it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyAnnouncement {
    pub datacenter: Name,
    /// The secondary's Raft cluster ID.
    pub cluster: Uuid,
    pub report: ProxyReport,
}

/// A secondary's report of its proxy certificates, derived from its issuance log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyReport {
    /// The unexpired Linkerd certificates.
    pub linkerd: ProxyCount,
    /// The Istio certificates in use.
    pub istio: ProxyCount,
    /// The Istio certificates in use whose trust bundle has a root that was revoked later.
    pub istio_with_revoked_root: ProxyCount,
    /// The number of revoked roots that the datacenter knows and has removed from its trust bundle.
    pub revoked_roots: u64,
    /// Empty if the datacenter has no proxy certificates.
    pub roots: Vec<RootProxies>,
}

/// The proxy certificates of one datacenter in relation to one root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootProxies {
    pub root: KeyId,
    /// The number of certificates of both meshes that are in use under the root.
    pub in_use: u64,
    /// The Istio certificates in use whose trust bundle lacks the root.
    pub istio_without_root: ProxyCount,
}

impl ProxyReport {
    pub fn for_root(&self, root: &KeyId) -> Option<&RootProxies> {
        self.roots.iter().find(|proxies| proxies.root == *root)
    }
}

/// A mesh with proxies that cannot verify a certificate chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutdatedMesh {
    /// If the anchors are unknown, the proxies are assumed to reject the chain.
    Linkerd {
        are_anchors_known: bool,
    },
    Istio(ProxyCount),
}

impl OutdatedMesh {
    pub const fn kind(&self) -> MeshKind {
        match self {
            Self::Linkerd { .. } => MeshKind::Linkerd,
            Self::Istio(_) => MeshKind::Istio,
        }
    }
}
