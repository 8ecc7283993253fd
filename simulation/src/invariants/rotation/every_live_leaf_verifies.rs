//! Invariant: every unexpired leaf certificate, with the chain that it was served with, verifies against the trust
//! bundle of every running server (X509-SVID section 5). Verification uses both webpki with carrack's own checks and an
//! independent validator. Certificates are checked one at a time during the run, and a sample of the unexpired ones is
//! checked at the end.

use std::collections::BTreeSet;

use carrack_authority::{
    id::{Revision, Serial},
    time::Timestamp,
    x509::{
        CertificateFacts,
        chain::{Usage, verify_path},
    },
};

use crate::{
    invariants::{Invariant, InvariantContext, path_validator, view::ServerView},
    workloads::Leaf,
};

/// The name under which violations are reported.
pub(crate) const NAME: &str = "every_live_leaf_verifies";
/// The simulated time between checks. Each check verifies one leaf.
const INTERVAL_MICROS: u64 = 2_000_000;
/// The maximum number of leaves that are checked at the end of the run.
const FINAL_SAMPLE_MAX: usize = 50;

#[derive(Default)]
pub(crate) struct EveryLiveLeafVerifies {
    next_at: u64,
    last: Option<Serial>,
}

impl Invariant for EveryLiveLeafVerifies {
    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        let now = context.shared.clock.micros();
        if now < self.next_at {
            return;
        }
        self.next_at = now + INTERVAL_MICROS;

        let leaf = {
            let workload_record = context.shared.workload_record();
            let after = self.last.map(|last| workload_record.leaves.range(last..).nth(1));
            let next = after.flatten().or_else(|| workload_record.leaves.iter().next());
            next.map(|(serial, leaf)| (*serial, leaf.clone()))
        };
        let Some((serial, leaf)) = leaf else { return };

        self.last = Some(serial);
        check(context, &leaf);
    }

    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        let now = context.shared.clock.now();
        let live = |leaf: &&Leaf| leaf.not_after >= now;
        let leaves: Vec<Leaf> =
            context.shared.workload_record().leaves.values().filter(live).take(FINAL_SAMPLE_MAX).cloned().collect();
        leaves.iter().for_each(|leaf| check(context, leaf));
    }
}

fn check(context: &InvariantContext<'_>, leaf: &Leaf) {
    let now = context.shared.clock.now();
    let facts = CertificateFacts::read(leaf.certificate.as_bytes());

    // Skip revoked leaves, because carrack may prune their root from the trust bundle before they expire.
    let is_revoked = |serial| {
        context.views.values().any(|view| view.state.revocation().revoked_leaves().find_by_serial(serial).is_some())
    };
    if facts.as_ref().is_ok_and(|facts| is_revoked(&facts.serial)) {
        return;
    }

    let not_before = facts.map(|facts| facts.not_before);
    // A leaf from a server whose clock is ahead may not be valid yet.
    if leaf.not_after < now || not_before.is_ok_and(|not_before| not_before > now) {
        return;
    }

    // Skip a server that is partitioned or rejected by its peers, because agents disconnect from it. Its trust bundle
    // may lack a root that was not cross-signed, or that is two rotations newer.
    let is_current = |host: &str, view: &ServerView| {
        let datacenter = context.shared.servers[host].datacenter;
        let revision = Revision(view.applied);
        !context.shared.workload_record().generations.is_too_old_for(datacenter, revision, &leaf.chain)
    };
    let views = context.views.iter().filter(|(host, view)| is_current(host, view));
    let bundles: Vec<_> = views.map(|(host, view)| (host, view.state.roots().mesh().bundle())).collect();

    let chain: Vec<&[u8]> = leaf.chain.iter().map(|der| der.as_bytes()).collect();
    let mut verified: BTreeSet<Vec<&[u8]>> = BTreeSet::new();
    for (host, bundle) in &bundles {
        let anchors: Vec<&[u8]> = bundle.iter().map(|root| root.material.certificate.as_bytes()).collect();
        // A server that has just joined may still have an empty state. Identical bundles are verified only once.
        if anchors.is_empty() || !verified.insert(anchors.clone()) {
            continue;
        }

        if let Err(error) = verify_twice(leaf.certificate.as_bytes(), &chain, &anchors, now) {
            context.shared.violate(
                NAME,
                format!(
                    "an unexpired leaf for {} does not verify against the trust bundle of {host}: {error}",
                    leaf.identity
                ),
            );
        }
    }
}

/// Verifies a chain with carrack's validator, for client authentication, and with the independent validator, which also
/// requires server authentication.
pub(crate) fn verify_twice(
    leaf: &[u8],
    intermediates: &[&[u8]],
    anchors: &[&[u8]],
    now: Timestamp,
) -> Result<(), String> {
    verify_path(leaf, intermediates, anchors, now, Usage::Client).map_err(|error| error.to_string())?;

    let chain: Vec<&[u8]> = std::iter::once(leaf).chain(intermediates.iter().copied()).collect();
    let seconds = i64::try_from(now.seconds()).map_err(|_| "the time is out of range for X.509")?;
    path_validator::validate(&chain, anchors, seconds)
        .map_err(|error| format!("the independent validator rejects the chain: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::{observations::ClientEvent, testing::received};

    #[test]
    fn a_leaf_without_a_path_to_an_anchor_does_not_verify() {
        let ClientEvent::LeafReceived { certificate, .. } = received(0) else {
            panic!("expected a LeafReceived event")
        };
        verify_twice(certificate.as_bytes(), &[], &[certificate.as_bytes()], Timestamp(0)).unwrap_err();
    }
}
