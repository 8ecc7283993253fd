//! The trust data for verifying servers of this cluster: the server CA bundle and the recorded members. Both are
//! replaced atomically when the replicated state changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use arc_swap::ArcSwapOption;
use carrack_authority::{
    id::{Digest, NodeId},
    key::Der,
    spiffe::Name,
    time::Timestamp,
};
use rustls::pki_types::TrustAnchor;
use tokio::sync::watch;
use uuid::Uuid;

use super::identity::certificate;

/// The servers of this cluster, as recorded in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedServers {
    pub cluster: Uuid,
    pub datacenter: Name,
    /// The roots of the server CA, in DER.
    pub roots: Vec<Der>,
    /// The SubjectPublicKeyInfo digests recorded for each member, covering its current certificate and its next one.
    pub keys: BTreeMap<NodeId, BTreeSet<Digest>>,
    /// The `not_before` time of each member's recorded certificate. A certificate with a later time was issued after
    /// the state that this server has applied.
    pub certified_from: BTreeMap<NodeId, Timestamp>,
    /// The members that were removed.
    pub removed: BTreeSet<NodeId>,
}

impl TrustedServers {
    /// Returns whether `key` is recorded for the member `node`. A certificate with a recorded key needs no valid chain,
    /// because the handshake proves possession of the key.
    pub(super) fn has_recorded_key(&self, node: NodeId, key: &Digest) -> bool {
        self.keys.get(&node).is_some_and(|keys| keys.contains(key))
    }

    /// Returns whether a server may be accepted with an expired certificate. This requires that its key is recorded, or
    /// that the server CA issued the certificate after the state that this server has applied. A server that missed its
    /// peers' renewals, and was then down with them until all certificates expired, has no other way to recognize them.
    pub(super) fn allows_expired(&self, node: NodeId, key: &Digest, not_before: Timestamp) -> bool {
        if self.keys.get(&node).is_some_and(|keys| keys.contains(key)) {
            return true;
        }

        match self.certified_from.get(&node) {
            Some(recorded) => not_before > *recorded,
            // Node IDs are assigned in ascending order, so a higher ID belongs to a server that joined later.
            None => {
                let highest_known = self.certified_from.keys().next_back().max(self.removed.last());
                highest_known.is_some_and(|highest| node > *highest) && !self.keys.contains_key(&node)
            }
        }
    }
}

/// A root in the server CA bundle cannot be used as a trust anchor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("root {digest} of the server CA cannot be used as a trust anchor: {reason}")]
pub struct BadRoot {
    /// The SHA-256 digest of the certificate.
    pub digest: Digest,
    pub reason: String,
}

/// A shared handle to the cluster's trust data. Verifiers read it, and the owner of the replicated state updates it.
pub struct ServerTrust {
    current: ArcSwapOption<ClusterTrust>,
    changes: watch::Sender<u64>,
}

/// The trusted servers with their roots parsed into trust anchors, as used by verifiers.
pub(super) struct ClusterTrust {
    pub(super) servers: TrustedServers,
    pub(super) anchors: Vec<TrustAnchor<'static>>,
}

impl Default for ServerTrust {
    fn default() -> Self {
        Self { current: ArcSwapOption::empty(), changes: watch::Sender::new(0) }
    }
}

impl ServerTrust {
    /// Replaces the trust data. Open connections to peers that are no longer trusted are closed. If a root is invalid,
    /// fails and changes nothing.
    pub fn replace(&self, servers: TrustedServers) -> Result<(), BadRoot> {
        if self.current.load().as_ref().is_some_and(|trust| trust.servers == servers) {
            return Ok(());
        }

        let anchors = servers.roots.iter().map(anchor).collect::<Result<_, _>>()?;
        self.current.store(Some(Arc::new(ClusterTrust { servers, anchors })));
        self.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Returns the current trust data, or `None` if none has been set.
    pub(super) fn current(&self) -> Option<Arc<ClusterTrust>> {
        self.current.load_full()
    }

    /// Subscribes to replacements of the trust data.
    pub(super) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

impl fmt::Debug for ServerTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.current() {
            Some(trust) => write!(f, "ServerTrust({:?})", trust.servers),
            None => f.write_str("ServerTrust(empty)"),
        }
    }
}

/// Converts a root certificate to a webpki trust anchor.
pub(super) fn anchor(root: &Der) -> Result<TrustAnchor<'static>, BadRoot> {
    let root_certificate = certificate(root);
    match webpki::anchor_from_trusted_cert(&root_certificate) {
        Ok(anchor) => Ok(anchor.to_owned()),
        Err(error) => {
            Err(BadRoot { digest: root.digest(), reason: carrack_authority::text::error_text::path_error(&error) })
        }
    }
}
