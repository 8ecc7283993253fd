//! Tests of the agent's state cache: shared subscriptions, invalidation, eviction and staleness after a suspend.

use carrack_authority::access::acl::resolve::Authorizer;

use super::*;

/// A clock that a test sets, in milliseconds.
struct TestClock(Arc<AtomicU64>);

impl WallClock for TestClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::Relaxed))
    }
}

const NOW: Timestamp = Timestamp(1_800_000_000_000);

pub(super) fn state_cache() -> Arc<StateCache> {
    connected_cache(&Arc::new(AtomicU64::new(NOW.0)))
}

fn connected_cache(clock: &Arc<AtomicU64>) -> Arc<StateCache> {
    let state_cache = Arc::new(StateCache::new(Arc::new(TestClock(clock.clone())), Default::default()));
    state_cache.resubscribe_all();
    state_cache
}

pub(super) fn secret(number: u128) -> Uuid {
    Uuid::from_u128(1 << 100 | number)
}

pub(super) fn topic_of(number: u128) -> Topic {
    Topic::Token(secret_digest(&secret(number)))
}

pub(super) fn permissions(number: u128, expires_at: Option<Timestamp>) -> TokenPermissions {
    let accessor = AccessorId(Uuid::from_u128(number));
    let modified = Revision(3);
    let namespace = carrack_authority::spiffe::Name::default_namespace();
    TokenPermissions { accessor, expires_at, modified, authorizer: Authorizer::management(), namespace }
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

#[tokio::test(start_paused = true)]
async fn concurrent_token_lookups_share_one_subscription() {
    let state_cache = state_cache();
    let waiting = futures::future::join_all((0..10).map(|_| state_cache.permissions(secret(1), soon())));
    let server = async {
        tokio::task::yield_now().await;
        let Some(TopicRequest::Subscribe(topic, sent_secret)) = state_cache.next_request() else {
            panic!("expected a subscription request")
        };
        assert_eq!((&topic, sent_secret), (&topic_of(1), Some(secret(1))));
        assert_eq!(state_cache.next_request(), None, "expected only one request");
        state_cache.update_permissions(&topic, permissions(7, None));
    };

    let (results, ()) = tokio::join!(waiting, server);
    assert!(
        results.iter().all(|result| result.as_ref().is_ok_and(|permissions| permissions.accessor.0.as_u128() == 7))
    );
    assert_eq!(
        state_cache.token_by_accessor(AccessorId(Uuid::from_u128(7))).map(|(secret, _)| secret),
        Some(secret(1))
    );
    assert_eq!(
        (state_cache.permissions(secret(1), soon()).await.is_ok(), state_cache.next_request()),
        (true, None),
        "from memory"
    );
}

#[tokio::test(start_paused = true)]
async fn deleted_token_is_evicted_and_unknown_tokens_are_not_cached() {
    let state_cache = state_cache();
    let topic = topic_of(1);
    let subscribes = |state_cache: &StateCache| matches!(state_cache.next_request(), Some(TopicRequest::Subscribe(..)));

    let (result, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        assert!(subscribes(&state_cache));
        state_cache.update_permissions(&topic, permissions(7, None));
    });
    assert!(result.is_ok());

    let (woken, ()) = tokio::join!(
        tokio::time::timeout(Duration::from_secs(1), state_cache.wait_for_permission_change(secret(1))),
        async {
            tokio::task::yield_now().await;
            state_cache.on_token_not_found(&topic);
        }
    );
    assert!(woken.is_ok(), "waiters must be notified");
    assert!(state_cache.token_by_accessor(AccessorId(Uuid::from_u128(7))).is_none());

    for _ in 0..3 {
        let (result, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
            tokio::task::yield_now().await;
            assert!(subscribes(&state_cache), "a miss must not be cached: the token may exist by now");
            state_cache.on_token_not_found(&topic);
        });
        assert_eq!(result.err(), Some(CacheLookupError::TokenNotFound));
    }
}

#[tokio::test(start_paused = true)]
async fn unavailable_topic_is_reported_and_not_cached() {
    let state_cache = state_cache();
    let topic = topic_of(1);
    let report_unavailable = || state_cache.on_unavailable(&topic, "nobody leads".into());

    let (result, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        report_unavailable();
    });
    assert_eq!(result.err(), Some(CacheLookupError::Unavailable("nobody leads".into())));

    let (result, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_permissions(&topic, permissions(7, None));
    });
    assert!(result.is_ok());

    report_unavailable();
    assert!(state_cache.topics.lock().slots.is_empty(), "without a subscription, a revocation would be missed");
}

#[test]
fn rollback_lowers_the_revision_and_marks_the_cache_stale() {
    let state_cache = state_cache();
    state_cache.record_contact("a:8503", Revision(9));
    assert!(state_cache.update_bundle(Revision(9), bundle_update()));

    state_cache.roll_back_to(Revision(4));
    assert_eq!(state_cache.newest(), Revision(4));
    assert!(state_cache.stale_reason().is_some());
    assert!(state_cache.update_bundle(Revision(3), bundle_update()));
}

#[test]
fn highest_reported_revision_is_retained() {
    let state_cache = state_cache();
    for (revision, newest) in [(5, 5), (3, 5), (9, 9), (0, 9)] {
        state_cache.record_contact("a:8503", Revision(revision));
        assert_eq!(state_cache.newest(), Revision(newest));
    }
}

#[tokio::test(start_paused = true)]
async fn timed_out_lookup_reports_the_last_error_and_leaves_no_slot() {
    let state_cache = state_cache();
    state_cache.record_disconnect("a:8503: connection refused".into());

    let result = state_cache.permissions(secret(1), soon()).await.err();
    assert_eq!(result, Some(CacheLookupError::NoResponse("a:8503: connection refused".into())));
    assert!(state_cache.topics.lock().slots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_finished_lookup_does_not_cancel_the_next_subscription_of_its_topic() {
    let state_cache = state_cache();
    let mut first = Box::pin(state_cache.permissions(secret(1), soon()));
    let mut second = Box::pin(state_cache.permissions(secret(1), soon()));

    assert!(futures::poll!(&mut first).is_pending());
    state_cache.on_token_not_found(&topic_of(1));
    assert!(futures::poll!(&mut second).is_pending());
    assert_eq!(first.await.err(), Some(CacheLookupError::TokenNotFound));

    state_cache.on_token_not_found(&topic_of(1));
    assert_eq!(second.await.err(), Some(CacheLookupError::TokenNotFound));
}

#[tokio::test(start_paused = true)]
async fn cancelled_lookups_leave_no_slots_or_queued_requests() {
    let state_cache = state_cache();
    let lookup = |number| tokio::time::timeout(Duration::from_secs(1), state_cache.permissions(secret(number), soon()));
    assert!(lookup(1).await.is_err(), "its client closes the connection");
    assert!(state_cache.topics.lock().slots.is_empty());

    let (cancelled, result) = tokio::join!(lookup(2), state_cache.permissions(secret(2), soon()));
    assert!(
        cancelled.is_err() && matches!(result, Err(CacheLookupError::NoResponse(_))),
        "the second lookup keeps waiting"
    );

    state_cache.record_disconnect("connection refused".into());
    for number in 0..100 {
        assert!(lookup(number).await.is_err());
    }
    assert!(state_cache.topics.lock().asks.is_none() && state_cache.topics.lock().slots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn expired_token_is_rejected_without_a_server_update() {
    let state_cache = state_cache();
    let (result, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_permissions(&topic_of(1), permissions(7, Some(NOW)));
    });
    assert_eq!(result.err(), Some(CacheLookupError::TokenNotFound));
}

#[tokio::test(start_paused = true)]
async fn least_recently_used_and_idle_tokens_are_evicted() {
    let state_cache = state_cache();
    for number in 0..TOPICS_MAX as u128 {
        drop(state_cache.subscribe(&topic_of(number), Some(secret(number))));
    }
    drop(state_cache.subscribe(&topic_of(0), Some(secret(0))));
    while state_cache.next_request().is_some() {}

    drop(state_cache.subscribe(&topic_of(1 << 64), Some(secret(1 << 64))));
    let requests = [state_cache.next_request(), state_cache.next_request()];
    let evicted = topic_of(1);
    assert!(requests.contains(&Some(TopicRequest::Unsubscribe(evicted))), "{requests:?}");
    assert_eq!(state_cache.topics.lock().slots.len(), TOPICS_MAX);

    tokio::time::advance(IDLE_MAX).await;
    state_cache.unsubscribe_idle();
    assert!(state_cache.topics.lock().slots.is_empty());
}

pub(crate) fn bundle_update() -> BundleUpdate {
    BundleUpdate {
        cluster: Uuid::nil(),
        trust_domain: "example.org".parse().unwrap(),
        primary: carrack_authority::spiffe::Name::parse("datacenter", "dc1").unwrap(),
        roots: Vec::new(),
        server_roots: Vec::new(),
        servers: Vec::new(),
        leaving: Default::default(),
        default_policy: carrack_authority::access::intention::DefaultPolicy::Acl(
            carrack_authority::access::intention::Action::Deny,
        ),
        revoked_issuers: carrack_authority::revocation::RevokedIssuers::default(),
        issuers: Vec::new(),
        deleted_namespaces: Default::default(),
        renamed: Default::default(),
        jwt_keys: Vec::new(),
        federated_bundles: Default::default(),
        sequence: 1,
        revoked_keys: Default::default(),
        expiry_cutoff: Timestamp::EPOCH,
    }
}

#[tokio::test(start_paused = true)]
async fn cache_is_stale_before_the_first_bundle_and_after_a_suspend() {
    let clock = Arc::new(AtomicU64::new(NOW.0));
    let state_cache = connected_cache(&clock);
    assert!(state_cache.stale_reason().is_some());
    assert!(state_cache.update_bundle(Revision(5), bundle_update()));
    assert_eq!(state_cache.stale_reason(), None);

    state_cache.mark_stale();
    assert!(!state_cache.update_bundle(Revision(4), bundle_update()), "a server that is behind");
    assert!(state_cache.stale_reason().is_some(), "an outdated bundle does not refresh the cache");
    assert!(state_cache.update_bundle(Revision(5), bundle_update()));
    assert_eq!(state_cache.stale_reason(), None);

    assert!(!state_cache.detect_suspend());
    clock.fetch_add(50_000, Ordering::Relaxed);
    assert_eq!(
        (state_cache.stale_reason(), state_cache.detect_suspend()),
        (None, false),
        "a short pause is not a suspend"
    );

    clock.fetch_add(61_000, Ordering::Relaxed);
    assert!(state_cache.stale_reason().is_some(), "stale even before the suspend is detected");
    assert!(state_cache.detect_suspend());
    assert!(state_cache.stale_reason().is_some() && !state_cache.detect_suspend(), "stale until the next bundle");

    assert!(state_cache.update_bundle(Revision(5), bundle_update()));
    assert_eq!(state_cache.stale_reason(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_is_fresh_when_watchers_see_the_first_bundle() {
    for _ in 0..2000 {
        let state_cache = state_cache();
        let mut bundles = state_cache.bundles();
        let reader = state_cache.clone();
        let waiting = tokio::spawn(async move {
            bundles.changed().await.unwrap();
            reader.stale_reason()
        });

        tokio::task::yield_now().await;
        assert!(state_cache.update_bundle(Revision(5), bundle_update()));
        assert_eq!(waiting.await.unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_update_takes_effect_immediately() {
    let state_cache = state_cache();
    let one = Serial::from_random([1; 20]);
    let other = Serial::from_random([2; 20]);
    let checks = AtomicU64::new(0);
    let server = async {
        tokio::task::yield_now().await;
        assert_eq!(checks.load(Ordering::Relaxed), 1, "the callback runs before the wait");
        assert_eq!(state_cache.next_request(), Some(TopicRequest::Subscribe(Topic::Revoked, None)));
        state_cache.update_revoked(
            &Topic::Revoked,
            carrack_proto::convert::agent::RevokedLeaves {
                leaves: [(one, Timestamp::EPOCH)].into(),
                expiry_cutoff: Timestamp::EPOCH,
            },
        );
    };

    let check = || checks.store(1, Ordering::Relaxed);
    tokio::join!(state_cache.wait_for_revocation_change(check), server);
    assert_eq!((state_cache.is_revoked(&one), state_cache.is_revoked(&other)), (true, false));
}

#[tokio::test(start_paused = true)]
async fn stale_intentions_are_not_used_until_they_are_resent() {
    let state_cache = state_cache();
    let name = Name::parse("name", "web").unwrap();
    let topic = Topic::Destination(name.clone());
    let (fresh, ()) = tokio::join!(state_cache.intentions(&name, None, soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_intentions(&topic, Vec::new());
    });
    assert!(fresh.is_ok() && state_cache.update_bundle(Revision(5), bundle_update()));

    state_cache.mark_stale();
    assert!(state_cache.update_bundle(Revision(5), bundle_update()));
    let stale = state_cache.intentions(&name, None, soon()).await;
    assert!(matches!(stale, Err(CacheLookupError::NoResponse(_))), "{stale:?}");

    let (fresh, ()) = tokio::join!(state_cache.intentions(&name, None, soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_intentions(&topic, Vec::new());
    });
    assert!(fresh.is_ok());
    assert!(state_cache.intentions(&name, None, Instant::now()).await.is_ok(), "from memory again");
}
