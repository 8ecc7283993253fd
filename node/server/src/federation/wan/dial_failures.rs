//! Caches failures to reach a datacenter, so that a burst of requests does not dial once per request.
//!
//! A server has one connection pool for replication and one for forwarding. A connection in either pool invalidates
//! the cached failures of both. For example, a new secondary dials the primary before the primary has admitted it. That
//! rejection must not fail a client's request after the secondary has started to replicate.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_federation::WanError;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a failure is cached.
const REDIAL_DELAY: Duration = Duration::from_secs(1);

/// The most recent failure of one connection pool to reach each datacenter.
#[derive(Default)]
pub(super) struct DialFailures {
    failures: Mutex<BTreeMap<Name, Failure>>,
    /// The number of connections that all pools have opened to each datacenter.
    connections: Arc<Mutex<BTreeMap<Name, u64>>>,
}

struct Failure {
    attempt: DialAttempt,
    until: Instant,
    error: WanError,
}

/// Identifies the start of an attempt by the number of connections that were opened before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct DialAttempt(u64);

impl DialFailures {
    /// Returns the cache for another pool of the same server.
    pub(super) fn for_other_pool(&self) -> Self {
        Self { failures: Mutex::default(), connections: self.connections.clone() }
    }

    pub(super) fn start_attempt(&self, datacenter: &Name) -> DialAttempt {
        DialAttempt(self.connections.lock().get(datacenter).copied().unwrap_or(0))
    }

    pub(super) fn record_connection(&self, datacenter: &Name) {
        *self.connections.lock().entry(datacenter.clone()).or_default() += 1;
    }

    pub(super) fn record_failure(&self, datacenter: &Name, attempt: DialAttempt, error: WanError) {
        let until = Instant::now() + REDIAL_DELAY;
        self.failures.lock().insert(datacenter.clone(), Failure { attempt, until, error });
    }

    /// Returns the error of a recent attempt, unless a pool has connected since that attempt started.
    pub(super) fn cached(&self, datacenter: &Name) -> Option<WanError> {
        let current = self.start_attempt(datacenter);
        let failures = self.failures.lock();
        let failure = failures.get(datacenter)?;
        (failure.attempt == current && Instant::now() < failure.until).then(|| failure.error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(datacenter: &str) -> Name {
        Name::parse("datacenter", datacenter).expect("invalid datacenter name")
    }

    fn rejection() -> WanError {
        WanError::Tls { datacenter: name("dc1"), reason: "this datacenter has not finished joining".into() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_cached_for_one_pool_and_datacenter_until_the_delay_has_passed() {
        let replication = DialFailures::default();
        let primary = name("dc1");
        let forwarding = replication.for_other_pool();

        forwarding.record_failure(&primary, forwarding.start_attempt(&primary), rejection());
        replication.record_connection(&name("dc3"));
        assert_eq!([forwarding.cached(&primary), replication.cached(&primary)], [Some(rejection()), None]);

        tokio::time::advance(REDIAL_DELAY).await;
        assert_eq!(forwarding.cached(&primary), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_in_another_pool_invalidates_attempts_that_started_earlier() {
        let replication = DialFailures::default();
        let primary = name("dc1");
        let forwarding = replication.for_other_pool();
        let attempt = forwarding.start_attempt(&primary);

        forwarding.record_failure(&primary, attempt, rejection());
        replication.record_connection(&primary);
        assert_eq!(forwarding.cached(&primary), None);

        // The attempt may also fail after the connection was opened.
        forwarding.record_failure(&primary, attempt, rejection());
        assert_eq!(forwarding.cached(&primary), None);

        forwarding.record_failure(&primary, forwarding.start_attempt(&primary), rejection());
        assert_eq!(forwarding.cached(&primary), Some(rejection()));
    }
}
