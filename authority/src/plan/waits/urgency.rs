//! Decides whether the datacenter's changes of trust are routine or an emergency.

use crate::{
    State,
    roots::{root::Root, rotation::RotationCause},
    time::Timestamp,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    Routine,
    /// Verifiers trust a revoked key through the active root, or nothing can issue under that root.
    Emergency,
}

impl Urgency {
    pub fn new(state: &State, now: Timestamp) -> Self {
        match state.roots().mesh().active() {
            Some(active) if trusts_revoked_key(state, active) || !is_valid(state, active, now) => Self::Emergency,
            _ => Self::Routine,
        }
    }
}

fn trusts_revoked_key(state: &State, active: &Root) -> bool {
    let id = active.material.id;

    is_replaced_for(state, active, RotationCause::Compromise)
        || state.is_root_compromised(active)
        || state.roots().tainted(&id).is_some()
        || state.roots().revoked_root_behind(state.cluster(), &id).is_some()
        || state.revocation().revoked_issuers().all().any(|revoked| revoked.root == id)
        // The response to a compromised server cannot start its own rotation until a running one has finished.
        || state.revocation().compromised_servers().next().is_some()
}

/// Returns whether the active root is within its validity period.
pub(super) fn is_valid(state: &State, active: &Root, now: Timestamp) -> bool {
    now < active.material.not_after && !is_replaced_for(state, active, RotationCause::NotYetValid)
}

fn is_replaced_for(state: &State, active: &Root, cause: RotationCause) -> bool {
    state.roots().rotation().is_some_and(|rotation| rotation.cause == cause && rotation.former == active.material.id)
}
