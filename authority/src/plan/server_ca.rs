//! The server CA gets another root before the present one ends, and when an operator wants it. Nobody waits for anybody: the former root
//! signs a certificate of the new one, which every server shows from then on, and the servers of a datacenter know each other by their
//! recorded keys, whichever root has signed for them.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    State,
    id::{KeyId, NodeId, Revision},
    levels::SERVER_CA,
    root::{Ca, RootPhase},
    rotation::EXPIRY_PERCENT,
    time::Timestamp,
};

/// Whoever asks for another root again within this time means the same one: his answer was lost. What servers show leads from a root of two
/// replacements ago, and not from older ones.
const SAME_WITHIN: Duration = Duration::from_secs(600);

/// Whether the root was replaced just now.
pub fn is_just_replaced(state: &State, now: Timestamp) -> bool {
    let active = state.roots(Ca::Server).active();
    active.is_some_and(|root| root.activation > 1 && now.since(root.phase_since) < SAME_WITHIN)
}

/// When the active root expired, if it has. An expired root cannot cross-sign its successor.
pub fn expired_at(state: &State, now: Timestamp) -> Option<Timestamp> {
    state.roots(Ca::Server).active().map(|root| root.made.not_after).filter(|not_after| *not_after <= now)
}

/// One step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCa {
    /// Make another root: this one ends.
    Replace,
    /// Take a former root out of the bundle.
    Prune {
        /// The root.
        root: KeyId,
        /// Its record, as it was observed.
        expected: Revision,
    },
}

/// The next step. `absent`: the servers that have not answered their leader for a while. They come back by their keys.
pub fn server_ca(state: &State, now: Timestamp, absent: &BTreeSet<NodeId>) -> Option<ServerCa> {
    let roots = state.roots(Ca::Server);
    // A root that is made while the clocks may be wrong begins when nobody else trusts it yet, and one that has ended by them may live.
    let active = roots.active().filter(|_| state.supports(SERVER_CA) && !state.clock().is_in_doubt(now))?;
    let is_left = |root: &KeyId| {
        let present = state.members().filter(|member| !absent.contains(&member.node));
        let mut certificates = present.map(|member| member.certificate.as_ref());
        certificates.all(|certificate| certificate.is_some_and(|certificate| certificate.root != *root))
    };
    let mut retired = roots.bundle().into_iter().filter(|root| root.phase == RootPhase::Retired);
    if let Some(root) = retired.find(|root| is_left(&root.made.id)) {
        return Some(ServerCa::Prune { root: root.made.id, expected: root.modified });
    }
    let life = active.made.not_after.since(active.made.not_before);
    let ends_soon = now >= active.made.not_before.plus(life * EXPIRY_PERCENT / 100);
    // It was made while the clocks were wrong, and can sign nothing until then.
    let begins_later = active.made.not_before > now;
    (ends_soon || begins_later).then_some(ServerCa::Replace)
}
