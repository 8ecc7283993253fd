//! Plans the replacement of the server CA's root, before it expires or at an operator's request. The replacement does
//! not wait for acknowledgements. The old root cross-signs the new one, and every server presents that certificate from
//! then on. Servers within a datacenter authenticate each other by their recorded keys, regardless of the signing root.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    State,
    id::{KeyId, NodeId, Revision},
    roots::{
        root::{NewRoot, RootPhase},
        rotation::EXPIRY_PERCENT,
    },
    time::Timestamp,
};

/// A second replacement request within this window is treated as a retry after a lost response. This matters because
/// the chain that servers present reaches back only two replacements.
const REPLACEMENT_RETRY_WINDOW: Duration = Duration::from_secs(600);

/// Returns whether the root was replaced so recently that another replacement request counts as a retry.
pub fn is_just_replaced(state: &State, now: Timestamp) -> bool {
    let active = state.roots().server().active();
    active.is_some_and(|root| root.activation > 1 && now.since(root.phase_since) < REPLACEMENT_RETRY_WINDOW)
}

/// Returns the active root's expiry time if it has expired. An expired root cannot cross-sign its successor.
pub fn expired_at(state: &State, now: Timestamp) -> Option<Timestamp> {
    state.roots().server().active().map(|root| root.material.not_after).filter(|not_after| *not_after <= now)
}

/// One maintenance step for the server CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCaStep {
    /// Generate a new root, because the active one expires soon or is not valid yet.
    Replace,
    /// Remove a retired root from the bundle.
    Prune {
        root: KeyId,
        /// The revision of the root's record, for compare-and-set.
        expected: Revision,
    },
}

/// Plans the next step for the server CA. `absent` holds the servers that have not responded to the leader for a while.
/// The plan does not wait for them, because they can reconnect with their recorded keys.
pub fn server_ca(state: &State, now: Timestamp, absent: &BTreeSet<NodeId>) -> Option<ServerCaStep> {
    let roots = state.roots().server();
    // Do nothing while the clocks may be wrong: a new root could be dated in the future, and a root that looks expired
    // may still be valid.
    let active = roots.active().filter(|_| !state.cluster().clock().is_unreliable(now))?;

    let is_unused = |root: &KeyId| {
        let present = state.cluster().members().filter(|member| !absent.contains(&member.node));
        let mut certificates = present.map(|member| member.certificate.as_ref());
        certificates.all(|certificate| certificate.is_some_and(|certificate| certificate.root != *root))
    };
    let mut retired = roots.bundle().into_iter().filter(|root| root.phase == RootPhase::Retired);
    if let Some(root) = retired.find(|root| is_unused(&root.material.id)) {
        return Some(ServerCaStep::Prune { root: root.material.id, expected: root.modified });
    }

    is_due(&active.material, now).then_some(ServerCaStep::Replace)
}

fn is_due(root: &NewRoot, now: Timestamp) -> bool {
    let lifetime = root.not_after.since(root.not_before);
    let expires_soon = now >= root.not_before.plus(lifetime * EXPIRY_PERCENT / 100);
    // A root that was generated while the clocks were ahead cannot sign until it becomes valid.
    let is_postdated = root.not_before > now;
    expires_soon || is_postdated
}

/// Returns whether the datacenter has recovery recipients, but no succession key for them yet.
pub fn lacks_succession_key(state: &State) -> bool {
    state.cluster().recovery_recipients().next().is_some() && state.roots().succession_key().is_none()
}

/// Returns whether the leader must generate a succession key.
pub fn is_succession_key_due(state: &State, now: Timestamp) -> bool {
    let is_outdated = state.roots().succession_key().is_some_and(|key| is_due(key, now));
    lacks_succession_key(state) || (is_outdated && !state.cluster().clock().is_unreliable(now))
}
