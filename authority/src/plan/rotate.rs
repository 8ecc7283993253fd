//! Plans the next step of a root rotation, and the removal of retired roots. [`Waits`] decides whether other parties
//! block a step.

use super::waits::{Presence, Wait, WaitKind, WaitState, Waits};
use crate::{
    State,
    id::{KeyId, Revision},
    key::KeyKind,
    recovery::takeover::LostServers,
    roots::{
        root::{Root, RootPhase},
        rotation::{ACK_TIMEOUT, EXPIRY_PERCENT, RootSource, RotationCause, RotationRequest},
    },
    time::Timestamp,
    x509::supplied::{can_cross_sign, has_parent_ca, is_generated},
};

/// One step of a root rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationStep {
    /// Have the CA provider generate the new root, and publish it.
    GenerateRoot {
        /// The rotation's ID.
        rotation: Revision,
        /// The revision of the rotation's record, for compare-and-set.
        expected: Revision,
        provider: String,
        key_kind: KeyKind,
    },
    /// Have the active root cross-sign the new root.
    CrossSign {
        /// The new root.
        root: KeyId,
        /// The revision of the new root's record, for compare-and-set.
        expected: Revision,
        /// The active root.
        signed_by: KeyId,
    },
    /// Start issuing under the new root.
    Activate {
        /// The new root.
        root: KeyId,
        /// The revision of the new root's record, for compare-and-set.
        expected: Revision,
        /// The root that the leader saw as active.
        expected_active: Option<KeyId>,
    },
    /// Abandon the rotation. Its root was generated while the clocks were ahead, so nothing signed under it would be
    /// valid yet.
    Abandon {
        /// The rotation's ID.
        rotation: Revision,
        /// The time from which the new root is valid.
        valid_from: Timestamp,
    },
    /// Finish the rotation, because every reachable datacenter issues under the new root.
    Finish {
        /// The rotation's ID.
        rotation: Revision,
        /// The revision of the rotation's record, for compare-and-set.
        expected: Revision,
    },
}

/// The next step of a rotation, or the waits that block it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RotationPlan {
    /// The next step, if it can be taken now.
    pub step: Option<RotationStep>,
    /// The waits that block the rotation if `step` is `None`.
    pub waits: Vec<Wait>,
}

impl RotationPlan {
    /// Returns the time at which the rotation stops waiting for federated trust domains to fetch the new root, if it is
    /// waiting for them.
    pub fn partner_wait_until(&self) -> Option<Timestamp> {
        self.waits.iter().find(|wait| wait.kind == WaitKind::Partners)?.deadline
    }

    /// Returns whether `ack_timeout` has passed with acknowledgements still missing.
    pub fn needs_decision(&self) -> bool {
        self.waits.iter().any(|wait| wait.state == WaitState::NeedsDecision)
    }
}

/// Plans the next step of the running rotation.
pub fn rotate(state: &State, now: Timestamp, presence: &Presence) -> RotationPlan {
    let step = next_step(state, now);
    if !matches!(step, Some(RotationStep::Activate { .. } | RotationStep::Finish { .. })) {
        return RotationPlan { step, waits: Vec::new() };
    }

    let waits = blocking_waits(state, now, presence);
    RotationPlan { step: step.filter(|_| waits.is_empty()), waits }
}

/// Returns the waits that block the rotation's next step in this datacenter, which can be a secondary.
pub fn blocking_waits(state: &State, now: Timestamp, presence: &Presence) -> Vec<Wait> {
    Waits::new(state, now, presence).of_rotation().into_iter().filter(Wait::is_blocking).collect()
}

fn next_step(state: &State, now: Timestamp) -> Option<RotationStep> {
    let rotation = state.roots().rotation()?;
    if let Some((provider, key_kind)) = rotation.root_to_generate.clone() {
        return Some(RotationStep::GenerateRoot {
            rotation: rotation.id,
            expected: rotation.modified,
            provider,
            key_kind,
        });
    }

    let root = state.roots().mesh().find(&rotation.root?)?;
    if root.phase == RootPhase::Active {
        return Some(RotationStep::Finish { rotation: rotation.id, expected: rotation.modified });
    }
    if state.roots().is_rotation_to_future_root(state.cluster(), now) {
        return Some(RotationStep::Abandon { rotation: rotation.id, valid_from: root.material.not_before });
    }

    let active = state.roots().mesh().active().map(|active| active.material.id);
    if let Some(signed_by) = active.filter(|_| rotation.is_cross_signed && root.cross_cert.is_none()) {
        return Some(RotationStep::CrossSign { root: root.material.id, expected: root.modified, signed_by });
    }
    Some(RotationStep::Activate { root: root.material.id, expected: root.modified, expected_active: active })
}

/// The reason why the schedule does not rotate the active root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleBlocker {
    /// The root is an intermediate under the operator's own CA, and a generated successor would not chain to that CA.
    UnderExternalCa,
    /// The root's path length constraint does not allow cross-signing, so verifiers without an agent would fail.
    CannotCrossSign,
    /// The root's key was lost in a takeover, so the root cannot cross-sign its successor.
    KeyLost,
    /// A datacenter has not reattached since a takeover, and would not receive the next root.
    AwaitsReattachment,
}

/// Returns the reason why scheduled rotation is blocked, or `None` if there is no schedule or nothing blocks it.
pub fn schedule_blocker(state: &State) -> Option<ScheduleBlocker> {
    state.roots().rotation_period()?;
    let active = state.roots().mesh().active()?;

    root_schedule_blocker(active).or_else(|| takeover_schedule_blocker(state, active))
}

fn takeover_schedule_blocker(state: &State, active: &Root) -> Option<ScheduleBlocker> {
    if state.cluster().primary().is_some() {
        return None;
    }
    if active.material.is_key_lost() {
        return Some(ScheduleBlocker::KeyLost);
    }

    let takeover = state.recovery().takeover()?;
    let awaits_secondary = state.recovery().awaited_handbacks().next().is_some();
    let awaits_former_primary = matches!(takeover.lost, LostServers::Primary(..))
        && !takeover.is_dismissed
        && !state.federation().has_rejoined(&takeover.lost);

    (awaits_secondary || awaits_former_primary).then_some(ScheduleBlocker::AwaitsReattachment)
}

fn root_schedule_blocker(active: &Root) -> Option<ScheduleBlocker> {
    if has_parent_ca(&active.material) {
        return Some(ScheduleBlocker::UnderExternalCa);
    }
    (!can_cross_sign(&active.material)).then_some(ScheduleBlocker::CannotCrossSign)
}

/// Returns whether the leader replaces the active root because it cross-signed a revoked root. Only an operator
/// replaces a root that an operator has supplied, because verifiers outside the mesh may trust only that root.
pub fn replaces_cross_signer(state: &State, active: &Root) -> bool {
    state.roots().revoked_root_behind(state.cluster(), &active.material.id).is_some()
        // A compromised root is replaced without cross-signing, by the compromise response.
        && !state.is_root_compromised(active)
        && is_generated(&active.material)
        && !active.material.is_key_lost()
}

/// Returns the rotation that should start automatically: on schedule, because the active root is not valid yet, or
/// because it cross-signed a revoked root.
pub fn due_rotation(state: &State, now: Timestamp) -> Option<RotationRequest> {
    let active = state.roots().mesh().active()?;
    // Use the servers' clocks, because they match what verifiers see.
    let is_postdated = active.material.not_before > state.cluster().clock().to_wall_time(now);
    let has_expired = active.material.not_after <= now;

    // Do not start a rotation based on a cluster time that may be wrong.
    let may_start = state.roots().rotation().is_none()
        && state.cluster().primary().is_none()
        && !state.cluster().is_halted()
        && !state.cluster().clock().is_unreliable(now)
        && state.roots().check_retired_root_limit().is_ok();
    if !may_start {
        return None;
    }

    match root_schedule_blocker(active) {
        None => {}
        // A root that is not currently valid would not cross-sign anyway, so its path length does not matter.
        Some(ScheduleBlocker::CannotCrossSign) if has_expired || is_postdated => {}
        Some(_) => return None,
    }

    let cause = if is_postdated {
        RotationCause::NotYetValid
    } else if replaces_cross_signer(state, active) {
        RotationCause::SignedRevokedRoot
    } else {
        due_cause(state, active, now)?
    };

    let source = RootSource::Generated {
        provider: active.material.provider.clone(),
        key_kind: state.roots().ca_config().config.key_kind,
    };
    Some(RotationRequest {
        cause,
        expected_active: active.material.id,
        source,
        // Cross-signing is useless if the active root is not currently valid, because verifiers cannot build a path to
        // it.
        is_cross_signed: !has_expired && !is_postdated,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    })
}

fn due_cause(state: &State, active: &Root, now: Timestamp) -> Option<RotationCause> {
    let period = state.roots().rotation_period()?;

    // A missing datacenter delays the schedule, but must not let the root expire.
    match takeover_schedule_blocker(state, active) {
        None if active.phase_since.plus(period) <= now => return Some(RotationCause::Schedule),
        Some(ScheduleBlocker::KeyLost) => return None,
        _ => {}
    }

    // Count from the activation. A root generated while cluster time was ahead is dated hours earlier, and its TTL may
    // be no longer than that gap.
    let from = active.material.not_before.max(active.phase_since);
    (lifetime_percent(from, active.material.not_after, now) >= EXPIRY_PERCENT).then_some(RotationCause::Expiry)
}

/// Returns the percentage of a certificate's lifetime that has elapsed.
pub fn lifetime_percent(not_before: Timestamp, not_after: Timestamp, now: Timestamp) -> u32 {
    let lifetime = not_after.since(not_before).as_millis();
    let elapsed = now.since(not_before).as_millis();
    let percent = elapsed.saturating_mul(100).checked_div(lifetime).unwrap_or(100);
    u32::try_from(percent.min(100)).unwrap_or(100)
}

/// In a secondary, returns the number of the primary's pending activation once this datacenter is ready to issue under
/// that root.
pub fn ready_activation(state: &State, now: Timestamp, presence: &Presence) -> Option<u64> {
    let pending = state.roots().pending_activation()?;
    blocking_waits(state, now, presence).is_empty().then_some(pending.activation)
}

/// A retired root that can be pruned because nothing depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrunableRoot {
    pub root: KeyId,
    /// The revision of the root's record, for compare-and-set.
    pub expected: Revision,
}

/// Returns the retired roots that can be pruned now, and the time at which to check again if no new reports arrive.
pub fn prune(state: &State, now: Timestamp) -> (Vec<PrunableRoot>, Option<Timestamp>) {
    // Leaves that have expired by an unreliable cluster time may still be in use.
    if state.cluster().primary().is_some() || state.cluster().clock().is_unreliable(now) {
        return (Vec::new(), None);
    }

    let mut prunable = Vec::new();
    let mut recheck_at = None;
    for root in state.roots().mesh().bundle().iter().filter(|root| root.phase == RootPhase::Retired) {
        let waits = Waits::new(state, now, &Presence::default()).of_pruning(root);
        if waits.is_empty() {
            prunable.push(PrunableRoot { root: root.material.id, expected: root.modified });
        }
        recheck_at = waits.iter().filter_map(|wait| wait.deadline).chain(recheck_at).min();
    }

    (prunable, recheck_at)
}

/// Returns the retired roots to taint, each with a revoked root that verifiers accept through it.
pub fn untainted_cross_signers(state: &State) -> Vec<(KeyId, KeyId)> {
    let mut retired = state.roots().mesh().bundle();
    retired.retain(|root| root.phase == RootPhase::Retired && state.roots().tainted(&root.material.id).is_none());
    retired.retain(|root| {
        state.cluster().primary().is_none()
            && state.recovery().check_not_needed_by_handback(state.roots(), root).is_ok()
    });

    retired
        .iter()
        .filter_map(|root| {
            Some((root.material.id, state.roots().revoked_root_behind(state.cluster(), &root.material.id)?))
        })
        .collect()
}

/// Returns the tainted roots that are compromised or lead to a revoked root, and that no program presents a leaf under.
/// They leave the trust bundle although their superseded leaves have not expired. Also returns whether other such roots
/// are still in use.
pub fn drained_compromised_roots(state: &State, now: Timestamp) -> (Vec<KeyId>, bool) {
    if state.cluster().primary().is_some() {
        return (Vec::new(), false);
    }

    let presence = Presence::default();
    let waits = Waits::new(state, now, &presence);

    let mut roots = state.roots().mesh().bundle();
    roots.retain(|root| {
        root.phase == RootPhase::Retired
            && state.roots().tainted(&root.material.id).is_some()
            && waits.is_removed_early(root)
    });

    let is_unused = |root: &Root| state.is_drained(root) && !waits.of_early_removal(root).iter().any(Wait::is_blocking);
    let unused: Vec<_> = roots.iter().filter(|root| is_unused(root)).map(|root| root.material.id).collect();
    let is_draining = unused.len() < roots.len();
    (unused, is_draining)
}
