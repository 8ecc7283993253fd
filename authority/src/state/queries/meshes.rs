//! Determines which roots the Linkerd and Istio proxies of all datacenters trust. docs/internals/rotation-protocol.md
//! describes the rules.

use std::collections::BTreeSet;

use crate::{
    id::{KeyId, Revision},
    roots::{
        mesh::{LinkerdAnchors, MeshKind, OutdatedMesh, ProxyCount, ProxyReport, RootProxies},
        rotation::{Rotation, RotationCause},
    },
    spiffe::Name,
    state::{State, replay::MESH_TRUST},
    time::Timestamp,
};

impl State {
    /// Returns whether the rotation activates its root even if that cuts off a mesh.
    pub fn overrides_meshes(&self, rotation: &Rotation) -> bool {
        rotation.is_forced
            || matches!(rotation.cause, RotationCause::Compromise | RotationCause::NotYetValid)
            || self.is_active_root_unusable()
    }

    /// Returns whether the active root is compromised or has lost its key, so that it must be replaced immediately.
    pub fn is_active_root_unusable(&self) -> bool {
        self.roots
            .mesh()
            .active()
            .is_some_and(|active| active.material.is_key_lost() || self.is_root_compromised(active))
    }

    /// Returns whether the rotation has published its root, and waits for an operator to update Linkerd's anchors.
    pub fn is_paused_for_linkerd(&self, rotation: &Rotation, now: Timestamp) -> bool {
        rotation.root.is_some()
            && !self.overrides_meshes(rotation)
            && self.meshes_behind_rotation(rotation, now).iter().any(|mesh| mesh.kind() == MeshKind::Linkerd)
    }

    /// Returns whether resuming the rotation confirms the trust bundle as Linkerd's anchors.
    pub fn resume_confirms_anchors(&self, rotation: &Rotation, now: Timestamp) -> bool {
        let has_linkerd =
            self.cluster.supports(MESH_TRUST) && self.roots.has_mesh(&self.issuance, MeshKind::Linkerd, now);
        has_linkerd && (rotation.is_paused || self.is_paused_for_linkerd(rotation, now))
    }

    /// Returns whether the primary must record a secondary's report, because it differs from the previous one.
    pub fn is_new_proxy_report(&self, datacenter: &Name, report: &ProxyReport) -> bool {
        let previous = self.roots.proxy_report(datacenter).cloned().unwrap_or_default();
        *previous != *report
    }

    /// Returns the meshes with proxies that trust none of `anchors`.
    pub fn meshes_without(&self, anchors: &[KeyId], now: Timestamp) -> Vec<OutdatedMesh> {
        let known = self.roots.linkerd_anchors();
        let is_trusted = known.iter().flatten().any(|anchor| anchors.contains(anchor));
        // Below this level, an operator could not confirm new anchors.
        let is_outdated = !is_trusted
            && self.cluster.supports(MESH_TRUST)
            && self.roots.has_mesh(&self.issuance, MeshKind::Linkerd, now);
        let linkerd = is_outdated.then_some(OutdatedMesh::Linkerd { are_anchors_known: known.is_some() });

        let istio =
            Some(self.roots.istio_proxies_without(&self.issuance, anchors, now)).filter(|proxies| proxies.count > 0);
        linkerd.into_iter().chain(istio.map(OutdatedMesh::Istio)).collect()
    }

    /// Returns the meshes that would reject new certificates if the rotation activated its root now.
    pub fn meshes_behind_rotation(&self, rotation: &Rotation, now: Timestamp) -> Vec<OutdatedMesh> {
        if rotation.activated_at.is_some() {
            return Vec::new();
        }

        let root = rotation.root.and_then(|id| self.roots.mesh().find(&id));
        let mut anchors = root.map(|root| self.roots.chain_anchors(root, now)).unwrap_or_default();
        let awaits_cross_cert = rotation.is_cross_signed && root.is_none_or(|root| root.cross_cert.is_none());
        anchors.extend(awaits_cross_cert.then_some(rotation.former));

        self.meshes_without(&anchors, now)
    }

    /// Returns the meshes that reject a certificate that is issued at time `at` under the active root. Unknown anchors
    /// count only after an emergency rotation, because a mesh is normally installed with the current trust bundle.
    pub fn cut_off_meshes(&self, now: Timestamp, at: Timestamp) -> Vec<OutdatedMesh> {
        let Some(active) = self.roots.mesh().active() else { return Vec::new() };
        let mut meshes = self.meshes_without(&self.roots.chain_anchors(active, at), now);
        let is_overridden = self.roots.mesh_trust().linkerd == LinkerdAnchors::Overridden;
        meshes.retain(|mesh| is_overridden || *mesh != OutdatedMesh::Linkerd { are_anchors_known: false });
        meshes
    }

    /// Returns the revoked roots outside the trust bundle that Linkerd proxies still accept, or `None` if there are
    /// none. The set is empty if the anchors are unknown and may include a revoked root.
    pub fn revoked_linkerd_anchors(&self, now: Timestamp) -> Option<BTreeSet<KeyId>> {
        if !self.roots.has_mesh(&self.issuance, MeshKind::Linkerd, now) {
            return None;
        }

        let Some(anchors) = self.roots.linkerd_anchors() else {
            return self.roots.has_banned_key_outside_bundle().then(BTreeSet::new);
        };

        let revoked: BTreeSet<_> = anchors.iter().flat_map(|anchor| self.revoked_roots_behind(anchor)).collect();
        Some(revoked).filter(|revoked| !revoked.is_empty())
    }

    /// Returns the revoked roots outside the trust bundle that a verifier accepts because it trusts `anchor`.
    pub(crate) fn revoked_roots_behind(&self, anchor: &KeyId) -> impl Iterator<Item = KeyId> + use<'_> {
        self.roots.trusted_through(&self.cluster, anchor).into_iter().filter(|id| {
            let is_banned = self.revocation.was_root_revoked(id)
                || self.roots.is_root_revoked(id)
                || self.roots.is_root_key_banned(id);
            is_banned && self.roots.mesh().find(id).is_none()
        })
    }

    /// Counts the Istio certificates in use whose trust bundle has a root that was revoked later.
    pub fn istio_proxies_with_revoked_root(&self, now: Timestamp) -> ProxyCount {
        let revoked_at = self.roots.mesh_trust().root_revoked_at;
        if self.roots.mesh_trust().istio.as_ref().is_some_and(|(_, confirmed_at)| *confirmed_at > revoked_at) {
            return ProxyCount::default();
        }

        let reported = self.roots.reported_proxies(now, |report| {
            let is_current =
                report.istio.count == 0 || report.revoked_roots >= self.revocation.count_revoked_roots(&self.roots);
            if is_current { report.istio_with_revoked_root } else { report.istio }
        });
        [self.issuance.istio_issued_before(revoked_at, now), reported].into_iter().collect()
    }

    /// Returns whether this datacenter has proxies of a mesh, and none has received a certificate since a revoked root
    /// last left the trust bundle. Those proxies cannot have restarted with the current bundle.
    pub fn predates_root_revocation(&self, mesh: MeshKind, now: Timestamp) -> bool {
        let newest = self.issuance.log().of_mesh(mesh).next_back();
        newest.is_some_and(|record| {
            record.index < self.roots.mesh_trust().root_revoked_at.0 && record.issuance.not_after >= now
        })
    }

    /// Returns this datacenter's report for the primary. It reads every proxy certificate.
    pub fn own_proxy_report(&self) -> ProxyReport {
        let linkerd = self.issuance.linkerd_proxies(self.now());
        let istio = self.issuance.istio_issued_before(Revision(u64::MAX), self.now());

        let roots =
            self.roots.mesh().roots.values().filter(|_| linkerd.count + istio.count > 0).map(|root| RootProxies {
                root: root.material.id,
                in_use: self.issuance.proxies_in_use(&root.material.id),
                istio_without_root: self.issuance.istio_issued_before(root.created, self.now()),
            });

        let istio_with_revoked_root =
            self.issuance.istio_issued_before(self.roots.mesh_trust().root_revoked_at, self.now());
        let revoked_roots = if istio.count > 0 { self.revocation.count_revoked_roots(&self.roots) } else { 0 };
        ProxyReport { linkerd, istio, istio_with_revoked_root, revoked_roots, roots: roots.collect() }
    }
}
