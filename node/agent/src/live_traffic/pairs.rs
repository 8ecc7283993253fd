//! The unreported counts and the current failure of each pair.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::{
    limits::{FairCounter, FairPermit},
    live_traffic::{Counts, Failure, Pair},
    log,
    log_limiter::LogLimiter,
    telemetry::dropped::DroppedNamespaces,
};

use super::Activity;

/// The limit of this agent, and the share that other services leave to each service.
pub(super) const PAIRS_MAX: usize = 8192;
const PAIRS_PER_SERVICE: usize = 512;
/// How long a failure counts if the pair has no further traffic.
const FAILURE_RETENTION: Duration = Duration::from_secs(300);
/// A failure this soon after a recovery is intermittent. It counts for this long, even if the next attempt succeeds.
const RELAPSE_PERIOD: Duration = Duration::from_secs(10);

pub(super) struct Pairs {
    entries: BTreeMap<Pair, Entry>,
    limit: FairCounter<Name>,
    pub(super) full_namespaces: DroppedNamespaces,
    log_limiter: LogLimiter,
}

struct Entry {
    counts: Counts,
    failure: Option<LastFailure>,
    _permit: FairPermit<Name>,
}

struct LastFailure {
    failure: Failure,
    has_recovered: bool,
    is_intermittent: bool,
}

impl Default for Pairs {
    fn default() -> Self {
        let limit = FairCounter::new(PAIRS_MAX, PAIRS_PER_SERVICE);
        Self {
            entries: BTreeMap::new(),
            limit,
            full_namespaces: DroppedNamespaces::default(),
            log_limiter: LogLimiter::default(),
        }
    }
}

impl Pairs {
    pub(super) fn record(&mut self, pair: Pair, activity: Activity) {
        if let Some(entry) = self.entries.get_mut(&pair) {
            return entry.record(activity);
        }

        let Some(permit) = self.limit.try_acquire(pair.service.clone()) else {
            self.full_namespaces.insert(pair.service.namespace());
            if let Some(suppressed) = self.log_limiter.admit("full") {
                log::warn!(service = %pair.service, suppressed, "a service has too many peers; omitting one from the live traffic");
            }
            return;
        };

        let mut entry = Entry { counts: Counts::default(), failure: None, _permit: permit };
        entry.record(activity);
        self.entries.insert(pair, entry);
    }

    pub(super) fn has_counts(&self) -> bool {
        self.entries.values().any(|entry| !entry.counts.is_empty())
    }

    pub(super) fn take_counts(&mut self) -> BTreeMap<Pair, Counts> {
        let counted = self.entries.iter_mut().filter(|(_, entry)| !entry.counts.is_empty());
        let counts = counted.map(|(pair, entry)| (pair.clone(), std::mem::take(&mut entry.counts))).collect();

        self.expire();
        counts
    }

    /// Returns the failures that still count, newest first.
    pub(super) fn current_failures(&mut self) -> Vec<(Pair, Failure)> {
        self.expire();

        let mut failures = Vec::new();
        for (pair, entry) in &self.entries {
            if let Some(last) = &entry.failure
                && (!last.has_recovered || last.is_intermittent)
            {
                failures.push((pair.clone(), last.failure.clone()));
            }
        }

        failures.sort_by_key(|(_, failure)| std::cmp::Reverse(failure.at));
        failures
    }

    fn expire(&mut self) {
        self.entries.retain(|_, entry| {
            entry.failure.take_if(|last| last.has_expired());
            entry.failure.is_some() || !entry.counts.is_empty()
        });
    }
}

impl Entry {
    fn record(&mut self, Activity { counts, last_failure, last_success, has_earlier_success }: Activity) {
        self.counts.add(&counts);

        if let Some(failure) = last_failure {
            let previous = self.failure.as_ref().filter(|last| last.failure.at.elapsed() < RELAPSE_PERIOD);
            let is_intermittent = previous.is_some_and(|last| last.has_recovered || has_earlier_success);
            self.failure = Some(LastFailure { failure, has_recovered: last_success.is_some(), is_intermittent });
            return;
        }

        // A proxy's success can arrive after a later denial that the agent has recorded itself.
        if let (Some(last), Some(time)) = (&mut self.failure, last_success) {
            last.has_recovered |= time > last.failure.at;
        }
    }
}

impl LastFailure {
    fn has_expired(&self) -> bool {
        self.failure.at.elapsed() >= if self.has_recovered { RELAPSE_PERIOD } else { FAILURE_RETENTION }
    }
}
