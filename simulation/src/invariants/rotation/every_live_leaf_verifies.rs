//! Invariant: every unexpired leaf certificate, with the chain that it was served with, verifies against the trust
//! bundle of every running server (X509-SVID section 5). Verification uses both webpki with carrack's own checks and an
//! independent validator. Certificates are checked one at a time during the run, and a sample of the unexpired ones is
//! checked at the end.

use std::collections::BTreeSet;

use carrack_authority::{
    id::{Revision, Serial},
    root::Ca,
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{Usage, verify_path},
    },
};

use crate::invariants::{Invariant, InvariantContext, path, view::ServerView};
use crate::workloads::Leaf;

/// The invariant's name.
pub const NAME: &str = "every_live_leaf_verifies";
/// How much simulated time passes between two leaves.
const EVERY_MICROS: u64 = 2_000_000;
/// The leaves that are looked at when the run ends.
const LAST_MAX: usize = 50;

#[derive(Default)]
pub(crate) struct EveryLiveLeafVerifies {
    next_at: u64,
    last: Option<Serial>,
}

impl Invariant for EveryLiveLeafVerifies {
    fn stepped(&mut self, scene: &InvariantContext<'_>) {
        let now = scene.shared.clock.micros();
        if now < self.next_at {
            return;
        }
        self.next_at = now + EVERY_MICROS;
        let leaf = {
            let book = scene.shared.book();
            let after = self.last.map(|last| book.leaves.range(last..).nth(1));
            let next = after.flatten().or_else(|| book.leaves.iter().next());
            next.map(|(serial, leaf)| (*serial, leaf.clone()))
        };
        let Some((serial, leaf)) = leaf else { return };
        self.last = Some(serial);
        check(scene, &leaf);
    }

    fn finished(&mut self, scene: &InvariantContext<'_>) {
        let now = scene.shared.clock.now();
        let live = |leaf: &&Leaf| leaf.not_after >= now;
        let leaves: Vec<Leaf> = scene.shared.book().leaves.values().filter(live).take(LAST_MAX).cloned().collect();
        leaves.iter().for_each(|leaf| check(scene, leaf));
    }
}

fn check(scene: &InvariantContext<'_>, leaf: &Leaf) {
    let now = scene.shared.clock.now();
    let facts = CertificateFacts::read(leaf.certificate.as_bytes());
    // A revoked leaf does not keep its root in the trust bundle.
    let is_revoked =
        |serial| scene.views.values().any(|view| view.state.revocations().find_by_serial(serial).is_some());
    if facts.as_ref().is_ok_and(|facts| is_revoked(&facts.serial)) {
        return;
    }
    let begins = facts.map(|facts| facts.not_before);
    // A leaf that was signed by a clock that is ahead begins later.
    if leaf.not_after < now || begins.is_ok_and(|begins| begins > now) {
        return;
    }
    // A server that is cut off or refused does not have a root that came without a bridge, or two rotations later.
    // Agents leave it.
    let has_heard = |host: &str, view: &ServerView| {
        let (at, revision) = (scene.shared.servers[host].datacenter, Revision(view.applied));
        !scene.shared.book().generations.is_too_old_for(at, revision, &leaf.chain)
    };
    let views = scene.views.iter().filter(|(host, view)| has_heard(host, view));
    let bundles: Vec<_> = views.map(|(host, view)| (host, view.state.roots(Ca::Mesh).bundle())).collect();
    let chain: Vec<&[u8]> = leaf.chain.iter().map(|der| der.as_bytes()).collect();
    let mut verified: BTreeSet<Vec<&[u8]>> = BTreeSet::new();
    for (host, bundle) in &bundles {
        let anchors: Vec<&[u8]> = bundle.iter().map(|root| root.made.certificate.as_bytes()).collect();
        // A server that has just joined may still have an empty state; what two servers have in common is verified
        // once.
        if anchors.is_empty() || !verified.insert(anchors.clone()) {
            continue;
        }
        if let Err(error) = verify_twice(leaf.certificate.as_bytes(), &chain, &anchors, now) {
            scene.shared.violate(NAME, format!("a leaf of {} on {host}: {error}", leaf.identity));
        }
    }
}

/// Verifies a chain with both validators, by the product's as a client's; the other one wants it to be good for a
/// server, too.
pub fn verify_twice(leaf: &[u8], intermediates: &[&[u8]], anchors: &[&[u8]], now: Timestamp) -> Result<(), String> {
    verify_path(leaf, intermediates, anchors, now, Usage::Client).map_err(|error| error.to_string())?;
    let chain: Vec<&[u8]> = std::iter::once(leaf).chain(intermediates.iter().copied()).collect();
    let seconds = i64::try_from(now.seconds()).map_err(|_| "the time is past the end of X.509's")?;
    path::validate(&chain, anchors, seconds).map_err(|error| format!("the second validator: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::{observations::ClientEvent, testing::received};

    #[test]
    fn a_leaf_without_a_path_to_an_anchor_does_not_verify() {
        let ClientEvent::LeafReceived { certificate, .. } = received(0) else { panic!("it is a leaf") };
        verify_twice(certificate.as_bytes(), &[], &[certificate.as_bytes()], Timestamp(0)).unwrap_err();
    }
}
