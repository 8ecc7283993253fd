//! The trust data for other datacenters, replaced atomically when the replicated state changes. Each datacenter is
//! verified only against its own roots. One datacenter's root can never authenticate another's server, and an invalid
//! root does not affect any other root.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use arc_swap::ArcSwap;
use carrack_authority::{
    federation::{DATACENTERS_MAX, KnownServers},
    id::NodeId,
    key::Der,
    roots::root::ROOTS_MAX,
    spiffe::Name,
    x509::{CertificateFacts, ServerId},
};
use rustls::pki_types::TrustAnchor;
use tokio::sync::watch;
use uuid::Uuid;

use super::{
    peer::PeerRefusal,
    trust::{BadRoot, anchor},
    verifier::is_root_of,
};

/// Maximum number of other trusted datacenters. Each keeps connections to this server, and
/// `ConnectionLimits::WAN` is sized for this number.
pub const DATACENTERS_TRUSTED_MAX: usize = DATACENTERS_MAX;
/// Maximum number of trusted roots per datacenter. A server CA never has more, and path building tries each root.
pub const ROOTS_TRUSTED_MAX: usize = ROOTS_MAX;

/// Another datacenter, as recorded in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedDatacenter {
    pub name: Name,
    pub cluster: Uuid,
    /// The roots of the datacenter's server CA, in DER.
    pub roots: Vec<Der>,
    /// The datacenter's servers, if it has reported them. Servers that it has removed are rejected.
    pub servers: Option<KnownServers>,
    /// The servers that an operator has revoked.
    pub revoked: BTreeSet<NodeId>,
}

/// A recorded root or datacenter that is ignored. All other entries are still trusted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WanTrustProblem {
    /// A root is invalid.
    #[error(
        "ignoring an invalid root of datacenter {datacenter}; its servers are verified against its other roots only"
    )]
    Root { datacenter: Name, source: BadRoot },
    /// The datacenter has too many roots, and the excess ones are ignored.
    #[error("datacenter {datacenter} has {count} server CA roots; only the first {count_max} are trusted")]
    TooManyRoots { datacenter: Name, count: usize, count_max: usize },
    /// Two clusters are recorded under the same datacenter name.
    #[error(
        "ignoring a duplicate record of datacenter {datacenter} with cluster {cluster}; only the first record is \
         trusted"
    )]
    DuplicateName {
        datacenter: Name,
        /// The cluster that is ignored.
        cluster: Uuid,
    },
    /// The datacenter exceeds the limit on trusted datacenters.
    #[error("ignoring datacenter {datacenter}: at most {count_max} other datacenters can be trusted")]
    TooManyDatacenters { datacenter: Name, count_max: usize },
}

/// A shared handle to the trust data for other datacenters. The WAN verifier reads it, and the owner of the replicated
/// state updates it.
pub struct WanTrust {
    own_datacenter: Name,
    own_cluster: Uuid,
    current: ArcSwap<Datacenters>,
    changes: watch::Sender<u64>,
}

/// The trusted datacenters with their roots parsed into trust anchors, as used by the WAN verifier.
#[derive(Default)]
struct Datacenters {
    recorded: Vec<TrustedDatacenter>,
    by_name: BTreeMap<Name, DatacenterAnchors>,
}

struct DatacenterAnchors {
    cluster: Uuid,
    anchors: Vec<TrustAnchor<'static>>,
    servers: Option<KnownServers>,
}

impl WanTrust {
    /// Creates the trust data for a server of `datacenter` and `cluster`. Initially no other datacenter is trusted.
    pub fn new(datacenter: Name, cluster: Uuid) -> Self {
        let current = ArcSwap::default();
        let changes = watch::Sender::new(0);
        Self { own_datacenter: datacenter, own_cluster: cluster, current, changes }
    }

    /// Replaces the trusted datacenters. Open connections to peers that are no longer trusted are closed. This server's
    /// own datacenter is skipped, because its servers use the Raft port.
    ///
    /// Returns the entries that were ignored. If the list is unchanged, does nothing and returns no entries, so each
    /// problem is reported only once.
    pub fn replace(&self, datacenters: Vec<TrustedDatacenter>) -> Vec<WanTrustProblem> {
        if self.current.load().recorded == datacenters {
            return Vec::new();
        }

        let mut problems = Vec::new();
        let by_name = self.build_anchors(&datacenters, &mut problems);

        self.current.store(Arc::new(Datacenters { recorded: datacenters, by_name }));
        self.changes.send_modify(|count| *count += 1);
        problems
    }

    fn build_anchors(
        &self,
        datacenters: &[TrustedDatacenter],
        problems: &mut Vec<WanTrustProblem>,
    ) -> BTreeMap<Name, DatacenterAnchors> {
        let mut by_name = BTreeMap::new();
        for datacenter in datacenters.iter().filter(|datacenter| datacenter.name != self.own_datacenter) {
            let TrustedDatacenter { name, cluster, servers, .. } = datacenter;
            if by_name.contains_key(name) {
                problems.push(WanTrustProblem::DuplicateName { datacenter: name.clone(), cluster: *cluster });
            } else if by_name.len() >= DATACENTERS_TRUSTED_MAX {
                let count_max = DATACENTERS_TRUSTED_MAX;
                problems.push(WanTrustProblem::TooManyDatacenters { datacenter: name.clone(), count_max });
            } else {
                let anchors = anchors(datacenter, problems);
                let servers = servers.clone();
                by_name.insert(name.clone(), DatacenterAnchors { cluster: *cluster, anchors, servers });
            }
        }
        by_name
    }

    /// Returns the trust anchors for `server`. Both its datacenter name and its cluster must match a trusted
    /// datacenter.
    pub(super) fn anchors_for(&self, server: &ServerId) -> Result<Vec<TrustAnchor<'static>>, PeerRefusal> {
        let ServerId { datacenter, cluster, .. } = server;
        let current = self.current.load();
        let known = current.by_name.get(datacenter);

        let expected = match known {
            Some(known) => known.cluster,
            None if *datacenter == self.own_datacenter => self.own_cluster,
            None => {
                return Err(PeerRefusal::UnknownDatacenter { datacenter: datacenter.clone(), cluster: *cluster });
            }
        };
        if expected != *cluster {
            let datacenter = datacenter.clone();
            let found = *cluster;
            return Err(PeerRefusal::DatacenterClusterMismatch { datacenter, found, expected });
        }

        match known {
            Some(known) => Ok(known.anchors.clone()),
            None => Err(PeerRefusal::OwnDatacenter { node: server.node, datacenter: datacenter.clone() }),
        }
    }

    /// Rejects a server that its datacenter has removed, even if its certificate is still valid.
    pub(super) fn check_not_removed(&self, server: &ServerId) -> Result<(), PeerRefusal> {
        let current = self.current.load();
        let known = current.by_name.get(&server.datacenter).and_then(|known| known.servers.as_ref());
        match known {
            Some(servers) if servers.is_removed(server.node) => {
                Err(PeerRefusal::RemoteRemoved { server: server.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Rejects a server that an operator has revoked, even if its datacenter has not removed it yet.
    pub(super) fn check_not_revoked(&self, server: &ServerId) -> Result<(), PeerRefusal> {
        let current = self.current.load();
        let mut known = current.recorded.iter().filter(|known| known.name == server.datacenter);
        if known.any(|known| known.revoked.contains(&server.node)) {
            return Err(PeerRefusal::RemoteRevoked { server: server.clone() });
        }
        Ok(())
    }

    /// Subscribes to replacements of the trust data.
    pub(super) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

impl fmt::Debug for WanTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WanTrust of {} in {:?}", self.own_datacenter, self.current.load().recorded)
    }
}

fn anchors(datacenter: &TrustedDatacenter, problems: &mut Vec<WanTrustProblem>) -> Vec<TrustAnchor<'static>> {
    let TrustedDatacenter { name, cluster, roots, .. } = datacenter;
    if roots.len() > ROOTS_TRUSTED_MAX {
        let datacenter = name.clone();
        let count = roots.len();
        let count_max = ROOTS_TRUSTED_MAX;
        problems.push(WanTrustProblem::TooManyRoots { datacenter, count, count_max });
    }

    let mut usable = Vec::new();
    for root in roots.iter().take(ROOTS_TRUSTED_MAX) {
        match root_anchor(root, cluster) {
            Ok(anchor) => usable.push(anchor),
            Err(source) => problems.push(WanTrustProblem::Root { datacenter: name.clone(), source }),
        }
    }
    usable
}

/// Converts a root to a trust anchor. Fails unless it is a root of the server CA of `cluster`.
fn root_anchor(root: &Der, cluster: &Uuid) -> Result<TrustAnchor<'static>, BadRoot> {
    let bad = |reason: String| BadRoot { digest: root.digest(), reason };
    let facts = CertificateFacts::read(root.as_bytes()).map_err(|error| bad(error.to_string()))?;
    if !facts.is_ca {
        return Err(bad("the certificate is not a CA certificate".into()));
    }
    if !is_root_of(&facts, cluster) {
        return Err(bad(format!("the certificate is not a root of cluster {cluster}")));
    }

    anchor(root)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::testing::{ServerCa, wan_trust};

    fn is_trusted(trust: &WanTrust, server: &ServerId) -> bool {
        trust.anchors_for(server).is_ok_and(|anchors| !anchors.is_empty())
    }

    #[test]
    fn invalid_root_is_reported_and_other_roots_stay_trusted() {
        let [two, three] = [ServerCa::new(2, "dc2"), ServerCa::new(3, "dc3")];
        let trust = WanTrust::new(ServerCa::new(1, "dc1").datacenter, Uuid::from_u128(1));
        let leaf = carrack_authority::x509::pem::decode_certificates(&two.server(1).chain_pem).unwrap().remove(0);
        let junk = Der::from(b"junk".to_vec());
        let mut dc2 = two.as_trusted();
        dc2.roots = vec![junk.clone(), leaf.clone(), three.root.clone(), two.root.clone()];

        let problems = trust.replace(vec![dc2, three.as_trusted()]);

        let bad: Vec<_> = problems
            .iter()
            .map(|problem| match problem {
                WanTrustProblem::Root { datacenter, source } => (datacenter.as_str(), source.digest),
                other => panic!("{other}"),
            })
            .collect();
        assert_eq!(bad, [("dc2", junk.digest()), ("dc2", leaf.digest()), ("dc2", three.root.digest())]);
        assert!(is_trusted(&trust, &two.id(1)) && is_trusted(&trust, &three.id(1)));
        assert_eq!(trust.anchors_for(&two.id(1)).map(|anchors| anchors.len()), Ok(1));
    }

    #[test]
    fn unchanged_list_does_not_notify_connections() {
        let two = ServerCa::new(2, "dc2");
        let trust = wan_trust(&ServerCa::new(1, "dc1"), &[]);
        let changes = trust.subscribe();

        assert_eq!(trust.replace(vec![two.as_trusted()]), []);
        assert_eq!(trust.replace(vec![two.as_trusted()]), []);

        assert_eq!(*changes.borrow(), 1);
    }

    #[test]
    fn excess_datacenters_and_roots_are_reported_and_ignored() {
        let two = ServerCa::new(2, "dc2");
        let trust = wan_trust(&ServerCa::new(1, "dc1"), &[]);
        let named = |number: usize| TrustedDatacenter {
            name: Name::parse("datacenter", &format!("dc{}", number + 2)).unwrap(),
            ..two.as_trusted()
        };
        let many: Vec<_> = (0..=DATACENTERS_TRUSTED_MAX).map(named).collect();
        let last = many[DATACENTERS_TRUSTED_MAX].name.clone();
        let count_max = DATACENTERS_TRUSTED_MAX;

        assert_eq!(trust.replace(many), [WanTrustProblem::TooManyDatacenters { datacenter: last, count_max }]);
        assert!(is_trusted(&trust, &two.id(1)));

        let roots = vec![two.root.clone(); ROOTS_TRUSTED_MAX + 1];
        let count = roots.len();
        let count_max = ROOTS_TRUSTED_MAX;
        let problems = trust.replace(vec![TrustedDatacenter { roots, ..two.as_trusted() }]);
        assert_eq!(problems, [WanTrustProblem::TooManyRoots { datacenter: two.datacenter.clone(), count, count_max }]);
        assert_eq!(trust.anchors_for(&two.id(1)).map(|anchors| anchors.len()), Ok(ROOTS_TRUSTED_MAX));
    }

    #[test]
    fn duplicate_and_local_datacenter_names_are_not_trusted() {
        let own = ServerCa::new(1, "dc1");
        let two = ServerCa::new(2, "dc2");
        let duplicate = ServerCa::new(9, "dc2");
        let trust = wan_trust(&own, &[]);

        let problems = trust.replace(vec![own.as_trusted(), two.as_trusted(), duplicate.as_trusted()]);

        let datacenter = two.datacenter.clone();
        let cluster = duplicate.cluster;
        assert_eq!(problems, [WanTrustProblem::DuplicateName { datacenter, cluster }]);
        assert!(
            is_trusted(&trust, &two.id(1)) && !is_trusted(&trust, &duplicate.id(1)) && !is_trusted(&trust, &own.id(1))
        );
    }
}
