//! Detects routing loops. A gateway cannot add a hop count to a TLS stream, but every ClientHello has 32 random bytes,
//! so a ClientHello that arrives twice has passed through this gateway before.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

/// How long a ClientHello is remembered after all its destinations have failed. Otherwise, gateways that list several
/// of each other's addresses would try every path between them.
const FAILURE_TTL: Duration = Duration::from_secs(5);
/// Maximum number of remembered failures.
const FAILURES_MAX: usize = 16_384;

type Fingerprint = [u8; 32];

#[derive(Default)]
pub(super) struct LoopDetector(Mutex<Fingerprints>);

#[derive(Default)]
struct Fingerprints {
    /// The ClientHellos that are waiting for a response, and those in `failed`.
    known: BTreeSet<Fingerprint>,
    failed: VecDeque<(Instant, Fingerprint)>,
}

/// A ClientHello that is being forwarded. Dropping the guard without [`Self::succeed`] records a failure.
pub(super) struct ForwardingGuard<'a> {
    detector: &'a LoopDetector,
    fingerprint: Fingerprint,
    has_succeeded: bool,
}

impl LoopDetector {
    /// Returns `None` if this ClientHello is already being forwarded, or has just failed.
    pub(super) fn enter(&self, hello: &[u8]) -> Option<ForwardingGuard<'_>> {
        let fingerprint = Sha256::digest(hello).into();
        let mut state = self.0.lock();

        while let Some(&(at, oldest)) = state.failed.front()
            && (state.failed.len() > FAILURES_MAX || at.elapsed() >= FAILURE_TTL)
        {
            state.failed.pop_front();
            state.known.remove(&oldest);
        }

        state.known.insert(fingerprint).then(|| ForwardingGuard { detector: self, fingerprint, has_succeeded: false })
    }
}

impl ForwardingGuard<'_> {
    pub(super) fn succeed(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for ForwardingGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.detector.0.lock();
        if self.has_succeeded {
            state.known.remove(&self.fingerprint);
        } else {
            state.failed.push_back((Instant::now(), self.fingerprint));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hello_is_refused_while_it_is_forwarded_and_briefly_after_a_failure() {
        let detector = LoopDetector::default();
        let first = detector.enter(b"a").unwrap();
        assert!(detector.enter(b"a").is_none());

        first.succeed();
        drop(detector.enter(b"a").unwrap());
        assert!(detector.enter(b"a").is_none());

        tokio::time::advance(FAILURE_TTL).await;
        assert!(detector.enter(b"a").is_some());

        (0..FAILURES_MAX + 9).for_each(|number| drop(detector.enter(&number.to_be_bytes())));
        assert_eq!(detector.0.lock().known.len(), FAILURES_MAX + 1);
    }
}
