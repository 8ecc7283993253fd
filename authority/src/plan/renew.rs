//! When a certificate is renewed, and what a server asks for so that it can go on signing and be recognised.

use std::time::Duration;

use crate::{
    State,
    id::{FeatureLevel, KeyId, NodeId},
    issuer::{Issuer, IssuerPhase},
    member::Addresses,
    root::{Ca, RootPhase},
    time::Timestamp,
    x509::validity::Validity,
};

/// When a certificate is renewed: at 45 to 55 % of its life, spread by its key, so that certificates made together part.
pub fn renew_at(not_before: Timestamp, not_after: Timestamp, spread: &[u8]) -> Timestamp {
    let life = not_after.since(not_before);
    let byte = spread.first().copied().unwrap_or(128);
    let share = 450 + u32::from(byte) * 100 / 255;
    not_before.plus(life / 1000 * share)
}

/// The same for a CA or server certificate, whose life counts from its making.
fn renew_own_at(not_before: Timestamp, not_after: Timestamp, spread: &[u8]) -> Timestamp {
    renew_at(Validity { not_before, not_after }.signed_at(), not_after, spread)
}

/// When a server asks for the issuer after this one.
pub fn issuer_renewed_at(issuer: &Issuer) -> Timestamp {
    renew_own_at(issuer.not_before, issuer.not_after, &issuer.id.0)
}

/// What a server needs for one root under which leaves are or will be issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnIssuer {
    /// It has a live issuer until then; the answer is when it asks for the next.
    Good {
        /// The issuer.
        issuer: KeyId,
        /// When it asks for the next.
        renew_at: Timestamp,
    },
    /// It asks for one: there is none, or its renewal is due, or its key is gone.
    Ask {
        /// The root that shall sign.
        root: KeyId,
    },
    /// Its request is in the log, and the leader has not answered.
    Wait {
        /// The key of the request.
        key: KeyId,
    },
}

/// What the server does about its issuers, for each root that signs, the active one first. `has_key`: whether the key of an issuer is here.
/// In a secondary that does not issue under the primary's active root yet, its own active one signs nothing more there.
pub fn own_issuers(state: &State, node: NodeId, now: Timestamp, has_key: impl Fn(&KeyId) -> bool) -> Vec<OwnIssuer> {
    let roots = state.roots(Ca::Mesh).bundle();
    let is_left = state.heard_activation().is_some();
    let signing = roots.iter().filter(|root| match root.phase {
        // One that has ended signs nothing: what is asked of it would stand before what is asked of the next one.
        _ if root.made.not_after <= now => false,
        RootPhase::Prepared => true,
        RootPhase::Active => !is_left,
        RootPhase::Retired => false,
    });
    signing.map(|root| own_issuer(state, node, now, &root.made.id, &has_key)).collect()
}

/// The root that the server asks for an issuer under now: one request of it is in the log at a time, the next one would take its place.
/// `rests`: whether the server asks for none under a root, although one is due. The other roots do not wait for that one.
pub fn to_ask(own: &[OwnIssuer], rests: impl Fn(&KeyId) -> bool) -> Option<KeyId> {
    let waits = own.iter().any(|own| matches!(own, OwnIssuer::Wait { .. }));
    let mut asks = own.iter().filter_map(|own| match own {
        OwnIssuer::Ask { root } => Some(*root).filter(|root| !rests(root)),
        OwnIssuer::Good { .. } | OwnIssuer::Wait { .. } => None,
    });
    if waits { None } else { asks.next() }
}

fn own_issuer(
    state: &State,
    node: NodeId,
    now: Timestamp,
    root: &KeyId,
    has_key: impl Fn(&KeyId) -> bool,
) -> OwnIssuer {
    let request = state.issuer_requests().find(|request| request.node == node && request.root == *root);
    if let Some(request) = request.filter(|request| has_key(&request.key)) {
        return OwnIssuer::Wait { key: request.key };
    }
    let live = state.issuers().find(|issuer| {
        issuer.node == node && issuer.root == *root && issuer.phase == IssuerPhase::Live && has_key(&issuer.id)
    });
    match live {
        Some(issuer) => {
            let renew_at = issuer_renewed_at(issuer);
            if renew_at <= now || is_behind_its_root(state, issuer, now) {
                OwnIssuer::Ask { root: *root }
            } else {
                OwnIssuer::Good { issuer: issuer.id, renew_at }
            }
        }
        None => OwnIssuer::Ask { root: *root },
    }
}

/// Whether by the servers' clocks an issuer has not begun, and one that is signed now would have: those were ahead for a while, and were set
/// right since. Where the root has not begun either, or the log's time is too far ahead, the next one would be no better.
fn is_behind_its_root(state: &State, issuer: &Issuer, now: Timestamp) -> bool {
    let clocks = state.clock().by_clocks(now);
    let Some(root) = state.roots(Ca::Mesh).find(&issuer.root) else { return false };
    let bounds = Validity { not_before: root.made.not_before, not_after: root.made.not_after };
    let (from, ttl) = state.clock().life_of_ca(now, state.ca_config().config.intermediate_ttl);
    let next = bounds.starting(from, ttl);
    let helps = next.is_ok_and(|next| next.not_before <= clocks);
    issuer.not_before > clocks && helps
}

/// What a server does about its own record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnRecord {
    /// Nothing before then.
    Good {
        /// When its server certificate is renewed.
        renew_at: Timestamp,
    },
    /// It says where it is and what it understands.
    Announce,
    /// It asks for a server certificate.
    RequestCertificate,
    /// Its request is in the log, and the leader has not answered.
    WaitForCertificate,
    /// It is recorded no more: it was removed.
    Removed,
}

/// What the server does about its own record, from where it is reached and what it understands.
pub fn own_record(
    state: &State,
    node: NodeId,
    now: Timestamp,
    addresses: &Addresses,
    supports: FeatureLevel,
) -> OwnRecord {
    let Some(member) = state.member(node) else { return OwnRecord::Removed };
    if member.addresses != *addresses || member.supports != supports {
        return OwnRecord::Announce;
    }
    if member.request.is_some() {
        return OwnRecord::WaitForCertificate;
    }
    let active = state.roots(Ca::Server).active().map(|root| root.made.id);
    match &member.certificate {
        Some(certificate) if Some(certificate.root) == active => {
            let renew_at = renew_own_at(certificate.not_before, certificate.not_after, &certificate.public_key.0);
            if renew_at <= now { OwnRecord::RequestCertificate } else { OwnRecord::Good { renew_at } }
        }
        _ => OwnRecord::RequestCertificate,
    }
}

/// Whether a server that asks for a certificate keeps its key: it does while only the root above it is another. Whoever has missed the new
/// root still knows it by that key.
pub fn keeps_key(state: &State, node: NodeId, now: Timestamp) -> bool {
    let active = state.roots(Ca::Server).active().map(|root| root.made.id);
    let certificate = state.member(node).and_then(|member| member.certificate.as_ref());
    certificate.is_some_and(|certificate| {
        let renew_at = renew_own_at(certificate.not_before, certificate.not_after, &certificate.public_key.0);
        Some(certificate.root) != active && renew_at > now
    })
}

/// The longest a task sleeps before it looks again: clocks are slewed, and a restart must not depend on one long sleep.
pub const LOOK_AGAIN: Duration = Duration::from_secs(60);
