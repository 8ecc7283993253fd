//! Records which roots the Linkerd and Istio proxies trust, from the secondaries' reports and an operator's
//! confirmations.

use std::{collections::BTreeSet, sync::Arc};

use super::RootsState;
use crate::{
    id::{KeyId, Revision},
    outcome::{Outcome, Rejection, WatchKey},
    roots::{
        mesh::{
            ANCHORS_MAX, LinkerdAnchors, MeshConfirmation, MeshKind, MeshTrust, ProxyAnnouncement, ProxyCount,
            ProxyReport,
        },
        root::{Ca, ROOTS_MAX, Root},
    },
    spiffe::Name,
    state::{
        ApplyContext, ClusterState, FederationState, IssuanceState, check,
        replay::{MESH_TRUST, ROTATION_SETTINGS},
    },
    time::Timestamp,
};

impl RootsState {
    /// Returns whether a mesh has an unexpired certificate in any datacenter.
    pub fn has_mesh(&self, issuance: &IssuanceState, mesh: MeshKind, now: Timestamp) -> bool {
        let reported =
            self.reported_proxies(now, |report| if mesh == MeshKind::Linkerd { report.linkerd } else { report.istio });
        reported.count > 0 || issuance.log().of_mesh(mesh).rev().any(|record| record.issuance.not_after >= now)
    }

    /// Returns the roots that Linkerd proxies trust, or `None` if they are unknown.
    pub fn linkerd_anchors(&self) -> Option<BTreeSet<KeyId>> {
        match &self.mesh_trust.linkerd {
            LinkerdAnchors::Confirmed(anchors) => Some(anchors.clone()),
            LinkerdAnchors::Unrecorded if self.mesh.activation == 1 => {
                self.mesh.active().map(|root| [root.material.id].into())
            }
            LinkerdAnchors::Unrecorded | LinkerdAnchors::Overridden => None,
        }
    }

    /// Returns the roots that each verify a chain that is issued under `root` at time `at`. A leaf is served without a
    /// cross-signed certificate that expires before it.
    pub fn chain_anchors(&self, root: &Root, at: Timestamp) -> Vec<KeyId> {
        let cross_cert = root.cross_cert.iter().filter(|cert| cert.not_after >= at.plus(self.config.config.leaf_ttl));
        std::iter::once(root.material.id).chain(cross_cert.map(|cert| cert.signed_by)).collect()
    }

    pub(in crate::state) fn istio_proxies_without(
        &self,
        issuance: &IssuanceState,
        anchors: &[KeyId],
        now: Timestamp,
    ) -> ProxyCount {
        let published = Vec::from_iter(anchors.iter().filter_map(|id| self.mesh.find(id)));
        let confirmed = self.mesh_trust.istio.as_ref().map(|(roots, _)| roots);
        if published.iter().any(|root| confirmed.is_some_and(|roots| roots.contains(&root.material.id))) {
            return ProxyCount::default();
        }

        let first = published.iter().map(|root| root.created).min().unwrap_or(Revision(u64::MAX));
        let reported = self.reported_proxies(now, |report| {
            let without = published.iter().filter_map(|root| report.for_root(&root.material.id));
            without
                .map(|proxies| proxies.istio_without_root)
                .min_by_key(|proxies| proxies.count)
                .unwrap_or(report.istio)
        });
        [issuance.istio_issued_before(first, now), reported].into_iter().collect()
    }

    /// Adds up one count from the report of each secondary. An unreachable secondary's certificates expire too.
    pub(in crate::state) fn reported_proxies(
        &self,
        now: Timestamp,
        select: impl Fn(&ProxyReport) -> ProxyCount,
    ) -> ProxyCount {
        self.proxy_reports.values().map(|report| select(report)).filter(|proxies| proxies.until >= now).collect()
    }

    pub(in crate::state) fn announce_proxies(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        ProxyAnnouncement { datacenter: name, cluster: cluster_id, report }: &ProxyAnnouncement,
    ) -> Result<Outcome, Rejection> {
        federation.announcing_datacenter(cluster, name, cluster_id)?;
        check::at_most("roots in a datacenter's report of its proxies", report.roots.len(), ROOTS_MAX)?;

        self.proxy_reports.insert(name.clone(), Arc::new(report.clone()));
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn confirm_mesh(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        confirmation: &MeshConfirmation,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("the trust anchors of a mesh")?;

        let bundle = BTreeSet::from_iter(self.for_ca(Ca::Mesh).roots.keys().copied());
        match confirmation {
            MeshConfirmation::Linkerd(anchors) => {
                let anchors = anchors.clone().unwrap_or(bundle);
                check::at_most("trust anchors of Linkerd", anchors.len(), ANCHORS_MAX)?;
                Arc::make_mut(&mut self.mesh_trust).linkerd = LinkerdAnchors::Confirmed(anchors);
            }
            MeshConfirmation::Istio => Arc::make_mut(&mut self.mesh_trust).istio = Some((bundle, change.revision())),
        }

        // This key makes the primary send its CA table again, without waking the clients that watch the roots.
        if cluster.supports(ROTATION_SETTINGS) {
            change.touch(WatchKey::Cluster);
        }
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    /// Records Linkerd's anchors just before an activation. Without Linkerd certificates they become unknown, because a
    /// mesh that is installed later can have any trust bundle.
    pub(super) fn carry_over_linkerd_anchors(&mut self, cluster: &ClusterState, issuance: &IssuanceState) {
        if !cluster.supports(MESH_TRUST) {
            return;
        }

        Arc::make_mut(&mut self.mesh_trust).linkerd = if self.has_mesh(issuance, MeshKind::Linkerd, cluster.now()) {
            self.linkerd_anchors().map_or(LinkerdAnchors::Overridden, LinkerdAnchors::Confirmed)
        } else {
            LinkerdAnchors::Unrecorded
        };
    }

    /// Records that the trust bundles in the earlier responses to Istio proxies can have a revoked root.
    pub(in crate::state) fn note_revoked_root(&mut self, change: &ApplyContext, cluster: &ClusterState) {
        if cluster.supports(MESH_TRUST) {
            Arc::make_mut(&mut self.mesh_trust).root_revoked_at = change.revision();
        }
    }

    pub(in crate::state) fn mesh_trust(&self) -> &MeshTrust {
        &self.mesh_trust
    }

    pub(in crate::state) fn proxy_report(&self, datacenter: &Name) -> Option<&Arc<ProxyReport>> {
        self.proxy_reports.get(datacenter)
    }
}
