//! Applies root rotation commands in the primary: start, publish, cross-sign, activate, and finish or roll back.
//! `plan::rotate` decides when each step is ready. This module enforces the invariants that must hold even if the
//! proposer saw an outdated state.

use std::sync::Arc;

use super::{ApplyContext, State, check};
use crate::{
    exposure::RootWarning,
    id::{KeyId, Revision},
    key::CERTIFICATE_BYTES_MAX,
    levels::{CLOCKS, EXPOSURE, EXTERNAL_ROOTS, PERMISSIONS, ROTATIONS},
    mesh::MeshConfirmation,
    outcome::{Outcome, Rejection, WatchKey},
    root::{Ca, CrossCert, NewRoot, PROVIDER_BYTES_MAX, Root, RootPhase},
    rotation::{
        ACK_TIMEOUT_MAX, LastRotation, RETIRED_MAX, RootSource, Rotation, RotationCause, RotationControl, RotationEnd,
        RotationRequest, TaintedRoot,
    },
    time::Timestamp,
    x509::public_key::names_itself_as_issuer,
};

impl State {
    /// Returns whether the current rotation's prepared root is not yet valid at cluster time `now`. Only an operator
    /// can set cluster time back, so clocks that are briefly behind do not affect the result.
    pub fn is_rotation_to_future_root(&self, now: Timestamp) -> bool {
        let root = self.rotation.as_ref().and_then(|rotation| self.mesh.find(&rotation.root?));
        self.supports(CLOCKS)
            && root.is_some_and(|root| root.phase == RootPhase::Prepared && root.made.not_before > now)
    }

    /// Returns the root rotation in progress.
    pub const fn rotation(&self) -> Option<&Arc<Rotation>> {
        self.rotation.as_ref()
    }

    /// Returns the previous root rotation.
    pub const fn last_rotation(&self) -> Option<&Arc<LastRotation>> {
        self.last_rotation.as_ref()
    }

    /// Returns the most recently rolled back rotation, whether or not it had activated its root.
    pub const fn last_rolled_back(&self) -> Option<&Arc<LastRotation>> {
        self.taken_back.as_ref()
    }

    /// Checks the preconditions for starting any rotation, regardless of its target root.
    pub fn check_may_rotate(&self) -> Result<(), Rejection> {
        self.require_primary("the root")?;
        if let Some(rotation) = &self.rotation {
            let (id, began_at) = (rotation.id, rotation.began_at);
            let what = format!(
                "rotation {id} (in progress since {began_at}; inspect it with `carrack ca status` or cancel it with \
                 `carrack ca rollback {id}`)"
            );
            return Err(Rejection::AlreadyExists { what });
        }
        if self.is_halted() {
            return Err(Rejection::Halted);
        }
        self.check_retired_root_limit()
    }

    pub(super) fn start_rotation(
        &mut self,
        change: &mut ApplyContext,
        request: &RotationRequest,
    ) -> Result<Outcome, Rejection> {
        self.check_may_rotate()?;
        let active = self.mesh.active().cloned().ok_or_else(|| check::not_found("an active root"))?;
        if active.made.id != request.expected_active {
            let (expected, found) = (Revision::default(), active.modified);
            return Err(Rejection::Conflict { what: "the active root".into(), expected, found });
        }
        if request.ack_timeout > ACK_TIMEOUT_MAX {
            let reason = format!("the maximum is {} seconds", ACK_TIMEOUT_MAX.as_secs());
            return Err(check::invalid(format!("an ack_timeout of {} s", request.ack_timeout.as_secs()), reason));
        }
        let mut rotation = Rotation {
            id: change.revision(),
            cause: request.cause,
            former: active.made.id,
            to_make: None,
            root: None,
            is_cross_signed: request.is_cross_signed,
            is_paused: request.pauses_before_activation,
            is_forced: false,
            ack_timeout: request.ack_timeout,
            began_at: change.now,
            activated_at: None,
            modified: change.revision(),
        };
        match &request.wanted {
            RootSource::Generated { provider, key_kind } => {
                check::text("CA provider ID", provider, PROVIDER_BYTES_MAX)?;
                rotation.to_make = Some((provider.clone(), *key_kind));
            }
            RootSource::Supplied(made) => {
                self.add_prepared_root(change, Ca::Mesh, made)?;
                self.mark_unlogged(&made.id);
                rotation.root = Some(made.id);
            }
        }
        self.put_key_kind(change, request.wanted.key_kind());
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
        let (id, since) = (oldest.made.id, oldest.phase_since);
        let what = format!(
            "retired roots (the oldest is {id}, retired since {since}; `carrack ca status` shows why it is still \
             needed)"
        );
        Err(Rejection::LimitReached { what, limit: RETIRED_MAX as u64 })
    }

    pub(super) fn publish_rotation_root(
        &mut self,
        change: &mut ApplyContext,
        id: Revision,
        expected: Revision,
        made: &NewRoot,
    ) -> Result<Outcome, Rejection> {
        let rotation = self.require_rotation(id)?;
        if let Some(root) = &rotation.root {
            let is_duplicate = self.mesh.find(root).is_some_and(|root| root.made.certificate == made.certificate);
            let found = rotation.modified;
            let raced = || Rejection::Conflict { what: format!("the root of rotation {id}"), expected, found };
            return if is_duplicate { Ok(Outcome::Done) } else { Err(raced()) };
        }
        check::unchanged(format!("rotation {id}"), expected, rotation.modified)?;
        self.add_prepared_root(change, Ca::Mesh, made)?;
        // The provider may have signed certificates under this root before carrack used it.
        if self.outside_providers.contains_key(&made.provider) {
            self.mark_unlogged(&made.id);
        }
        if self.supports(EXTERNAL_ROOTS) {
            // A root that already existed in an external provider determines the key type.
            self.put_key_kind(change, made.key_kind);
        }
        let root = Some(made.id);
        self.put_rotation(change, Rotation { root, to_make: None, ..Rotation::clone(&rotation) });
        Ok(Outcome::Done)
    }

    pub(super) fn record_cross_cert(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        expected: Revision,
        bridge: &CrossCert,
    ) -> Result<Outcome, Rejection> {
        let root = self.require_root(Ca::Mesh, id)?;
        if root.bridge.as_ref() == Some(bridge) {
            return Ok(Outcome::Done);
        }
        self.require_primary("the mesh CA's roots")?;
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        if root.phase != RootPhase::Prepared {
            let reason = "only a prepared root can be cross-signed".into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }
        let former = self.require_root(Ca::Mesh, &bridge.signed_by)?;
        if former.phase != RootPhase::Active {
            let reason = "only the active root can cross-sign a new root".into();
            return Err(Rejection::WrongPhase { root: bridge.signed_by, phase: former.phase.as_str().into(), reason });
        }
        check::der("the cross-signed certificate", &bridge.certificate, CERTIFICATE_BYTES_MAX)?;
        let (not_before, not_after) = (bridge.not_before, bridge.not_after);
        let refused = |reason: &str| Err(Rejection::DatesRefused { not_before, not_after, reason: reason.into() });
        if not_before < former.made.not_before || not_after > former.made.not_after.min(root.made.not_after) {
            return refused("a cross-signed certificate must be within the validity periods of both roots");
        }
        // A cross-signed certificate that expired earlier would cut off verifiers that still trust only the old root.
        let covered = change.now.plus(self.config.config.leaf_ttl).min(former.made.not_after).min(root.made.not_after);
        if not_after < covered {
            return refused("the cross-signed certificate would expire before the leaf certificates that depend on it");
        }
        self.put_root(change, Ca::Mesh, Root { bridge: Some(bridge.clone()), ..Root::clone(&root) });
        Ok(Outcome::Done)
    }

    /// Checks that the current rotation allows a mesh CA root to be activated, independently of the proposer's own
    /// checks.
    pub(super) fn check_rotation_activates(&self, root: &Root) -> Result<(), Rejection> {
        if self.mesh.active().is_none() {
            return Ok(());
        }
        let id = root.made.id;
        let refused = |reason: String| {
            let phase = root.phase.as_str().into();
            Err(Rejection::WrongPhase { root: id, phase, reason })
        };
        let Some(rotation) = self.rotation.as_ref().filter(|rotation| rotation.root == Some(id)) else {
            return refused("the root is not the target of a rotation in progress".into());
        };
        if rotation.is_paused {
            return refused(format!("rotation {} is paused", rotation.id));
        }
        if rotation.is_cross_signed && root.bridge.is_none() {
            return refused("the root has not been cross-signed yet".into());
        }
        Ok(())
    }

    pub(super) fn note_activation(&mut self, change: &mut ApplyContext, root: &KeyId) {
        let rotation = self.rotation.clone().filter(|rotation| rotation.root == Some(*root));
        if let Some(rotation) = rotation {
            self.put_rotation(change, Rotation { activated_at: Some(change.now), ..Rotation::clone(&rotation) });
            if rotation.cause == RotationCause::Compromise {
                let has_parent = |id| {
                    let made = self.mesh.find(id).map(|root| &root.made);
                    made.is_some_and(|made| {
                        !made.chain.is_empty() || !names_itself_as_issuer(made.certificate.as_bytes())
                    })
                };
                if has_parent(&rotation.former) && !has_parent(root) {
                    self.warn(*root, RootWarning::ReplacedCompanyRoot);
                }
                let (root, reason) = (rotation.former, rotation.cause.as_str().to_owned());
                self.put_tainted(change, TaintedRoot { root, reason, tainted_at: change.now, is_compromised: true });
            }
        }
    }

    fn apply_rotation_control(
        &mut self,
        change: &mut ApplyContext,
        id: Revision,
        control: RotationControl,
        confirms_anchors: bool,
    ) -> Result<Outcome, Rejection> {
        let rotation = self.require_rotation(id)?;
        if rotation.activated_at.is_some() && control == RotationControl::Pause {
            let reason = "the rotation has already activated the new root; use `carrack ca rollback` to undo the \
                 activation"
                .to_owned();
            return Err(check::invalid(format!("pausing rotation {id}"), reason));
        }
        if confirms_anchors {
            self.confirm_mesh(change, &MeshConfirmation::Linkerd(None))?;
        }
        let mut changed = Rotation::clone(&rotation);
        match control {
            RotationControl::Pause => changed.is_paused = true,
            RotationControl::Resume => changed.is_paused = false,
            RotationControl::Force => (changed.is_forced, changed.is_paused) = (true, false),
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

    pub(super) fn finish_rotation(
        &mut self,
        change: &mut ApplyContext,
        id: Revision,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        let rotation = self.require_rotation(id)?;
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

    /// Rolls back a rotation. `seen` is the ID of the rotation that the operator selected, either the current or the
    /// previous one. Returns the rotation if it has not activated its root, and the command must abandon it.
    fn request_roll_back(
        &mut self,
        change: &mut ApplyContext,
        seen: Revision,
    ) -> Result<Option<Arc<Rotation>>, Rejection> {
        self.require_primary("the root")?;
        let Some(rotation) = self.rotation.clone() else {
            let last = self.last_rotation.clone().filter(|last| last.rotation.id == seen);
            if last.is_none() && self.was_rolled_back(seen) {
                return Ok(None);
            }
            let last = last.ok_or_else(|| check::not_found(format!("rotation {seen}")))?;
            self.check_can_reactivate(&last.rotation)?;
            return match last.end {
                RotationEnd::Abandoned => Ok(None),
                RotationEnd::Finished | RotationEnd::RolledBack => {
                    self.begin_roll_back(change, &last.rotation)?;
                    self.disable_triggering_schedule(change, &last.rotation);
                    Ok(None)
                }
            };
        };
        if rotation.id != seen && self.was_rolled_back(seen) {
            return Ok(None);
        }
        if rotation.id != seen {
            let what = format!("the rotation in progress (now rotation {})", rotation.id);
            return Err(Rejection::Conflict { what, expected: seen, found: rotation.id });
        }
        // A rotation to a root that is not yet valid cannot succeed, so abandon it regardless of its cause. The
        // schedule or compromise that triggered it remains and starts the next rotation.
        if self.is_rotation_to_future_root(change.now) {
            return Ok(Some(rotation));
        }
        self.check_can_reactivate(&rotation)?;
        if rotation.activated_at.is_some() {
            self.begin_roll_back(change, &rotation)?;
            self.disable_triggering_schedule(change, &rotation);
            return Ok(None);
        }
        self.disable_triggering_schedule(change, &rotation);
        // Below the `ROTATIONS` feature level, a repeated rollback request carried the ID of the rollback that the
        // first request had started, so it must not cancel that rollback.
        let must_abandon = rotation.cause != RotationCause::RollBack || self.supports(ROTATIONS);
        Ok(must_abandon.then_some(rotation))
    }

    /// Returns whether this rotation was already rolled back. This makes the request idempotent when two operators send
    /// it.
    fn was_rolled_back(&self, rotation: Revision) -> bool {
        self.taken_back.as_ref().is_some_and(|taken| taken.rotation.id == rotation)
    }

    fn record_rolled_back(&mut self, change: &ApplyContext, rotation: &Rotation, end: RotationEnd) {
        if self.supports(ROTATIONS) {
            let rotation = rotation.clone();
            self.taken_back = Some(Arc::new(LastRotation { rotation, end, ended_at: change.now }));
        }
    }

    /// Rejects a rollback to a root that is tainted or whose key was compromised. Such a root must never become active
    /// again.
    fn check_can_reactivate(&self, rotation: &Rotation) -> Result<(), Rejection> {
        if !self.supports(PERMISSIONS) {
            return Ok(());
        }
        let former = rotation.former;
        let why = match self.tainted(&former) {
            _ if rotation.cause == RotationCause::Compromise => "the root's key was compromised".into(),
            Some(tainted) if tainted.reason.is_empty() => "the root is tainted".into(),
            Some(tainted) => format!("the root is tainted: {}", tainted.reason),
            None => return Ok(()),
        };
        let reason =
            format!("root {former} cannot be reactivated because {why}; run `carrack ca rotate` to create a new root");
        Err(check::invalid(format!("the rollback of rotation {}", rotation.id), reason))
    }

    /// Cancels a rotation that has not activated its root. The previous rotation remains the one that can be rolled
    /// back.
    fn end_abandoned_rotation(&mut self, change: &mut ApplyContext, rotation: &Arc<Rotation>) {
        let is_roll_back = rotation.cause == RotationCause::RollBack;

        // The root of a rollback was active before and may have leaves in use, so it continues to drain.
        if let Some(root) = rotation.root.and_then(|root| self.mesh.find(&root)).filter(|_| is_roll_back) {
            let retired = Root { phase: RootPhase::Retired, phase_since: change.now, ..Root::clone(root) };
            self.put_root(change, Ca::Mesh, retired);
        }
        if let Some(former) = self.mesh.find(&rotation.former) {
            self.put_key_kind(change, former.made.key_kind);
        }
        let active = self.mesh.active().map(|root| root.made.id);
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
        self.record_rolled_back(change, rotation, RotationEnd::Abandoned);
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
    fn begin_roll_back(&mut self, change: &mut ApplyContext, rotation: &Rotation) -> Result<(), Rejection> {
        let refused = |reason: String| Err(check::invalid(format!("the rollback of rotation {}", rotation.id), reason));
        let active = self.mesh.active().map(|root| root.made.id);
        if active != rotation.root {
            return refused(
                "only the latest activation can be rolled back, and another root has been activated since".into(),
            );
        }
        let Some(former) = self.mesh.find(&rotation.former).cloned() else {
            return refused(format!("the previous root {} has already been pruned", rotation.former));
        };
        if let Some(revoked) = self.revoked_root_behind(&rotation.former).filter(|_| self.supports(EXPOSURE)) {
            return refused(format!("the previous root {} cross-signed the revoked root {revoked}", rotation.former));
        }
        if former.made.is_key_lost() {
            return refused(format!(
                "the key of the previous root {} is lost; supply it with `carrack ca restore-key` first",
                rotation.former
            ));
        }
        if former.made.not_after <= change.now.plus(self.config.config.leaf_ttl) {
            let (id, end) = (rotation.former, former.made.not_after);
            return refused(format!(
                "the previous root {id} expires at {end}, before the certificates that it would issue"
            ));
        }
        if self.supports(CLOCKS) && former.made.not_before > change.now {
            let (id, begin) = (rotation.former, former.made.not_before);
            return refused(format!("the previous root {id} is not valid before {begin}"));
        }
        if self.is_halted() {
            return Err(Rejection::Halted);
        }
        self.record_rolled_back(change, rotation, RotationEnd::RolledBack);
        if self.rotation.is_some() {
            self.end_rotation(change, &Arc::new(rotation.clone()), RotationEnd::RolledBack);
        }
        let (phase, phase_since) = (RootPhase::Prepared, change.now);
        self.put_root(change, Ca::Mesh, Root { phase, phase_since, ..Root::clone(&former) });
        self.put_key_kind(change, former.made.key_kind);
        self.untaint(change, &rotation.former);
        let back = Rotation {
            id: change.revision(),
            cause: RotationCause::RollBack,
            former: rotation.root.unwrap_or(rotation.former),
            to_make: None,
            root: Some(rotation.former),
            // No cross-signing is needed: the previous root never left the trust bundle, so every verifier that has the
            // active root has it too.
            is_cross_signed: false,
            is_paused: false,
            is_forced: false,
            ack_timeout: rotation.ack_timeout,
            began_at: change.now,
            activated_at: None,
            modified: change.revision(),
        };
        self.put_rotation(change, back);
        Ok(())
    }

    /// Abandons the rotation in progress, if there is one. Its prepared root is retired, because lost servers may have
    /// activated it.
    pub(super) fn cancel_rotation(&mut self, change: &mut ApplyContext) {
        let Some(rotation) = self.rotation().cloned() else { return };
        let root = rotation.root.and_then(|root| self.mesh.find(&root)).cloned();
        if let Some(root) = root.filter(|root| root.phase == RootPhase::Prepared) {
            self.record_fence(&root, self.mesh.activation);
            let (phase, phase_since) = (RootPhase::Retired, change.now);
            self.put_root(change, Ca::Mesh, Root { phase, phase_since, ..Root::clone(&root) });
        }
        let end = if rotation.activated_at.is_some() { RotationEnd::Finished } else { RotationEnd::Abandoned };
        self.end_rotation(change, &rotation, end);
    }

    fn end_rotation(&mut self, change: &mut ApplyContext, rotation: &Arc<Rotation>, end: RotationEnd) {
        let rotation = Rotation::clone(rotation);
        self.last_rotation = Some(Arc::new(LastRotation { rotation, end, ended_at: change.now }));
        self.rotation = None;
        change.touch(WatchKey::Rotation);
    }

    fn put_rotation(&mut self, change: &mut ApplyContext, mut rotation: Rotation) {
        rotation.modified = change.revision();
        self.rotation = Some(Arc::new(rotation));
        change.touch(WatchKey::Rotation);
    }

    fn require_rotation(&self, id: Revision) -> Result<Arc<Rotation>, Rejection> {
        self.require_primary("the root")?;
        let found = self.rotation.clone().filter(|rotation| rotation.id == id);
        found.ok_or_else(|| check::not_found(format!("in-progress rotation {id}")))
    }

    pub(super) fn control_rotation(
        &mut self,
        change: &mut ApplyContext,
        id: Revision,
        control: RotationControl,
    ) -> Result<Outcome, Rejection> {
        let confirms_anchors = control == RotationControl::Resume
            && self.rotation().is_some_and(|rotation| self.resume_confirms_anchors(rotation, change.now));

        self.apply_rotation_control(change, id, control, confirms_anchors)
    }

    pub(super) fn roll_back(&mut self, change: &mut ApplyContext, id: Revision) -> Result<Outcome, Rejection> {
        if let Some(rotation) = self.request_roll_back(change, id)? {
            self.abandon_rotation(change, &rotation);
        }
        Ok(Outcome::Done)
    }

    /// Cancels a rotation that has not activated its root, and removes that root unless it was active before.
    pub(super) fn abandon_rotation(&mut self, change: &mut ApplyContext, rotation: &Arc<Rotation>) {
        if let Some(root) = &rotation.root
            && rotation.cause != RotationCause::RollBack
            && self.mesh().find(root).is_some()
        {
            self.drop_root(change, root);
        }

        self.end_abandoned_rotation(change, rotation);
    }
}
