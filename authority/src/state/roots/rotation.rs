//! Applies root rotation commands in the primary: start, publish, cross-sign and finish. `plan::rotate` decides when
//! each step is ready. This module enforces the invariants that must hold even if the proposer saw an outdated state.

use std::sync::Arc;

use super::RootsState;
use crate::{
    id::{KeyId, Revision},
    key::CERTIFICATE_BYTES_MAX,
    outcome::{Outcome, Rejection, WatchKey},
    roots::{
        mesh::MeshConfirmation,
        root::{Ca, CrossCert, NewRoot, PROVIDER_BYTES_MAX, Root, RootPhase},
        rotation::{
            ACK_TIMEOUT_MAX, LastRotation, RETIRED_MAX, RootSource, Rotation, RotationCause, RotationControl,
            RotationEnd, RotationRequest,
        },
    },
    state::{
        ApplyContext, ClusterState, IssuanceState, check,
        replay::{CLOCKS, EXTERNAL_ROOTS},
    },
    time::Timestamp,
};

impl RootsState {
    /// Returns the root rotation in progress.
    pub const fn rotation(&self) -> Option<&Arc<Rotation>> {
        self.rotation.as_ref()
    }

    /// Returns the previous root rotation.
    pub const fn last_rotation(&self) -> Option<&Arc<LastRotation>> {
        self.last_rotation.as_ref()
    }

    /// Returns whether the current rotation's prepared root is not yet valid at cluster time `now`. Only an operator
    /// can set cluster time back, so clocks that are briefly behind do not affect the result.
    pub fn is_rotation_to_future_root(&self, cluster: &ClusterState, now: Timestamp) -> bool {
        let root = self.rotation.as_ref().and_then(|rotation| self.mesh.find(&rotation.root?));
        cluster.supports(CLOCKS)
            && root.is_some_and(|root| root.phase == RootPhase::Prepared && root.material.not_before > now)
    }

    /// Checks the preconditions for starting any rotation, regardless of its target root.
    pub fn check_may_rotate(&self, cluster: &ClusterState) -> Result<(), Rejection> {
        cluster.require_primary("the root")?;
        if let Some(rotation) = &self.rotation {
            let id = rotation.id;
            let started_at = rotation.started_at;
            let what = format!(
                "rotation {id} (in progress since {started_at}; inspect it with `carrack ca status` or cancel it with \
                 `carrack ca rollback {id}`)"
            );
            return Err(Rejection::AlreadyExists { what });
        }

        if cluster.is_halted() {
            return Err(Rejection::Halted);
        }
        self.check_retired_root_limit()
    }

    pub(in crate::state) fn start_rotation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        request: &RotationRequest,
    ) -> Result<Outcome, Rejection> {
        self.check_may_rotate(cluster)?;
        let active = self.mesh.active().cloned().ok_or_else(|| check::not_found("an active root"))?;
        if active.material.id != request.expected_active {
            let expected = Revision::default();
            let found = active.modified;
            return Err(Rejection::Conflict { what: "the active root".into(), expected, found });
        }
        if request.ack_timeout > ACK_TIMEOUT_MAX {
            let reason = format!("the maximum is {} seconds", ACK_TIMEOUT_MAX.as_secs());
            return Err(check::invalid(format!("an ack_timeout of {} s", request.ack_timeout.as_secs()), reason));
        }

        let mut rotation = Rotation {
            id: change.revision(),
            cause: request.cause,
            former: active.material.id,
            root_to_generate: None,
            root: None,
            is_cross_signed: request.is_cross_signed,
            is_paused: request.pauses_before_activation,
            is_forced: false,
            ack_timeout: request.ack_timeout,
            started_at: change.now,
            activated_at: None,
            modified: change.revision(),
        };

        match &request.source {
            RootSource::Generated { provider, key_kind } => {
                check::text("CA provider ID", provider, PROVIDER_BYTES_MAX)?;
                rotation.root_to_generate = Some((provider.clone(), *key_kind));
            }
            RootSource::Supplied(material) => {
                self.add_prepared_root(change, cluster, Ca::Mesh, material)?;
                self.mark_unlogged(cluster, issuance, &material.id);
                rotation.root = Some(material.id);
            }
        }

        self.put_key_kind(change, request.source.key_kind());
        self.put_rotation(change, rotation);
        Ok(Outcome::Done)
    }

    /// Checks that the trust bundle can hold one more retired root, because a rotation retires the active root.
    pub(crate) fn check_retired_root_limit(&self) -> Result<(), Rejection> {
        let retired = || self.mesh.roots.values().filter(|root| root.phase == RootPhase::Retired);
        let Some(oldest) = retired().min_by_key(|root| root.phase_since) else { return Ok(()) };
        if retired().count() < RETIRED_MAX {
            return Ok(());
        }

        let id = oldest.material.id;
        let since = oldest.phase_since;
        let what = format!(
            "retired roots (the oldest is {id}, retired since {since}; `carrack ca status` shows why it is still \
             needed)"
        );
        Err(Rejection::LimitReached { what, limit: RETIRED_MAX as u64 })
    }

    pub(in crate::state) fn publish_rotation_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        id: Revision,
        expected: Revision,
        material: &NewRoot,
    ) -> Result<Outcome, Rejection> {
        let rotation = self.require_rotation(cluster, id)?;
        if let Some(root) = &rotation.root {
            let is_duplicate =
                self.mesh.find(root).is_some_and(|root| root.material.certificate == material.certificate);
            let found = rotation.modified;
            let raced = || Rejection::Conflict { what: format!("the root of rotation {id}"), expected, found };
            return if is_duplicate { Ok(Outcome::Done) } else { Err(raced()) };
        }
        check::unchanged(format!("rotation {id}"), expected, rotation.modified)?;

        self.add_prepared_root(change, cluster, Ca::Mesh, material)?;
        // The provider may have signed certificates under this root before carrack used it.
        if self.external_providers.contains_key(&material.provider) {
            self.mark_unlogged(cluster, issuance, &material.id);
        }
        if cluster.supports(EXTERNAL_ROOTS) {
            // A root that already existed in an external provider determines the key type.
            self.put_key_kind(change, material.key_kind);
        }

        let root = Some(material.id);
        self.put_rotation(change, Rotation { root, root_to_generate: None, ..Rotation::clone(&rotation) });
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn record_cross_cert(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: &KeyId,
        expected: Revision,
        cross_cert: &CrossCert,
    ) -> Result<Outcome, Rejection> {
        let root = self.require_root(Ca::Mesh, id)?;
        if root.cross_cert.as_ref() == Some(cross_cert) {
            return Ok(Outcome::Done);
        }

        cluster.require_primary("the mesh CA's roots")?;
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        if root.phase != RootPhase::Prepared {
            let reason = "only a prepared root can be cross-signed".into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }

        let former = self.require_root(Ca::Mesh, &cross_cert.signed_by)?;
        if former.phase != RootPhase::Active {
            let reason = "only the active root can cross-sign a new root".into();
            return Err(Rejection::WrongPhase {
                root: cross_cert.signed_by,
                phase: former.phase.as_str().into(),
                reason,
            });
        }

        check::der("the cross-signed certificate", &cross_cert.certificate, CERTIFICATE_BYTES_MAX)?;
        let not_before = cross_cert.not_before;
        let not_after = cross_cert.not_after;
        let refused = |reason: &str| Err(Rejection::DatesRefused { not_before, not_after, reason: reason.into() });
        if not_before < former.material.not_before || not_after > former.material.not_after.min(root.material.not_after)
        {
            return refused("a cross-signed certificate must be within the validity periods of both roots");
        }

        // A cross-signed certificate that expired earlier would cut off verifiers that still trust only the old root.
        let covered =
            change.now.plus(self.config.config.leaf_ttl).min(former.material.not_after).min(root.material.not_after);
        if not_after < covered {
            return refused("the cross-signed certificate would expire before the leaf certificates that depend on it");
        }

        self.put_root(change, cluster, Ca::Mesh, Root { cross_cert: Some(cross_cert.clone()), ..Root::clone(&root) });
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn apply_rotation_control(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: Revision,
        control: RotationControl,
        confirms_anchors: bool,
    ) -> Result<Outcome, Rejection> {
        let rotation = self.require_rotation(cluster, id)?;
        if rotation.activated_at.is_some() && control == RotationControl::Pause {
            let reason = "the rotation has already activated the new root; use `carrack ca rollback` to undo the \
                 activation"
                .to_owned();
            return Err(check::invalid(format!("pausing rotation {id}"), reason));
        }

        if confirms_anchors {
            self.confirm_mesh(change, cluster, &MeshConfirmation::Linkerd(None))?;
        }

        let mut changed = Rotation::clone(&rotation);
        match control {
            RotationControl::Pause => changed.is_paused = true,
            RotationControl::Resume => changed.is_paused = false,
            RotationControl::Force => {
                changed.is_forced = true;
                changed.is_paused = false;
            }
            RotationControl::SkipPartnerWait => {
                Arc::make_mut(&mut self.partner_polling).skipped = Some(id);
                change.touch(WatchKey::Rotation);
            }
        }
        if changed != *rotation {
            self.put_rotation(change, changed);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn finish_rotation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: Revision,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        let rotation = self.require_rotation(cluster, id)?;
        check::unchanged(format!("rotation {id}"), expected, rotation.modified)?;
        if rotation.activated_at.is_none() {
            return Err(check::invalid(
                format!("finishing rotation {id}"),
                "the rotation has not activated the new root yet",
            ));
        }

        let end = match rotation.cause {
            RotationCause::RollBack => RotationEnd::RolledBack,
            _ => RotationEnd::Finished,
        };
        self.end_rotation(change, &rotation, end);
        Ok(Outcome::Done)
    }

    /// Abandons the rotation in progress, if there is one. Its prepared root is retired, because lost servers may have
    /// activated it.
    pub(in crate::state) fn cancel_rotation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
    ) {
        let Some(rotation) = self.rotation().cloned() else { return };

        let root = rotation.root.and_then(|root| self.mesh.find(&root)).cloned();
        if let Some(root) = root.filter(|root| root.phase == RootPhase::Prepared) {
            self.record_fence(cluster, issuance, &root, self.mesh.activation);
            let retired = Root { phase: RootPhase::Retired, phase_since: change.now, ..Root::clone(&root) };
            self.put_root(change, cluster, Ca::Mesh, retired);
        }

        let end = if rotation.activated_at.is_some() { RotationEnd::Finished } else { RotationEnd::Abandoned };
        self.end_rotation(change, &rotation, end);
    }

    pub(super) fn end_rotation(&mut self, change: &mut ApplyContext, rotation: &Arc<Rotation>, end: RotationEnd) {
        let rotation = Rotation::clone(rotation);
        self.last_rotation = Some(Arc::new(LastRotation { rotation, end, ended_at: change.now }));
        self.rotation = None;
        change.touch(WatchKey::Rotation);
    }

    pub(super) fn put_rotation(&mut self, change: &mut ApplyContext, mut rotation: Rotation) {
        rotation.modified = change.revision();
        self.rotation = Some(Arc::new(rotation));
        change.touch(WatchKey::Rotation);
    }

    fn require_rotation(&self, cluster: &ClusterState, id: Revision) -> Result<Arc<Rotation>, Rejection> {
        cluster.require_primary("the root")?;
        let found = self.rotation.clone().filter(|rotation| rotation.id == id);
        found.ok_or_else(|| check::not_found(format!("in-progress rotation {id}")))
    }
}
