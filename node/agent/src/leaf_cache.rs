//! A bounded LRU cache of leaves for local clients, keyed by token and service. Leaves are renewed at about half of
//! their lifetime. The cache never serves an expired leaf, a leaf whose root was removed from the trust bundle, or one
//! token's leaf to another token.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    access::acl::AccessorId, backoff::Backoff, id::KeyId, issuance::BACKDATING, plan::renew::renew_at, spiffe::Name,
    time::Timestamp,
};
use carrack_base::{
    log,
    log_limiter::LogLimiter,
    telemetry::{
        labels::{EvictionReason, LeafRequest, RenewalOutcome},
        metrics::Metrics,
    },
};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};

use crate::{
    issue_error::IssueError,
    leaf_source::{CachedLeaf, LeafSource, LeafTrust},
};

/// Maximum number of cached leaves. At about 4 KiB each, they take 40 MiB.
pub const LEAVES_MAX: usize = 10_000;
/// Number of concurrent renewals at first, and while the servers are slow or fail. In an urgent rotation, every agent
/// renews at once, and a higher number would overload the servers of a large datacenter.
const CONCURRENT_RENEWALS_MIN: usize = 8;
/// Number of concurrent renewals while the servers respond promptly. More renewals then share each Raft commit.
const CONCURRENT_RENEWALS_MAX: usize = 32;
/// The longest response time that counts as prompt.
const PROMPT_RESPONSE_MAX: Duration = Duration::from_millis(250);
/// A leaf that has not been requested for this long is no longer renewed, as in Consul's agents.
const IDLE_MAX: Duration = Duration::from_secs(72 * 3600);
/// Maximum interval between checks for due renewals. A newly issued leaf is never due within this interval. The limit
/// is needed because cluster time may jump.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Minimum time before a new leaf is renewed, regardless of clock skew, unless a server requests an earlier renewal.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// Minimum interval between checks, so that a failing renewal does not cause a busy loop.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Initial backoff after a failed renewal. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Maximum backoff after a failed renewal.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The cache key: the requesting token and the service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeafKey {
    token: AccessorId,
    service: Name,
}

/// A cache entry. It holds a leaf, or is empty while the first leaf is being fetched.
struct Slot {
    leaf: watch::Sender<Option<Arc<CachedLeaf>>>,
    /// Held while a leaf is being fetched, so that concurrent requests wait for the same result.
    fetching: tokio::sync::Mutex<()>,
    plan: Mutex<RenewalSchedule>,
}

/// The renewal schedule of a cached leaf.
#[derive(Clone, Copy, Debug)]
struct RenewalSchedule {
    renew_at: Timestamp,
    /// A random byte that selects the point in the renewal window.
    spread: u8,
    failures: u32,
    used_at: Timestamp,
    /// The window within which a server has requested an early renewal.
    requested_window: Option<Duration>,
}

#[derive(Default)]
struct LruSlots {
    slots: BTreeMap<LeafKey, (u64, Arc<Slot>)>,
    by_use: BTreeMap<u64, LeafKey>,
    uses: u64,
}

/// The result of a cache lookup.
#[derive(Clone, Debug)]
pub struct LeafLookup {
    pub leaf: Arc<CachedLeaf>,
    /// Whether the leaf was already cached, rather than fetched for this request.
    pub is_hit: bool,
}

/// A cached leaf and its renewal status, for inspection.
#[derive(Clone, Debug)]
pub struct CachedLeafInfo {
    pub service: Name,
    /// The token that the leaf was issued to.
    pub token: AccessorId,
    pub leaf: Arc<CachedLeaf>,
    /// The time of the next renewal.
    pub renew_at: Timestamp,
    /// The number of consecutive failed renewals.
    pub failures: u32,
    /// Whether a server has requested an early renewal.
    pub is_renewal_requested: bool,
}

/// The leaves that an agent or a server caches for local clients.
pub struct LeafCache {
    source: Arc<dyn LeafSource>,
    lru: Mutex<LruSlots>,
    wakeup: Notify,
    log_limiter: LogLimiter,
    metrics: Arc<Metrics>,
}

/// Returns the renewal time of a leaf that has just been issued. `spread` is a random byte that adds jitter.
pub fn renewal_time(not_before: Timestamp, not_after: Timestamp, now: Timestamp, spread: u8) -> Timestamp {
    let regular = renew_at(not_before, not_after, &[spread]);

    // If the clock is far ahead, a new leaf is due immediately. Use its remaining lifetime instead, to avoid a renewal
    // loop.
    let soonest = now.plus(RENEWAL_INTERVAL_MIN.min(not_after.since(now) / 2));
    let by_remaining_lifetime = || renew_at(now.minus(BACKDATING), not_after, &[spread]).max(soonest);
    if regular >= soonest { regular } else { by_remaining_lifetime() }
}

impl LeafCache {
    pub fn new(source: Arc<dyn LeafSource>, metrics: Arc<Metrics>) -> Self {
        Self { source, lru: Mutex::default(), wakeup: Notify::new(), log_limiter: LogLimiter::default(), metrics }
    }

    /// Returns a token's leaf for a service, and has one issued if necessary. The caller must have checked against the
    /// current state that the token is authorized for the service.
    pub async fn leaf(&self, token: AccessorId, service: &Name) -> Result<LeafLookup, IssueError> {
        let key = LeafKey { token, service: service.clone() };
        let slot = self.slot(&key);
        if let Some(leaf) = self.servable(&slot) {
            return Ok(self.hit(leaf));
        }

        let _fetch_guard = slot.fetching.lock().await;
        if let Some(leaf) = self.servable(&slot) {
            return Ok(self.hit(leaf));
        }

        self.metrics.count_leaf_request(LeafRequest::Miss);
        match self.source.issue(token, service).await {
            Ok(leaf) => Ok(LeafLookup { leaf: self.store(&slot, leaf), is_hit: false }),
            Err(error) => {
                self.remove(&key);
                Err(error)
            }
        }
    }

    /// Waits until a token's leaf for a service is newer than `index`, or until the deadline.
    pub async fn wait_newer(&self, token: AccessorId, service: &Name, index: u64, deadline: Instant) {
        let slot = self.slot(&LeafKey { token, service: service.clone() });
        let mut leaf = slot.leaf.subscribe();
        let newer = leaf.wait_for(|leaf| leaf.as_ref().is_none_or(|leaf| leaf.index > index));
        // The caller checks again whether the leaf was renewed, the leaf was evicted, or the deadline passed.
        drop(timeout_at(deadline, newer).await);
    }

    /// Wakes the renewal loop, so that it immediately finds the leaves that a change of roots has made due.
    pub fn wake(&self) {
        self.wakeup.notify_one();
    }

    /// Lists the cached leaves with their service and token.
    pub fn list(&self) -> Vec<CachedLeafInfo> {
        let now = self.source.now();
        let mut leaves = Vec::new();

        for (LeafKey { token, service }, slot) in self.all() {
            let Some(leaf) = slot.leaf.borrow().clone() else { continue };
            let plan = slot.plan(now);
            leaves.push(CachedLeafInfo {
                service,
                token,
                renew_at: plan.renew_at,
                leaf,
                failures: plan.failures,
                is_renewal_requested: plan.requested_window.is_some(),
            });
        }
        leaves
    }

    /// Returns the roots of the cached leaves.
    pub fn roots(&self) -> BTreeSet<KeyId> {
        self.lru.lock().slots.values().filter_map(|(_, slot)| Some(slot.leaf.borrow().as_ref()?.root)).collect()
    }

    /// Returns the number of cached leaves.
    pub fn len(&self) -> usize {
        self.lru.lock().slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Updates the metrics for the number of cached leaves and the time of the next renewal.
    pub fn update_metrics(&self) {
        let now = self.source.now();
        let due: Vec<Timestamp> = self.all().iter().filter_map(|(_, slot)| self.due_at(slot, now)).collect();
        self.metrics.set_leaf_cache_status(due.len(), due.into_iter().min());
    }

    /// Renews leaves as they become due, until the future is dropped.
    pub async fn run_renewals(&self) {
        loop {
            let (due, next) = self.plan_renewals();
            self.renew_all(&due).await;

            let now = self.source.now();
            let next = due.into_iter().filter_map(|(_, slot)| self.due_at(&slot, now)).chain(next).min();
            let delay = next.map_or(CHECK_INTERVAL_MAX, |next| next.since(now));
            // A timeout only means that the next check is due.
            drop(timeout(delay.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX), self.wakeup.notified()).await);
        }
    }

    /// Scans the cache once. Returns the entries that are due for renewal, and the earliest due time of the others.
    fn plan_renewals(&self) -> (Vec<(LeafKey, Arc<Slot>)>, Option<Timestamp>) {
        let now = self.source.now();
        let mut due = Vec::new();
        let mut next = None;

        for (key, slot) in self.all() {
            self.schedule_early_renewal(&slot, now);
            match self.due_at(&slot, now) {
                Some(at) if at <= now => due.push((key, slot)),
                later => next = later.into_iter().chain(next).min(),
            }
        }
        (due, next)
    }

    /// Schedules an early renewal if a server has requested one, at a random time within the requested window.
    fn schedule_early_renewal(&self, slot: &Slot, now: Timestamp) {
        let within = slot.leaf.borrow().as_ref().and_then(|leaf| self.source.renew_within(leaf));
        let Some(within) = within else { return };

        // A rotation's window shrinks as it progresses. A new time at each change would exceed the renewal rate.
        let plan = slot.plan(now);
        if plan.requested_window.is_none_or(|requested| within < requested && plan.renew_at > now.plus(within)) {
            let at = now.plus(within / u32::from(u8::MAX) * u32::from(self.source.spread()));
            slot.change_plan(|plan| {
                plan.requested_window = Some(within);
                plan.renew_at = plan.renew_at.min(at);
            });
        }
    }

    /// Returns the time at which an entry is due for renewal, or `None` while its first leaf is being fetched.
    fn due_at(&self, slot: &Slot, now: Timestamp) -> Option<Timestamp> {
        let leaf = slot.leaf.borrow().clone()?;
        let plan = slot.plan(now);
        let must_renew_now = plan.failures == 0
            && match self.source.trust_status(&leaf) {
                LeafTrust::Active => false,
                LeafTrust::Retiring => plan.requested_window.is_none(),
                LeafTrust::Untrusted => true,
            };
        Some(if must_renew_now { now } else { plan.renew_at })
    }

    async fn renew_all(&self, due: &[(LeafKey, Arc<Slot>)]) {
        let mut waiting = due.iter();
        let mut running = FuturesUnordered::new();
        let mut limit = CONCURRENT_RENEWALS_MIN;

        loop {
            for (key, slot) in waiting.by_ref().take(limit.saturating_sub(running.len())) {
                running.push(self.renew(key, slot));
            }

            let Some(response_time) = running.next().await else { return };
            let is_prompt = response_time.is_some_and(|time| time <= PROMPT_RESPONSE_MAX);
            limit = if is_prompt { CONCURRENT_RENEWALS_MAX } else { CONCURRENT_RENEWALS_MIN };
        }
    }

    /// Renews or evicts a leaf that is due. Returns the response time if a new leaf was issued.
    async fn renew(&self, key: &LeafKey, slot: &Slot) -> Option<Duration> {
        let now = self.source.now();
        if !self.source.is_authorized(key.token, &key.service) {
            self.evict(key, EvictionReason::NotEntitled);
            return None;
        }
        if now.since(slot.plan(now).used_at) >= IDLE_MAX {
            self.evict(key, EvictionReason::Idle);
            return None;
        }

        let _fetch_guard = slot.fetching.lock().await;
        if self.due_at(slot, now).is_none_or(|due| due > now) {
            return None;
        }

        let requested_at = Instant::now();
        match self.source.issue(key.token, &key.service).await {
            Ok(leaf) => {
                self.store(slot, leaf);
                self.metrics.count_renewal(RenewalOutcome::Done);
                return Some(requested_at.elapsed());
            }
            Err(IssueError::PermissionDenied { .. }) => self.evict(key, EvictionReason::NotEntitled),
            Err(error) => {
                self.metrics.count_renewal(RenewalOutcome::Failed);
                if let Some(suppressed) = self.log_limiter.admit("renewal") {
                    log::warn!(service = %key.service, token = %key.token, suppressed, "cannot renew a leaf certificate: {error}");
                }
                slot.postpone(now, self.source.spread());
            }
        }
        None
    }

    fn store(&self, slot: &Slot, leaf: CachedLeaf) -> Arc<CachedLeaf> {
        let now = self.source.now();
        let spread = self.source.spread();
        let renew_at = renewal_time(leaf.not_before, leaf.not_after, now, spread);
        slot.change_plan(|plan| {
            *plan = RenewalSchedule { renew_at, spread, failures: 0, requested_window: None, ..*plan }
        });
        self.metrics.count_leaf_cached();

        let leaf = Arc::new(leaf);
        slot.leaf.send_replace(Some(leaf.clone()));
        leaf
    }

    /// Returns the entry's leaf if it is currently valid and trusted.
    fn servable(&self, slot: &Slot) -> Option<Arc<CachedLeaf>> {
        let leaf = slot.leaf.borrow().clone()?;
        let now = self.source.now();
        let is_valid = leaf.not_before <= now && now < leaf.not_after;
        let is_trusted = self.source.trust_status(&leaf) != LeafTrust::Untrusted;
        (is_valid && is_trusted).then_some(leaf)
    }

    fn hit(&self, leaf: Arc<CachedLeaf>) -> LeafLookup {
        self.metrics.count_leaf_request(LeafRequest::Hit);
        LeafLookup { leaf, is_hit: true }
    }

    /// Returns the entry for a key and marks it as most recently used. Evicts the least recently used entry if the
    /// cache is full.
    fn slot(&self, key: &LeafKey) -> Arc<Slot> {
        let now = self.source.now();
        let mut lru = self.lru.lock();
        let slot = lru.touch(key, now);
        if lru.slots.len() > LEAVES_MAX {
            lru.drop_oldest();
            self.metrics.count_eviction(EvictionReason::Full);
        }
        slot
    }

    fn evict(&self, key: &LeafKey, reason: EvictionReason) {
        self.remove(key);
        self.metrics.count_eviction(reason);
    }

    fn remove(&self, key: &LeafKey) {
        self.lru.lock().remove(key);
    }

    fn all(&self) -> Vec<(LeafKey, Arc<Slot>)> {
        self.lru.lock().slots.iter().map(|(key, (_, slot))| (key.clone(), slot.clone())).collect()
    }
}

impl LruSlots {
    fn touch(&mut self, key: &LeafKey, now: Timestamp) -> Arc<Slot> {
        self.uses += 1;
        let used = self.uses;
        let (former, slot) = self.slots.entry(key.clone()).or_insert_with(|| (used, Arc::new(Slot::new(now))));
        slot.change_plan(|plan| plan.used_at = now);

        let former = std::mem::replace(former, used);
        let slot = slot.clone();
        self.by_use.remove(&former);
        self.by_use.insert(used, key.clone());
        slot
    }

    fn drop_oldest(&mut self) {
        if let Some(key) = self.by_use.first_key_value().map(|(_, key)| key.clone()) {
            self.remove(&key);
        }
    }

    fn remove(&mut self, key: &LeafKey) {
        if let Some((used, slot)) = self.slots.remove(key) {
            self.by_use.remove(&used);
            // Wake the clients that wait for a newer leaf, so that they retry and get the actual error.
            slot.leaf.send_replace(None);
        }
    }
}

impl RenewalSchedule {
    /// Returns the latest acceptable renewal time, regardless of what the clock showed when the renewal was scheduled.
    fn latest(&self, leaf: &CachedLeaf, now: Timestamp) -> Option<Timestamp> {
        let regular = renew_at(leaf.not_before, leaf.not_after, &[self.spread]);
        let after_failure = (self.failures > 0).then(|| now.plus(BACKOFF_MAX));

        // A window of zero must not cancel the backoff, or every leaf would be retried at each check.
        let delay_min = if self.failures > 0 { BACKOFF_MIN } else { Duration::ZERO };
        let as_requested = self.requested_window.map(|within| now.plus(within.max(delay_min)));

        // A leaf with a lifetime of a few minutes would be due again immediately. See [`renewal_time`].
        let is_long_lived = regular >= leaf.not_before.plus(BACKDATING + RENEWAL_INTERVAL_MIN);
        [(is_long_lived && now < regular).then_some(regular), after_failure, as_requested].into_iter().flatten().min()
    }
}

impl Slot {
    fn new(now: Timestamp) -> Self {
        let plan = RenewalSchedule { renew_at: now, spread: 0, failures: 0, used_at: now, requested_window: None };
        Self { leaf: watch::Sender::new(None), fetching: tokio::sync::Mutex::default(), plan: Mutex::new(plan) }
    }

    /// Returns the renewal schedule. It is corrected so that a clock that was temporarily ahead does not delay the
    /// renewal.
    fn plan(&self, now: Timestamp) -> RenewalSchedule {
        let leaf = self.leaf.borrow().clone();
        let mut plan = self.plan.lock();
        let latest = leaf.and_then(|leaf| plan.latest(&leaf, now));
        plan.renew_at = latest.map_or(plan.renew_at, |latest| plan.renew_at.min(latest));
        *plan
    }

    fn change_plan(&self, change: impl FnOnce(&mut RenewalSchedule)) {
        change(&mut self.plan.lock());
    }

    /// Postpones the renewal after a failure, with exponential backoff and jitter over half of the delay.
    fn postpone(&self, now: Timestamp, spread: u8) {
        self.change_plan(|plan| {
            let delay = Backoff::new(BACKOFF_MIN, BACKOFF_MAX).delay_after(plan.failures);
            plan.failures += 1;
            plan.renew_at = now.plus(delay / 2 + delay / 2 / u32::from(u8::MAX) * u32::from(spread));
        });
    }
}

#[cfg(test)]
mod tests;
