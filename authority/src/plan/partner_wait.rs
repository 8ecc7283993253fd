//! Computes how long a rotation publishes its new root before activating it, so that partners (federated trust domains)
//! can fetch the root first.

use std::time::Duration;

use crate::{
    State,
    partners::PARTNER_WAIT_INTERVALS,
    root::Root,
    rotation::{Rotation, RotationCause},
    time::Timestamp,
};

/// Returns how long a rotation waits for federated trust domains (partners) to fetch its new root, which has been
/// visible since `since`. Returns `None` if it does not wait.
///
/// `own_hint` is this server's bundle refresh hint if partners poll it. Below feature level 3, it is the only hint that
/// the server knows.
pub fn partner_wait(
    state: &State,
    cause: RotationCause,
    since: Timestamp,
    own_hint: Option<Duration>,
) -> Option<Duration> {
    let hint = state.roots().longest_refresh_hint().max(own_hint)?;
    let active = state.roots().mesh().active().filter(|active| !is_urgent(state, cause, active))?;
    // No leaf outlives its root, so half of the remaining lifetime is reserved for renewing the leaves.
    let wait = hint.saturating_mul(PARTNER_WAIT_INTERVALS).min(active.made.not_after.since(since) / 2);
    (!wait.is_zero()).then_some(wait)
}

/// Returns the time at which `rotation` stops waiting for federated trust domains to fetch `root`, or `None` if it does
/// not wait.
pub(super) fn wait_ends_at(
    state: &State,
    rotation: &Rotation,
    root: &Root,
    own_hint: Option<Duration>,
) -> Option<Timestamp> {
    let polling = state.roots().partner_polling();
    if polling.skipped == Some(rotation.id) {
        return None;
    }
    let since = polling.restarted.filter(|(id, _)| *id == rotation.id).map_or(root.phase_since, |(_, at)| at);
    partner_wait(state, rotation.cause, since, own_hint).map(|wait| since.plus(wait))
}

/// Returns whether the active root must be replaced immediately, even if that cuts off a federated trust domain.
fn is_urgent(state: &State, cause: RotationCause, active: &Root) -> bool {
    let id = active.made.id;
    matches!(cause, RotationCause::Compromise | RotationCause::RollBack | RotationCause::NotYetValid)
        || state.roots().tainted(&id).is_some()
        || state.roots().revoked_root_behind(state.cluster(), &id).is_some()
        || state.revocation().revoked_issuers().all().any(|revoked| revoked.root == id)
        // The response to a compromised server cannot start its own rotation until this one has finished.
        || state.revocation().compromised_servers().next().is_some()
}
