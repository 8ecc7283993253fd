//! Copies the rotation schedule and the meshes' confirmed anchors from the primary to a secondary.

use std::sync::Arc;

use super::RootsState;
use crate::{
    federation::{IstioAnchors, RotationSettings},
    id::Revision,
    outcome::WatchKey,
    state::{ApplyContext, ClusterState, replay::ROTATION_SETTINGS},
};

impl RootsState {
    /// Returns the settings that secondaries replicate. Below feature level 5, they replicate none.
    pub fn rotation_settings(&self, cluster: &ClusterState) -> RotationSettings {
        if !cluster.supports(ROTATION_SETTINGS) {
            return RotationSettings::default();
        }

        let istio = self.mesh_trust.istio.as_ref().map(|(roots, confirmed_at)| IstioAnchors {
            roots: roots.clone(),
            is_after_revocation: *confirmed_at > self.mesh_trust.root_revoked_at,
        });
        RotationSettings {
            period: self.rotation_period,
            linkerd: self.mesh_trust.linkerd.clone(),
            istio,
            leaf_lifetimes: self.leaf_lifetimes,
        }
    }

    pub(in crate::state) fn replicate_rotation_settings(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        settings: &RotationSettings,
    ) {
        if self.rotation_settings(cluster) == *settings {
            return;
        }

        self.put_rotation_period(change, settings.period);
        self.put_leaf_lifetimes(change, settings.leaf_lifetimes);

        // The primary's revisions have no meaning here. Only the order of the confirmation and the revocation matters.
        let trust = Arc::make_mut(&mut self.mesh_trust);
        trust.linkerd = settings.linkerd.clone();
        trust.istio = settings.istio.as_ref().map(|anchors| {
            let confirmed_at = Revision(trust.root_revoked_at.0 + u64::from(anchors.is_after_revocation));
            (anchors.roots.clone(), confirmed_at)
        });
        change.touch(WatchKey::Rotation);
    }
}
