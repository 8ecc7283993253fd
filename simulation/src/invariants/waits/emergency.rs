//! The definition of an emergency in docs/reference/waits.md, for the invariants whose deadlines depend on it.

use std::time::Duration;

use carrack_authority::{State, roots::rotation::RotationCause, time::Timestamp};

/// The documented 30 s for each step, less the error of a server's estimate of cluster time.
pub(crate) const EMERGENCY_WAIT: Duration = Duration::from_secs(29);

/// Returns whether the active root leads to a revoked or compromised key, or is outside its validity period.
pub(crate) fn is_emergency(state: &State, now: Timestamp) -> bool {
    let roots = state.roots();
    let Some(active) = roots.mesh().active() else { return false };
    let id = active.material.id;
    let cause = roots.rotation().filter(|rotation| rotation.former == id).map(|rotation| rotation.cause);

    matches!(cause, Some(RotationCause::Compromise | RotationCause::NotYetValid))
        || active.material.not_after <= now
        || state.is_root_compromised(active)
        || roots.tainted(&id).is_some()
        || roots.revoked_root_behind(state.cluster(), &id).is_some()
        || state.revocation().revoked_issuers().all().any(|revoked| revoked.root == id)
        || state.revocation().compromised_servers().next().is_some()
}
