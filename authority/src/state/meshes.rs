//! Determines which roots the Linkerd and Istio proxies of all datacenters trust, and records an operator's
//! confirmations. docs/internals/rotation-protocol.md describes the rules.

use std::{collections::BTreeSet, sync::Arc};

use super::{ApplyContext, State, check};
use crate::{
    id::{KeyId, Revision},
    issuance::IssuanceRecord,
    levels::MESH_TRUST,
    mesh::{
        ANCHORS_MAX, LinkerdAnchors, MeshConfirmation, MeshKind, MeshTrust, OutdatedMesh, ProxyAnnouncement,
        ProxyCount, ProxyReport, RootProxies,
    },
    outcome::{Outcome, Rejection, WatchKey},
    root::{Ca, ROOTS_MAX, Root},
    rotation::{Rotation, RotationCause},
    spiffe::Name,
    time::Timestamp,
    tombstone::Withdrawn,
};

impl State {
    /// Returns whether a mesh has an unexpired certificate in any datacenter.
    pub fn has_mesh(&self, mesh: MeshKind, now: Timestamp) -> bool {
        let reported = self.reported_proxies(now, |it| if mesh == MeshKind::Linkerd { it.linkerd } else { it.istio });
        reported.count > 0 || self.issuances().of_mesh(mesh).rev().any(|record| record.issuance.not_after >= now)
    }

    /// Returns the roots that Linkerd proxies trust, or `None` if they are unknown.
    pub fn linkerd_anchors(&self) -> Option<BTreeSet<KeyId>> {
        match &self.mesh_trust.linkerd {
            LinkerdAnchors::Confirmed(anchors) => Some(anchors.clone()),
            LinkerdAnchors::Unrecorded if self.mesh.activation == 1 => self.mesh.active().map(|it| [it.made.id].into()),
            LinkerdAnchors::Unrecorded | LinkerdAnchors::Overridden => None,
        }
    }

    /// Returns the roots that each verify a chain that is issued under `root` at time `at`. A leaf is served without a
    /// cross-signed certificate that expires before it.
    pub fn chain_anchors(&self, root: &Root, at: Timestamp) -> Vec<KeyId> {
        let cross_cert = root.bridge.iter().filter(|it| it.not_after >= at.plus(self.config.config.leaf_ttl));
        std::iter::once(root.made.id).chain(cross_cert.map(|it| it.signed_by)).collect()
    }

    /// Returns the meshes with proxies that trust none of `anchors`.
    pub fn meshes_without(&self, anchors: &[KeyId], now: Timestamp) -> Vec<OutdatedMesh> {
        let known = self.linkerd_anchors();
        let is_trusted = known.iter().flatten().any(|anchor| anchors.contains(anchor));
        // Below this level, an operator could not confirm new anchors.
        let is_outdated = !is_trusted && self.supports(MESH_TRUST) && self.has_mesh(MeshKind::Linkerd, now);
        let linkerd = is_outdated.then_some(OutdatedMesh::Linkerd { are_anchors_known: known.is_some() });
        let istio = Some(self.istio_proxies_without(anchors, now)).filter(|proxies| proxies.count > 0);
        linkerd.into_iter().chain(istio.map(OutdatedMesh::Istio)).collect()
    }

    fn istio_proxies_without(&self, anchors: &[KeyId], now: Timestamp) -> ProxyCount {
        let published = Vec::from_iter(anchors.iter().filter_map(|id| self.mesh.find(id)));
        let confirmed = self.mesh_trust.istio.as_ref().map(|(roots, _)| roots);
        if published.iter().any(|root| confirmed.is_some_and(|roots| roots.contains(&root.made.id))) {
            return ProxyCount::default();
        }
        let first = published.iter().map(|root| root.created).min().unwrap_or(Revision(u64::MAX));
        let reported = self.reported_proxies(now, |report| {
            let without = published.iter().filter_map(|root| report.for_root(&root.made.id));
            without.map(|it| it.istio_without_root).min_by_key(|it| it.count).unwrap_or(report.istio)
        });
        [self.istio_issued_before(first, now), reported].into_iter().collect()
    }

    /// Counts this datacenter's Istio certificates in use whose trust bundle is older than `revision`.
    fn istio_issued_before(&self, revision: Revision, now: Timestamp) -> ProxyCount {
        let earlier = self.issuances.of_mesh(MeshKind::Istio).take_while(|record| record.index < revision.0);
        count(earlier.filter(|record| self.issuances.is_in_use(record)), now)
    }

    /// Adds up one count from the report of each secondary. An unreachable secondary's certificates expire too.
    fn reported_proxies(&self, now: Timestamp, select: impl Fn(&ProxyReport) -> ProxyCount) -> ProxyCount {
        self.proxy_reports.values().map(|report| select(report)).filter(|it| it.until >= now).collect()
    }

    /// Returns the meshes that would reject new certificates if the rotation activated its root now.
    pub fn meshes_behind_rotation(&self, rotation: &Rotation, now: Timestamp) -> Vec<OutdatedMesh> {
        if rotation.activated_at.is_some() {
            return Vec::new();
        }
        let root = rotation.root.and_then(|id| self.mesh().find(&id));
        let mut anchors = root.map(|root| self.chain_anchors(root, now)).unwrap_or_default();
        let awaits_cross_cert = rotation.is_cross_signed && root.is_none_or(|root| root.bridge.is_none());
        anchors.extend(awaits_cross_cert.then_some(rotation.former));
        self.meshes_without(&anchors, now)
    }

    /// Returns whether the rotation activates its root even if that cuts off a mesh.
    pub fn is_emergency(&self, rotation: &Rotation) -> bool {
        rotation.is_forced
            || matches!(rotation.cause, RotationCause::Compromise | RotationCause::NotYetValid)
            || self.is_active_root_unusable()
    }

    /// Returns whether the active root is compromised or has lost its key, so that it must be replaced immediately.
    pub fn is_active_root_unusable(&self) -> bool {
        self.mesh().active().is_some_and(|active| active.made.is_key_lost() || self.is_root_compromised(active))
    }

    /// Returns whether the rotation has published its root, and waits for an operator to update Linkerd's anchors.
    pub fn is_paused_for_linkerd(&self, rotation: &Rotation, now: Timestamp) -> bool {
        rotation.root.is_some()
            && !self.is_emergency(rotation)
            && self.meshes_behind_rotation(rotation, now).iter().any(|mesh| mesh.kind() == MeshKind::Linkerd)
    }

    /// Returns whether resuming the rotation confirms the trust bundle as Linkerd's anchors.
    pub fn resume_confirms_anchors(&self, rotation: &Rotation, now: Timestamp) -> bool {
        let has_linkerd = self.supports(MESH_TRUST) && self.has_mesh(MeshKind::Linkerd, now);
        has_linkerd && (rotation.is_paused || self.is_paused_for_linkerd(rotation, now))
    }

    /// Returns the meshes that reject a certificate that is issued at time `at` under the active root. Unknown anchors
    /// count only after an emergency rotation, because a mesh is normally installed with the current trust bundle.
    pub fn cut_off_meshes(&self, now: Timestamp, at: Timestamp) -> Vec<OutdatedMesh> {
        let Some(active) = self.mesh().active() else { return Vec::new() };
        let mut meshes = self.meshes_without(&self.chain_anchors(active, at), now);
        let is_overridden = self.mesh_trust().linkerd == LinkerdAnchors::Overridden;
        meshes.retain(|mesh| is_overridden || *mesh != OutdatedMesh::Linkerd { are_anchors_known: false });
        meshes
    }

    /// Returns the revoked roots outside the trust bundle that Linkerd proxies still accept, or `None` if there are
    /// none. The set is empty if the anchors are unknown and may include a revoked root.
    pub fn revoked_linkerd_anchors(&self, now: Timestamp) -> Option<BTreeSet<KeyId>> {
        if !self.supports(MESH_TRUST) || !self.has_mesh(MeshKind::Linkerd, now) {
            return None;
        }
        let Some(anchors) = self.linkerd_anchors() else {
            return self.has_banned_key_outside_bundle().then(BTreeSet::new);
        };
        let is_revoked = |id: &KeyId| {
            let is_banned = self.was_root_revoked(id) || self.is_root_revoked(id) || self.is_root_key_banned(id);
            is_banned && self.mesh().find(id).is_none()
        };
        let trusted = anchors.iter().flat_map(|anchor| self.trusted_through(anchor));
        Some(BTreeSet::from_iter(trusted.filter(is_revoked))).filter(|revoked| !revoked.is_empty())
    }

    /// Counts the Istio certificates in use whose trust bundle has a root that was revoked later.
    pub fn istio_proxies_with_revoked_root(&self, now: Timestamp) -> ProxyCount {
        let revoked_at = self.mesh_trust().root_revoked_at;
        if self.mesh_trust().istio.as_ref().is_some_and(|(_, confirmed_at)| *confirmed_at > revoked_at) {
            return ProxyCount::default();
        }
        let reported = self.reported_proxies(now, |report| {
            let is_current = report.istio.count == 0 || report.revoked_roots >= self.count_revoked_roots();
            if is_current { report.istio_with_revoked_root } else { report.istio }
        });
        [self.istio_issued_before(revoked_at, now), reported].into_iter().collect()
    }

    /// Returns whether this datacenter has proxies of a mesh, and none has received a certificate since a revoked root
    /// last left the trust bundle. Those proxies cannot have restarted with the current bundle.
    pub fn predates_root_revocation(&self, mesh: MeshKind, now: Timestamp) -> bool {
        let newest = self.issuances().of_mesh(mesh).next_back();
        newest.is_some_and(|it| it.index < self.mesh_trust().root_revoked_at.0 && it.issuance.not_after >= now)
    }

    fn count_revoked_roots(&self) -> u64 {
        let is_removed_root =
            |subject: &Withdrawn| matches!(subject, Withdrawn::Root(id) if self.mesh().find(id).is_none());
        self.tombstones.except_tokens().filter(|tombstone| is_removed_root(&tombstone.subject)).count() as u64
    }

    /// Counts this datacenter's proxy certificates that are in use under a root.
    pub fn proxies_under(&self, root: &KeyId, mesh: MeshKind) -> ProxyCount {
        let issuers = BTreeSet::from_iter(self.issuers.values().filter(|it| it.root == *root).map(|it| it.id));
        let under_root = self.issuances.of_mesh(mesh).filter(|record| issuers.contains(&record.issuance.issuer));
        count(under_root.filter(|record| self.issuances.is_in_use(record)), Timestamp::EPOCH)
    }

    pub(super) fn proxies_in_use(&self, root: &KeyId) -> u64 {
        self.proxies_under(root, MeshKind::Linkerd).count + self.proxies_under(root, MeshKind::Istio).count
    }

    /// Returns this datacenter's report for the primary. It reads every proxy certificate.
    pub fn own_proxy_report(&self) -> ProxyReport {
        let linkerd = self.linkerd_proxies(self.now());
        let istio = self.istio_issued_before(Revision(u64::MAX), self.now());
        let roots = self.mesh().roots.values().filter(|_| linkerd.count + istio.count > 0).map(|root| RootProxies {
            root: root.made.id,
            in_use: self.proxies_in_use(&root.made.id),
            istio_without_root: self.istio_issued_before(root.created, self.now()),
        });
        let istio_with_revoked_root = self.istio_issued_before(self.mesh_trust().root_revoked_at, self.now());
        let revoked_roots = if istio.count > 0 { self.count_revoked_roots() } else { 0 };
        ProxyReport { linkerd, istio, istio_with_revoked_root, revoked_roots, roots: roots.collect() }
    }

    /// Returns whether the primary must record a secondary's report, because it differs from the previous one.
    pub fn is_new_proxy_report(&self, datacenter: &Name, report: &ProxyReport) -> bool {
        let previous = self.proxy_report(datacenter).cloned().unwrap_or_default();
        self.supports(MESH_TRUST) && *previous != *report
    }

    pub(super) fn announce_proxies(
        &mut self,
        change: &mut ApplyContext,
        ProxyAnnouncement { datacenter: name, cluster, report }: &ProxyAnnouncement,
    ) -> Result<Outcome, Rejection> {
        self.announcing_datacenter(name, cluster)?;
        check::at_most("roots in a datacenter's report of its proxies", report.roots.len(), ROOTS_MAX)?;
        self.proxy_reports.insert(name.clone(), Arc::new(report.clone()));
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    pub(super) fn confirm_mesh(
        &mut self,
        change: &mut ApplyContext,
        confirmation: &MeshConfirmation,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("the trust anchors of a mesh")?;
        let bundle = BTreeSet::from_iter(self.roots(Ca::Mesh).roots.keys().copied());
        match confirmation {
            MeshConfirmation::Linkerd(anchors) => {
                let anchors = anchors.clone().unwrap_or(bundle);
                check::at_most("trust anchors of Linkerd", anchors.len(), ANCHORS_MAX)?;
                Arc::make_mut(&mut self.mesh_trust).linkerd = LinkerdAnchors::Confirmed(anchors);
            }
            MeshConfirmation::Istio => Arc::make_mut(&mut self.mesh_trust).istio = Some((bundle, change.revision())),
        }
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    /// Records Linkerd's anchors just before an activation. Without Linkerd certificates they become unknown, because a
    /// mesh that is installed later can have any trust bundle.
    pub(super) fn carry_over_linkerd_anchors(&mut self) {
        if !self.supports(MESH_TRUST) {
            return;
        }
        Arc::make_mut(&mut self.mesh_trust).linkerd = if self.has_mesh(MeshKind::Linkerd, self.now()) {
            self.linkerd_anchors().map_or(LinkerdAnchors::Overridden, LinkerdAnchors::Confirmed)
        } else {
            LinkerdAnchors::Unrecorded
        };
    }

    /// Records that the trust bundles in the earlier responses to Istio proxies can have a revoked root.
    pub(super) fn note_revoked_root(&mut self, change: &ApplyContext) {
        if self.supports(MESH_TRUST) {
            Arc::make_mut(&mut self.mesh_trust).root_revoked_at = change.revision();
        }
    }

    /// Counts this datacenter's unexpired Linkerd certificates.
    fn linkerd_proxies(&self, now: Timestamp) -> ProxyCount {
        count(self.issuances.of_mesh(MeshKind::Linkerd), now)
    }

    fn mesh_trust(&self) -> &MeshTrust {
        &self.mesh_trust
    }

    pub(super) fn proxy_report(&self, datacenter: &Name) -> Option<&Arc<ProxyReport>> {
        self.proxy_reports.get(datacenter)
    }
}

fn count<'a>(records: impl Iterator<Item = &'a IssuanceRecord>, now: Timestamp) -> ProxyCount {
    let expiries = records.map(|record| record.issuance.not_after).filter(|until| *until >= now);
    expiries.map(|until| ProxyCount { count: 1, until }).collect()
}
