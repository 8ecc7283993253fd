//! The steps of a root rotation that involve issuers, meshes or the removal of a root.

use std::sync::Arc;

use crate::{
    id::{KeyId, Revision},
    outcome::{Outcome, Rejection},
    roots::{
        root::Ca,
        rotation::{Rotation, RotationCause, RotationControl},
    },
    state::{ApplyContext, State},
};

impl State {
    pub(super) fn apply_pending_activation(
        &mut self,
        change: &mut ApplyContext,
        activation: u64,
    ) -> Result<Outcome, Rejection> {
        if let Some(root) = self.roots.activate_pending_root(change, &self.cluster, &self.issuance, activation)? {
            self.release_issuers_under(change, &root);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn activate_root(
        &mut self,
        change: &mut ApplyContext,
        ca: Ca,
        id: &KeyId,
        expected: Revision,
        expected_active: Option<&KeyId>,
    ) -> Result<Outcome, Rejection> {
        let has_switched = self.roots.activate_prepared_root(
            change,
            &self.cluster,
            &self.issuance,
            (ca, id),
            expected,
            expected_active,
        )?;

        if has_switched && ca == Ca::Mesh {
            self.release_issuers_under(change, id);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn control_rotation(
        &mut self,
        change: &mut ApplyContext,
        id: Revision,
        control: RotationControl,
    ) -> Result<Outcome, Rejection> {
        let confirms_anchors = control == RotationControl::Resume
            && self.roots.rotation().is_some_and(|rotation| self.resume_confirms_anchors(rotation, change.now));

        self.roots.apply_rotation_control(change, &self.cluster, id, control, confirms_anchors)
    }

    pub(super) fn roll_back(&mut self, change: &mut ApplyContext, id: Revision) -> Result<Outcome, Rejection> {
        if let Some(rotation) = self.roots.request_roll_back(change, &self.cluster, id)? {
            self.abandon_rotation(change, &rotation);
        }
        Ok(Outcome::Done)
    }

    /// Cancels a rotation that has not activated its root, and removes that root unless it was active before.
    pub(super) fn abandon_rotation(&mut self, change: &mut ApplyContext, rotation: &Arc<Rotation>) {
        if let Some(root) = &rotation.root
            && rotation.cause != RotationCause::RollBack
            && self.roots.mesh().find(root).is_some()
        {
            self.drop_root(change, root);
        }

        self.roots.end_abandoned_rotation(change, &self.cluster, rotation);
    }
}
