//! Computes how long a rotation publishes its new root before activating it, so that partners (federated trust domains)
//! can fetch the root first.

use std::time::Duration;

use super::waits::Urgency;
use crate::{
    State,
    roots::{
        partners::PARTNER_WAIT_INTERVALS,
        root::Root,
        rotation::{Rotation, RotationCause},
    },
    time::Timestamp,
};

/// Returns how long a rotation waits for federated trust domains (partners) to fetch its new root, which has been
/// visible since `since`. Returns `None` if it does not wait.
///
/// `own_hint` is this server's bundle refresh hint if partners poll it. The state lacks it until the server has
/// announced it.
pub fn partner_wait(
    state: &State,
    cause: RotationCause,
    since: Timestamp,
    own_hint: Option<Duration>,
) -> Option<Duration> {
    let hint = state.roots().longest_refresh_hint().max(own_hint)?;
    let active = state.roots().mesh().active()?;

    let is_exempt = matches!(cause, RotationCause::Compromise | RotationCause::RollBack | RotationCause::NotYetValid);
    if is_exempt || Urgency::new(state, since) == Urgency::Emergency {
        return None;
    }

    // No leaf outlives its root, so half of the remaining lifetime is reserved for renewing the leaves.
    let wait = hint.saturating_mul(PARTNER_WAIT_INTERVALS).min(active.material.not_after.since(since) / 2);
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
