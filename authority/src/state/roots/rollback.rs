//! Rolls back a rotation. One that has activated its root is undone by a rotation in the other direction.

use std::sync::Arc;

use super::RootsState;
use crate::{
    id::Revision,
    outcome::Rejection,
    roots::{
        root::{Ca, Root, RootPhase},
        rotation::{LastRotation, Rotation, RotationCause, RotationEnd},
    },
    state::{
        ApplyContext, ClusterState, check,
        replay::{CLOCKS, EXPOSURE, PERMISSIONS, ROTATIONS},
    },
};

impl RootsState {
    /// Returns the most recently rolled back rotation, whether or not it had activated its root.
    pub const fn last_rolled_back(&self) -> Option<&Arc<LastRotation>> {
        self.last_rolled_back.as_ref()
    }

    /// Rolls back the rotation that the operator `selected`, which is either the current or the previous one. Returns
    /// the rotation if it has not activated its root, and the command must abandon it.
    pub(in crate::state) fn request_roll_back(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        selected: Revision,
    ) -> Result<Option<Arc<Rotation>>, Rejection> {
        cluster.require_primary("the root")?;

        let Some(rotation) = self.rotation.clone() else {
            let last = self.last_rotation.clone().filter(|last| last.rotation.id == selected);
            if last.is_none() && self.was_rolled_back(selected) {
                return Ok(None);
            }

            let last = last.ok_or_else(|| check::not_found(format!("rotation {selected}")))?;
            self.check_can_reactivate(cluster, &last.rotation)?;
            return match last.end {
                RotationEnd::Abandoned => Ok(None),
                RotationEnd::Finished | RotationEnd::RolledBack => {
                    self.begin_roll_back(change, cluster, &last.rotation)?;
                    self.disable_triggering_schedule(change, &last.rotation);
                    Ok(None)
                }
            };
        };

        if rotation.id != selected && self.was_rolled_back(selected) {
            return Ok(None);
        }
        if rotation.id != selected {
            let what = format!("the rotation in progress (now rotation {})", rotation.id);
            return Err(Rejection::Conflict { what, expected: selected, found: rotation.id });
        }

        // A rotation to a root that is not yet valid cannot succeed, so abandon it regardless of its cause. The
        // schedule or compromise that triggered it remains and starts the next rotation.
        if self.is_rotation_to_future_root(cluster, change.now) {
            return Ok(Some(rotation));
        }

        self.check_can_reactivate(cluster, &rotation)?;
        if rotation.activated_at.is_some() {
            self.begin_roll_back(change, cluster, &rotation)?;
            self.disable_triggering_schedule(change, &rotation);
            return Ok(None);
        }

        self.disable_triggering_schedule(change, &rotation);
        // Below the `ROTATIONS` feature level, a repeated rollback request carried the ID of the rollback that the
        // first request had started, so it must not cancel that rollback.
        let must_abandon = rotation.cause != RotationCause::RollBack || cluster.supports(ROTATIONS);
        Ok(must_abandon.then_some(rotation))
    }

    /// Returns whether this rotation was already rolled back. This makes the request idempotent when two operators send
    /// it.
    fn was_rolled_back(&self, rotation: Revision) -> bool {
        self.last_rolled_back.as_ref().is_some_and(|last| last.rotation.id == rotation)
    }

    fn record_rolled_back(
        &mut self,
        change: &ApplyContext,
        cluster: &ClusterState,
        rotation: &Rotation,
        end: RotationEnd,
    ) {
        if cluster.supports(ROTATIONS) {
            let rotation = rotation.clone();
            self.last_rolled_back = Some(Arc::new(LastRotation { rotation, end, ended_at: change.now }));
        }
    }

    /// Rejects a rollback to a root that is tainted or whose key was compromised. Such a root must never become active
    /// again.
    fn check_can_reactivate(&self, cluster: &ClusterState, rotation: &Rotation) -> Result<(), Rejection> {
        if !cluster.supports(PERMISSIONS) {
            return Ok(());
        }

        let former = rotation.former;
        let cause = match self.tainted(&former) {
            _ if rotation.cause == RotationCause::Compromise => "the root's key was compromised".into(),
            Some(tainted) if tainted.reason.is_empty() => "the root is tainted".into(),
            Some(tainted) => format!("the root is tainted: {}", tainted.reason),
            None => return Ok(()),
        };

        let reason = format!(
            "root {former} cannot be reactivated because {cause}; run `carrack ca rotate` to create a new root"
        );
        Err(check::invalid(format!("the rollback of rotation {}", rotation.id), reason))
    }

    /// Cancels a rotation that has not activated its root. The previous rotation remains the one that can be rolled
    /// back.
    pub(in crate::state) fn end_abandoned_rotation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        rotation: &Arc<Rotation>,
    ) {
        let is_roll_back = rotation.cause == RotationCause::RollBack;

        // The root of a rollback was active before and may have leaves in use, so it continues to drain.
        if let Some(root) = rotation.root.and_then(|root| self.mesh.find(&root)).filter(|_| is_roll_back) {
            let retired = Root { phase: RootPhase::Retired, phase_since: change.now, ..Root::clone(root) };
            self.put_root(change, cluster, Ca::Mesh, retired);
        }
        if let Some(former) = self.mesh.find(&rotation.former) {
            self.put_key_kind(change, former.material.key_kind);
        }

        let active = self.mesh.active().map(|root| root.material.id);
        let last = self.last_rotation.clone().filter(|last| {
            let was_activated = last.end != RotationEnd::Abandoned && last.rotation.root == active;
            was_activated && self.mesh.find(&last.rotation.former).is_some()
        });
        // The rollback is canceled, so the rotation that it would have undone counts as finished again.
        let last = last.map(|last| match last.end {
            RotationEnd::RolledBack if is_roll_back && last.rotation.cause != RotationCause::RollBack => {
                Arc::new(LastRotation { end: RotationEnd::Finished, ..LastRotation::clone(&last) })
            }
            _ => last,
        });

        self.record_rolled_back(change, cluster, rotation, RotationEnd::Abandoned);
        self.end_rotation(change, rotation, RotationEnd::Abandoned);
        self.last_rotation = last.or(self.last_rotation.take());
    }

    /// Disables the rotation schedule if it triggered this rotation. Otherwise the rotation that the operator has just
    /// rolled back would restart immediately.
    fn disable_triggering_schedule(&mut self, change: &mut ApplyContext, rotation: &Rotation) {
        let is_scheduled = matches!(rotation.cause, RotationCause::Schedule | RotationCause::Expiry);
        if is_scheduled {
            self.put_rotation_period(change, None);
        }
    }

    /// Starts a rotation back to the root that was active before the latest activation. It uses the same steps as any
    /// other rotation.
    fn begin_roll_back(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        rotation: &Rotation,
    ) -> Result<(), Rejection> {
        let refused = |reason: String| Err(check::invalid(format!("the rollback of rotation {}", rotation.id), reason));
        let active = self.mesh.active().map(|root| root.material.id);
        if active != rotation.root {
            return refused(
                "only the latest activation can be rolled back, and another root has been activated since".into(),
            );
        }

        let Some(former) = self.mesh.find(&rotation.former).cloned() else {
            return refused(format!("the previous root {} has already been pruned", rotation.former));
        };
        if let Some(revoked) =
            self.revoked_root_behind(cluster, &rotation.former).filter(|_| cluster.supports(EXPOSURE))
        {
            return refused(format!("the previous root {} cross-signed the revoked root {revoked}", rotation.former));
        }
        if former.material.is_key_lost() {
            return refused(format!(
                "the key of the previous root {} is lost; supply it with `carrack ca restore-key` first",
                rotation.former
            ));
        }

        if former.material.not_after <= change.now.plus(self.config.config.leaf_ttl) {
            let id = rotation.former;
            let expiry = former.material.not_after;
            return refused(format!(
                "the previous root {id} expires at {expiry}, before the certificates that it would issue"
            ));
        }
        if cluster.supports(CLOCKS) && former.material.not_before > change.now {
            let id = rotation.former;
            let valid_from = former.material.not_before;
            return refused(format!("the previous root {id} is not valid before {valid_from}"));
        }
        if cluster.is_halted() {
            return Err(Rejection::Halted);
        }

        self.record_rolled_back(change, cluster, rotation, RotationEnd::RolledBack);
        if self.rotation.is_some() {
            self.end_rotation(change, &Arc::new(rotation.clone()), RotationEnd::RolledBack);
        }

        let prepared = Root { phase: RootPhase::Prepared, phase_since: change.now, ..Root::clone(&former) };
        self.put_root(change, cluster, Ca::Mesh, prepared);
        self.put_key_kind(change, former.material.key_kind);
        self.untaint(change, &rotation.former);

        let rollback = Rotation {
            id: change.revision(),
            cause: RotationCause::RollBack,
            former: rotation.root.unwrap_or(rotation.former),
            root_to_generate: None,
            root: Some(rotation.former),
            // No cross-signing is needed: the previous root never left the trust bundle, so every verifier that has the
            // active root has it too.
            is_cross_signed: false,
            is_paused: false,
            is_forced: false,
            ack_timeout: rotation.ack_timeout,
            started_at: change.now,
            activated_at: None,
            modified: change.revision(),
        };
        self.put_rotation(change, rollback);
        Ok(())
    }
}
