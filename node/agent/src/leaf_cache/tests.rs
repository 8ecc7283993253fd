//! Tests of when the leaf cache serves, renews and evicts certificates, using a fake source.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};

use carrack_authority::{
    id::{KeyId, Revision, Serial},
    key::{Der, KeyKind},
    spiffe::{Identity, SpiffeId},
};
use carrack_base::keys::secret::SecretKey;
use futures::future::{BoxFuture, FutureExt};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const TTL: Duration = Duration::from_secs(72 * 3600);
const START: Timestamp = Timestamp(1_800_000_000_000);

/// A configurable source that uses tokio's paused clock.
struct FakeSource {
    started_at: Instant,
    issued: AtomicU64,
    is_failing: AtomicBool,
    is_entitled: AtomicBool,
    trust: AtomicU8,
    is_renewal_requested: AtomicBool,
    window_seconds: AtomicU64,
    /// How far its clock is ahead of the one that dates leaves.
    ahead_seconds: AtomicU64,
    response_milliseconds: AtomicU64,
    in_flight: AtomicUsize,
    in_flight_peak: AtomicUsize,
}

impl FakeSource {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            started_at: Instant::now(),
            issued: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            is_entitled: AtomicBool::new(true),
            trust: AtomicU8::new(0),
            is_renewal_requested: AtomicBool::new(false),
            window_seconds: AtomicU64::new(3600),
            ahead_seconds: AtomicU64::new(0),
            response_milliseconds: AtomicU64::new(0),
            in_flight: AtomicUsize::new(0),
            in_flight_peak: AtomicUsize::new(0),
        })
    }

    fn issued(&self) -> u64 {
        self.issued.load(Ordering::Relaxed)
    }

    fn leaf(&self, service: &Name, number: u64) -> CachedLeaf {
        leaf(START.plus(self.started_at.elapsed()), service, number)
    }
}

/// A leaf that is valid from `not_before`.
fn leaf(not_before: Timestamp, service: &Name, number: u64) -> CachedLeaf {
    let id = SpiffeId::service("test.carrack".parse().unwrap(), name("dc1"), service.clone());
    let key = SecretKey::from_checked_pkcs8(KeyKind::EcP256, Zeroizing::default());
    CachedLeaf {
        certificate: Der::from(Vec::new()),
        chain: Vec::new(),
        serial: Serial::from_random([number.to_le_bytes()[0]; 20]),
        identity: Arc::new(Identity::Spiffe(id)),
        not_before,
        not_after: not_before.plus(TTL),
        issuer: KeyId([1; 20]),
        root: KeyId([2; 20]),
        named_at: Revision(0),
        index: number,
        key,
    }
}

impl LeafSource for FakeSource {
    fn issue<'a>(&'a self, _token: AccessorId, service: &'a Name) -> BoxFuture<'a, Result<CachedLeaf, IssueError>> {
        async move {
            let in_flight = self.in_flight.fetch_add(1, Ordering::Relaxed) + 1;
            self.in_flight_peak.fetch_max(in_flight, Ordering::Relaxed);

            // Let other tasks run, as they would during a Raft commit.
            match self.response_milliseconds.load(Ordering::Relaxed) {
                0 => tokio::task::yield_now().await,
                milliseconds => tokio::time::sleep(Duration::from_millis(milliseconds)).await,
            }
            self.in_flight.fetch_sub(1, Ordering::Relaxed);

            let number = self.issued.fetch_add(1, Ordering::Relaxed) + 1;
            if self.is_failing.load(Ordering::Relaxed) {
                return Err(IssueError::Unavailable("no leader".into()));
            }
            Ok(self.leaf(service, number))
        }
        .boxed()
    }

    fn is_authorized(&self, _token: AccessorId, _service: &Name) -> bool {
        self.is_entitled.load(Ordering::Relaxed)
    }

    fn trust_status(&self, _leaf: &CachedLeaf) -> LeafTrust {
        match self.trust.load(Ordering::Relaxed) {
            0 => LeafTrust::Active,
            1 => LeafTrust::Retiring,
            _ => LeafTrust::Untrusted,
        }
    }

    fn renew_within(&self, leaf: &CachedLeaf) -> Option<Duration> {
        // Only the first two leaves belong to the retiring issuer.
        let within = Duration::from_secs(self.window_seconds.load(Ordering::Relaxed));
        (self.is_renewal_requested.load(Ordering::Relaxed) && leaf.index <= 2).then_some(within)
    }

    fn now(&self) -> Timestamp {
        START.plus(self.started_at.elapsed() + Duration::from_secs(self.ahead_seconds.load(Ordering::Relaxed)))
    }

    fn spread(&self) -> u8 {
        128
    }
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn token(number: u128) -> AccessorId {
    AccessorId(Uuid::from_u128(number))
}

async fn index(cache: &LeafCache, token: AccessorId, service: &str) -> u64 {
    cache.leaf(token, &name(service)).await.unwrap().leaf.index
}

/// Runs the renewals for a while.
async fn run_renewals_for(cache: &LeafCache, span: Duration) {
    assert!(tokio::time::timeout(span, cache.run_renewals()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_leaf_is_fetched_once_for_each_token_and_service() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    let one = token(1);
    let two = token(2);

    let first = futures::future::join_all((0..20).map(|_| index(&cache, one, "web"))).await;
    assert_eq!(first, [1; 20]);
    assert_eq!(index(&cache, two, "web").await, 2);
    assert_eq!(index(&cache, one, "api").await, 3);
    assert_eq!(index(&cache, one, "web").await, 1);
    assert_eq!((cache.len(), source.issued()), (3, 3));
    let served = cache.leaf(one, &name("web")).await.unwrap();
    assert!(served.is_hit);
}

#[tokio::test(start_paused = true)]
async fn leaf_is_renewed_between_45_and_55_percent_of_its_ttl() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    run_renewals_for(&cache, TTL * 45 / 100).await;
    assert_eq!(index(&cache, token(1), "web").await, 1);

    run_renewals_for(&cache, TTL * 10 / 100).await;
    assert_eq!(index(&cache, token(1), "web").await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_was_ahead_for_a_while_delays_no_renewal() {
    for ahead in [TTL / 5, TTL * 9 / 10] {
        for hours_ahead in [0, 1, 6] {
            let source = FakeSource::new();
            let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));

            source.ahead_seconds.store(ahead.as_secs(), Ordering::Relaxed);
            index(&cache, token(1), "web").await;
            run_renewals_for(&cache, HOUR * hours_ahead).await;
            source.ahead_seconds.store(0, Ordering::Relaxed);

            let not_before = cache.list()[0].leaf.not_before;
            let renewed = cache.list()[0].renew_at.since(not_before).as_secs() * 100 / TTL.as_secs();
            assert!(
                (45..=55).contains(&renewed),
                "{ahead:?} ahead for {hours_ahead} h: renewed at {renewed} % of its TTL"
            );
        }
    }
}

#[test]
fn short_lived_leaf_is_not_renewed_immediately() {
    let backdated = || leaf(START.minus(BACKDATING), &name("web"), 1);
    let leaf = |remaining: u64| CachedLeaf { not_after: START.plus(Duration::from_secs(remaining)), ..backdated() };
    let plan = RenewalSchedule {
        renew_at: START.plus(HOUR),
        spread: 128,
        failures: 0,
        used_at: START,
        requested_window: None,
    };
    assert_eq!(plan.latest(&leaf(90), START), None);
    assert!(plan.latest(&leaf(3600), START).is_some_and(|latest| latest > START.plus(RENEWAL_INTERVAL_MIN)));
}

#[tokio::test(start_paused = true)]
async fn temporarily_fast_clock_does_not_delay_a_retry() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    index(&cache, token(1), "web").await;

    source.is_failing.store(true, Ordering::Relaxed);
    run_renewals_for(&cache, TTL * 60 / 100).await;
    source.ahead_seconds.store(6 * 3600, Ordering::Relaxed);
    run_renewals_for(&cache, HOUR / 60 * 3).await;
    source.ahead_seconds.store(0, Ordering::Relaxed);

    source.is_failing.store(false, Ordering::Relaxed);
    let before = cache.list()[0].leaf.index;
    run_renewals_for(&cache, HOUR / 60 * 3).await;
    assert!(cache.list()[0].leaf.index > before, "renewed within minutes");
}

#[tokio::test(start_paused = true)]
async fn wait_newer_returns_on_renewal_or_at_the_deadline() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    let deadline = Instant::now() + TTL;
    let accessor = token(1);
    let service = name("web");
    tokio::select! {
        () = cache.wait_newer(accessor, &service, 1, deadline) => {}
        () = cache.run_renewals() => {}
    }
    assert!(Instant::now() < deadline);
    assert_eq!(index(&cache, token(1), "web").await, 2);

    let deadline = Instant::now() + HOUR;
    cache.wait_newer(accessor, &service, 2, deadline).await;
    assert_eq!(Instant::now(), deadline);
}

#[tokio::test(start_paused = true)]
async fn expired_or_untrusted_leaf_is_never_served() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    tokio::time::advance(TTL).await;
    assert_eq!(index(&cache, token(1), "web").await, 2);

    source.trust.store(2, Ordering::Relaxed);
    assert_eq!(index(&cache, token(1), "web").await, 3);

    source.is_failing.store(true, Ordering::Relaxed);
    let refused = cache.leaf(token(1), &name("web")).await;
    assert!(matches!(refused, Err(IssueError::Unavailable(_))));
}

#[tokio::test(start_paused = true)]
async fn leaf_under_a_retiring_root_is_served_until_renewed() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    source.trust.store(1, Ordering::Relaxed);
    assert_eq!(index(&cache, token(1), "web").await, 1);

    let deadline = Instant::now() + HOUR;
    let accessor = token(1);
    let service = name("web");
    tokio::select! {
        () = cache.wait_newer(accessor, &service, 1, deadline) => {}
        () = cache.run_renewals() => {}
    }
    assert!(Instant::now() < deadline, "the leaf should be renewed immediately");
}

#[tokio::test(start_paused = true)]
async fn more_leaves_are_renewed_concurrently_only_while_the_servers_succeed_promptly() {
    for (response_milliseconds, is_failing, expected) in [
        (20, false, CONCURRENT_RENEWALS_MAX),
        (300, false, CONCURRENT_RENEWALS_MIN),
        (20, true, CONCURRENT_RENEWALS_MIN),
    ] {
        let source = FakeSource::new();
        let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
        for number in 0..100 {
            index(&cache, token(number), "web").await;
        }

        source.trust.store(2, Ordering::Relaxed);
        source.response_milliseconds.store(response_milliseconds, Ordering::Relaxed);
        source.is_failing.store(is_failing, Ordering::Relaxed);
        let (due, _) = cache.plan_renewals();
        cache.renew_all(&due).await;

        assert_eq!((source.issued(), source.in_flight_peak.load(Ordering::Relaxed)), (200, expected));
    }
}

#[tokio::test(start_paused = true)]
async fn requested_renewal_happens_once_within_its_window() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!((index(&cache, token(1), "web").await, index(&cache, token(2), "web").await), (1, 2));
    run_renewals_for(&cache, HOUR).await;
    assert_eq!(source.issued(), 2, "nothing is due");

    source.is_renewal_requested.store(true, Ordering::Relaxed);
    cache.wake();
    run_renewals_for(&cache, HOUR / 4).await;
    assert_eq!(source.issued(), 2, "the renewal must not be immediate");

    // Repeating the request does not postpone the renewal.
    for _ in 0..3 {
        cache.wake();
        run_renewals_for(&cache, HOUR / 8).await;
    }
    assert_eq!(source.issued(), 4);

    run_renewals_for(&cache, HOUR).await;
    assert_eq!(source.issued(), 4, "the new leaves have another issuer");
}

#[tokio::test(start_paused = true)]
async fn a_failed_immediate_renewal_is_retried_about_once_per_second() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    index(&cache, token(1), "web").await;

    source.window_seconds.store(0, Ordering::Relaxed);
    source.is_renewal_requested.store(true, Ordering::Relaxed);
    source.is_failing.store(true, Ordering::Relaxed);
    run_renewals_for(&cache, Duration::from_secs(60)).await;

    let attempts = source.issued() - 1;
    assert!((55..=65).contains(&attempts), "{attempts} attempts in 60 s");
}

#[tokio::test(start_paused = true)]
async fn a_window_that_shrinks_as_time_passes_does_not_speed_up_the_renewal() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    index(&cache, token(1), "web").await;
    source.is_renewal_requested.store(true, Ordering::Relaxed);
    run_renewals_for(&cache, Duration::from_secs(1)).await;
    let planned = cache.list()[0].renew_at;

    source.window_seconds.store(3000, Ordering::Relaxed);
    run_renewals_for(&cache, Duration::from_secs(1)).await;
    assert_eq!(cache.list()[0].renew_at, planned);
}

#[tokio::test(start_paused = true)]
async fn leaf_under_a_retiring_root_follows_the_requested_renewal_window() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    source.is_renewal_requested.store(true, Ordering::Relaxed);
    source.trust.store(1, Ordering::Relaxed);
    cache.wake();
    run_renewals_for(&cache, HOUR / 4).await;
    assert_eq!(source.issued(), 1, "the renewal is not due yet");

    // The window shrinks, as it does when the root is tainted.
    source.window_seconds.store(1, Ordering::Relaxed);
    cache.wake();
    run_renewals_for(&cache, Duration::from_secs(2)).await;
    assert!(source.issued() > 1);
}

#[tokio::test(start_paused = true)]
async fn failed_renewals_are_retried_with_backoff() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    tokio::time::advance(TTL / 2).await;
    source.is_failing.store(true, Ordering::Relaxed);
    run_renewals_for(&cache, HOUR).await;
    let tries = source.issued() - 1;
    assert!((60..=130).contains(&tries), "{tries} tries in an hour");
    assert_eq!(index(&cache, token(1), "web").await, 1, "the old leaf is served until it expires");

    source.is_failing.store(false, Ordering::Relaxed);
    run_renewals_for(&cache, BACKOFF_MAX * 2).await;
    assert!(index(&cache, token(1), "web").await > 1);
}

#[tokio::test(start_paused = true)]
async fn failed_first_fetch_returns_an_error_and_leaves_no_entry() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    source.is_failing.store(true, Ordering::Relaxed);
    assert!(cache.leaf(token(1), &name("web")).await.is_err());
    assert!(cache.is_empty());
}

#[tokio::test(start_paused = true)]
async fn leaf_of_an_unauthorized_token_is_evicted_instead_of_renewed() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    source.is_entitled.store(false, Ordering::Relaxed);
    run_renewals_for(&cache, TTL * 60 / 100).await;
    assert_eq!((cache.len(), source.issued()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn idle_leaf_is_evicted() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    assert_eq!(index(&cache, token(1), "web").await, 1);

    run_renewals_for(&cache, IDLE_MAX * 2).await;
    assert!(cache.is_empty());
    assert!(source.issued() <= 3, "{}", source.issued());
}

#[tokio::test(start_paused = true)]
async fn full_cache_evicts_the_least_recently_used_leaf() {
    let source = FakeSource::new();
    let cache = LeafCache::new(source.clone(), Arc::new(Metrics::new()));
    for number in 0..LEAVES_MAX {
        index(&cache, token(number as u128), "web").await;
    }

    assert_eq!(index(&cache, token(0), "web").await, 1, "the oldest is used again");
    index(&cache, token(1_000_000), "web").await;
    assert_eq!(cache.len(), LEAVES_MAX);
    assert_eq!(index(&cache, token(0), "web").await, 1);

    let issued = source.issued();
    index(&cache, token(1), "web").await;
    assert_eq!(source.issued(), issued + 1, "token 1 was used least recently");
}

#[test]
fn revocation_and_name_change_have_the_same_renewal_window() {
    let leaf = leaf(START, &name("web"), 1);
    assert_eq!(leaf.renew_within(false, None, None), None);
    let soon = leaf.renew_within(false, Some(Revision(1)), Some(HOUR));
    assert!(soon.is_some_and(|soon| soon < HOUR));
    assert_eq!(leaf.renew_within(true, None, Some(HOUR)), soon);
}
