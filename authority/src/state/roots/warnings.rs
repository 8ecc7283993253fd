//! Maintains the warnings about roots that `status` reports until an operator revokes the root or dismisses them.

use std::sync::Arc;

use super::RootsState;
use crate::{
    id::{FeatureLevel, KeyId},
    outcome::{Outcome, Rejection, WatchKey},
    revocation::exposure::RootWarning,
    roots::{
        root::{Ca, Root, RootPhase},
        rotation::{RotationCause, RotationEnd},
    },
    state::{
        ApplyContext, ClusterState, Revisions, check,
        replay::{BANNED_ROOT_KEYS, EXPOSURE},
    },
    time::Timestamp,
};

impl RootsState {
    pub(in crate::state) fn warn(&mut self, cluster: &ClusterState, root: KeyId, warning: RootWarning) {
        if cluster.supports(EXPOSURE) {
            Arc::make_mut(&mut self.root_warnings).insert((root, warning));
        }
    }

    /// Adds a warning to every other root in the trust bundle that leads to the root `id`.
    pub(in crate::state) fn warn_signers_of(&mut self, cluster: &ClusterState, id: &KeyId, warning: RootWarning) {
        let signers =
            self.mesh.roots.keys().filter(|anchor| *anchor != id && self.trusted_through(cluster, anchor).contains(id));
        for signer in Vec::from_iter(signers.copied()) {
            self.warn(cluster, signer, warning);
        }
    }

    /// Reports the roots with an incomplete history that are old enough to have cross-signed a root that is now
    /// revoked. `not_before` is an upper bound on the start of that root's validity.
    pub(in crate::state) fn report_incomplete_histories(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        not_before: Timestamp,
    ) {
        for root in self.mesh.bundle().iter().filter(|root| root.material.not_before <= not_before) {
            if self.root_warnings.contains(&(root.material.id, RootWarning::IncompleteHistory)) {
                self.warn(cluster, root.material.id, RootWarning::UnknownCrossSignatures);
                change.touch(WatchKey::Rotation);
            }
        }
    }

    /// Starts the record of cross-signatures when the datacenter is raised from `former` to feature level 4.
    pub(in crate::state) fn start_recording_exposure(
        &mut self,
        cluster: &ClusterState,
        revisions: &Revisions,
        former: FeatureLevel,
    ) {
        for root in self.mesh.bundle() {
            self.record_cross_signature(cluster, &root);
            if let Some(warning) = self.history_warning(revisions, &root, former) {
                self.warn(cluster, root.material.id, RootWarning::IncompleteHistory);
                self.warn(cluster, root.material.id, warning);
            }
        }
    }

    /// Infers from the records of feature levels 1 to 3 whether a root may have cross-signed a root that has left the
    /// trust bundle. `level` is the feature level at which the latest records were written.
    fn history_warning(&self, revisions: &Revisions, root: &Root, level: FeatureLevel) -> Option<RootWarning> {
        let id = root.material.id;
        let is_successor = |other: &Arc<Root>| {
            other.activation == root.activation + 1
                || other.cross_cert.as_ref().is_some_and(|cert| cert.signed_by == id)
        };
        let lacks_successor =
            root.phase == RootPhase::Retired && root.activation > 0 && !self.mesh.roots.values().any(is_successor);

        // After a rollback, a root can have cross-signed more roots than its successor.
        let has_seen_rollback = self.last_rolled_back.iter().chain(&self.last_rotation).any(|last| {
            let is_rollback = last.end != RotationEnd::Finished || last.rotation.cause == RotationCause::RollBack;
            is_rollback && last.rotation.id > root.created
        });
        if !lacks_successor && !has_seen_rollback {
            return None;
        }

        // Below feature level 3, the revocation of a root left no trace.
        let predates_bans = level < BANNED_ROOT_KEYS
            || root.created < revisions.last_change(&WatchKey::FeatureLevel(BANNED_ROOT_KEYS)).unwrap_or_default();
        let may_have_revoked = predates_bans
            || self.has_banned_key_outside_bundle()
            || revisions.last_change(&WatchKey::RevokedIssuers).is_some();
        Some(if may_have_revoked { RootWarning::UnknownCrossSignatures } else { RootWarning::IncompleteHistory })
    }

    pub(in crate::state) fn dismiss_root_warnings(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: &KeyId,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("the mesh CA's roots")?;
        self.require_root(Ca::Mesh, id)?;
        if let Some(revoked) = self.revoked_root_behind(cluster, id) {
            let reason = format!("verifiers accept the revoked root {revoked} through it; run `carrack status`");
            return Err(check::invalid(format!("dismissing root {id}"), reason));
        }

        let is_reported = |warning: &RootWarning| *warning != RootWarning::IncompleteHistory;
        Arc::make_mut(&mut self.root_warnings).retain(|(root, warning)| root != id || !is_reported(warning));
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn has_recorded_warning(&self, root: &Root, warning: RootWarning) -> bool {
        self.root_warnings.contains(&(root.material.id, warning))
    }
}
