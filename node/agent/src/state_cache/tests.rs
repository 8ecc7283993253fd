//! Tests of what an agent knows: asked once, told to all who wait, ended by the servers' word, bounded, and not served
//! from before a sleep.

use carrack_authority::acl::resolve::Authorizer;

use super::*;

/// A clock that a test sets, in milliseconds.
struct At(Arc<AtomicU64>);

impl WallClock for At {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::Relaxed))
    }
}

const NOW: Timestamp = Timestamp(1_800_000_000_000);

fn state_cache() -> Arc<StateCache> {
    followed_at(&Arc::new(AtomicU64::new(NOW.0)))
}

fn followed_at(clock: &Arc<AtomicU64>) -> Arc<StateCache> {
    let state_cache = Arc::new(StateCache::new(Arc::new(At(clock.clone())), Default::default()));
    state_cache.resubscribe_all();
    state_cache
}

fn secret(number: u128) -> Uuid {
    Uuid::from_u128(1 << 100 | number)
}

fn topic_of(number: u128) -> Topic {
    Topic::Token(secret_digest(&secret(number)))
}

fn rights(number: u128, expires_at: Option<Timestamp>) -> TokenPermissions {
    let (accessor, modified) = (AccessorId(Uuid::from_u128(number)), Revision(3));
    let namespace = carrack_authority::spiffe::Name::default_namespace();
    TokenPermissions { accessor, expires_at, modified, authorizer: Authorizer::management(), namespace }
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

#[tokio::test(start_paused = true)]
async fn a_token_is_asked_for_once_and_told_to_all_who_wait() {
    let state_cache = state_cache();
    let waiting = futures::future::join_all((0..10).map(|_| state_cache.permissions(secret(1), soon())));
    let server = async {
        tokio::task::yield_now().await;
        let Some(TopicRequest::Subscribe(topic, asked)) = state_cache.next_request() else {
            panic!("nothing is asked")
        };
        assert_eq!((&topic, asked), (&topic_of(1), Some(secret(1))));
        assert_eq!(state_cache.next_request(), None, "once");
        state_cache.update_permissions(&topic, rights(7, None));
    };
    let (told, ()) = tokio::join!(waiting, server);
    assert!(told.iter().all(|told| told.as_ref().is_ok_and(|rights| rights.accessor.0.as_u128() == 7)));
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
async fn a_deleted_token_ends_at_once_and_an_unknown_one_is_asked_for_each_time() {
    let state_cache = state_cache();
    let topic = topic_of(1);
    let asks = |state_cache: &StateCache| matches!(state_cache.next_request(), Some(TopicRequest::Subscribe(..)));
    let (told, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        assert!(asks(&state_cache));
        state_cache.update_permissions(&topic, rights(7, None));
    });
    assert!(told.is_ok());
    let (woken, ()) = tokio::join!(
        tokio::time::timeout(Duration::from_secs(1), state_cache.wait_for_permission_change(secret(1))),
        async {
            tokio::task::yield_now().await;
            state_cache.on_token_not_found(&topic);
        }
    );
    assert!(woken.is_ok(), "whoever waits hears of it");
    assert!(state_cache.token_by_accessor(AccessorId(Uuid::from_u128(7))).is_none());
    for _ in 0..3 {
        let (told, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
            tokio::task::yield_now().await;
            assert!(asks(&state_cache), "a refusal is not kept: it may have been made meanwhile");
            state_cache.on_token_not_found(&topic);
        });
        assert_eq!(told.err(), Some(CacheLookupError::TokenNotFound));
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_server_cannot_tell_now_is_no_refusal_and_decides_nothing() {
    let state_cache = state_cache();
    let topic = topic_of(1);
    let cannot = || state_cache.on_unavailable(&topic, "nobody leads".into());
    let (told, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        cannot();
    });
    assert_eq!(told.err(), Some(CacheLookupError::Unavailable("nobody leads".into())));
    let (told, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_permissions(&topic, rights(7, None));
    });
    assert!(told.is_ok());
    cannot();
    assert!(state_cache.lock().slots.is_empty(), "nobody follows it: it could be taken back unheard");
}

#[test]
fn an_agent_goes_back_with_all_servers_and_uses_nothing_of_before() {
    let state_cache = state_cache();
    state_cache.record_contact("a:8503", Revision(9));
    assert!(state_cache.update_bundle(Revision(9), told()));
    state_cache.roll_back_to(Revision(4));
    assert_eq!(state_cache.newest(), Revision(4));
    assert!(state_cache.stale_reason().is_some());
    assert!(state_cache.update_bundle(Revision(3), told()));
}

#[test]
fn the_newest_revision_of_all_servers_counts() {
    let state_cache = state_cache();
    for (revision, newest) in [(5, 5), (3, 5), (9, 9), (0, 9)] {
        state_cache.record_contact("a:8503", Revision(revision));
        assert_eq!(state_cache.newest(), Revision(newest));
    }
}

#[tokio::test(start_paused = true)]
async fn what_no_server_answers_is_said_with_the_last_trouble_and_takes_no_place() {
    let state_cache = state_cache();
    state_cache.record_disconnect("a:8503: connection refused".into());
    let told = state_cache.permissions(secret(1), soon()).await.err();
    assert_eq!(told, Some(CacheLookupError::NoResponse("a:8503: connection refused".into())));
    assert!(state_cache.lock().slots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn who_goes_away_leaves_no_question_behind_and_while_no_server_is_there_none_is_kept() {
    let state_cache = state_cache();
    let waits = |number| tokio::time::timeout(Duration::from_secs(1), state_cache.permissions(secret(number), soon()));
    assert!(waits(1).await.is_err(), "its client closes the connection");
    assert!(state_cache.lock().slots.is_empty());
    let (given_up, told) = tokio::join!(waits(2), state_cache.permissions(secret(2), soon()));
    assert!(given_up.is_err() && matches!(told, Err(CacheLookupError::NoResponse(_))), "the other one waits on");
    state_cache.record_disconnect("connection refused".into());
    for number in 0..100 {
        assert!(waits(number).await.is_err());
    }
    assert!(state_cache.lock().asks.is_none() && state_cache.lock().slots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_token_that_has_ended_is_nobody_s_although_no_server_said_so() {
    let state_cache = state_cache();
    let (told, ()) = tokio::join!(state_cache.permissions(secret(1), soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_permissions(&topic_of(1), rights(7, Some(NOW)));
    });
    assert_eq!(told.err(), Some(CacheLookupError::TokenNotFound));
}

#[tokio::test(start_paused = true)]
async fn the_token_that_was_not_used_for_longest_makes_room() {
    let state_cache = state_cache();
    for number in 0..TOPICS_MAX as u128 {
        drop(state_cache.subscribe(&topic_of(number), Some(secret(number))));
    }
    drop(state_cache.subscribe(&topic_of(0), Some(secret(0))));
    while state_cache.next_request().is_some() {}
    drop(state_cache.subscribe(&topic_of(1 << 64), Some(secret(1 << 64))));
    let asks = [state_cache.next_request(), state_cache.next_request()];
    let left = topic_of(1);
    assert!(asks.contains(&Some(TopicRequest::Unsubscribe(left))), "{asks:?}");
    assert_eq!(state_cache.lock().slots.len(), TOPICS_MAX);
    tokio::time::advance(IDLE_MAX).await;
    state_cache.unsubscribe_idle();
    assert!(state_cache.lock().slots.is_empty());
}

pub(crate) fn told() -> BundleUpdate {
    BundleUpdate {
        cluster: Uuid::nil(),
        trust_domain: "example.org".parse().unwrap(),
        primary: carrack_authority::spiffe::Name::parse("datacenter", "dc1").unwrap(),
        roots: Vec::new(),
        server_roots: Vec::new(),
        servers: Vec::new(),
        leaving: Default::default(),
        default_policy: carrack_authority::intention::DefaultPolicy::Acl(carrack_authority::intention::Action::Deny),
        revoked_issuers: carrack_authority::revocation::RevokedIssuers::default(),
        issuers: Vec::new(),
        deleted_namespaces: Default::default(),
        renamed: Default::default(),
        jwt_keys: Vec::new(),
        federated_bundles: Default::default(),
        sequence: 1,
        revoked_keys: Default::default(),
        expiry_cutoff: None,
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_fresh_before_the_bundle_was_told_and_after_a_sleep() {
    let clock = Arc::new(AtomicU64::new(NOW.0));
    let state_cache = followed_at(&clock);
    assert!(state_cache.stale_reason().is_some());
    assert!(state_cache.update_bundle(Revision(5), told()));
    assert_eq!(state_cache.stale_reason(), None);
    state_cache.mark_stale();
    assert!(!state_cache.update_bundle(Revision(4), told()), "a server that is behind");
    assert!(state_cache.stale_reason().is_some(), "its word does not count");
    assert!(state_cache.update_bundle(Revision(5), told()));
    assert_eq!(state_cache.stale_reason(), None);
    assert!(!state_cache.detect_suspend());
    clock.fetch_add(50_000, Ordering::Relaxed);
    assert_eq!((state_cache.stale_reason(), state_cache.detect_suspend()), (None, false), "a pause");
    clock.fetch_add(61_000, Ordering::Relaxed);
    assert!(state_cache.stale_reason().is_some(), "also before anybody has noticed the sleep");
    assert!(state_cache.detect_suspend());
    assert!(state_cache.stale_reason().is_some() && !state_cache.detect_suspend(), "until the bundle comes");
    assert!(state_cache.update_bundle(Revision(5), told()));
    assert_eq!(state_cache.stale_reason(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_hears_of_the_first_bundle_is_served_at_once() {
    for _ in 0..2000 {
        let state_cache = state_cache();
        let (mut bundles, known) = (state_cache.bundles(), state_cache.clone());
        let waiting = tokio::spawn(async move {
            bundles.changed().await.unwrap();
            known.stale_reason()
        });
        tokio::task::yield_now().await;
        assert!(state_cache.update_bundle(Revision(5), told()));
        assert_eq!(waiting.await.unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoked_leaf_is_known_as_soon_as_a_server_tells() {
    let state_cache = state_cache();
    let (one, other) = (Serial::from_random([1; 20]), Serial::from_random([2; 20]));
    let looked = AtomicU64::new(0);
    let server = async {
        tokio::task::yield_now().await;
        assert_eq!(looked.load(Ordering::Relaxed), 1, "before it waits");
        assert_eq!(state_cache.next_request(), Some(TopicRequest::Subscribe(Topic::Revoked, None)));
        state_cache.update_revoked(
            &Topic::Revoked,
            carrack_proto::convert::agent::RevokedLeaves {
                leaves: [(one, Timestamp::EPOCH)].into(),
                expiry_cutoff: None,
            },
        );
    };
    let look = || looked.store(1, Ordering::Relaxed);
    tokio::join!(state_cache.wait_for_revocation_change(look), server);
    assert_eq!((state_cache.is_revoked(&one), state_cache.is_revoked(&other)), (true, false));
}

#[tokio::test(start_paused = true)]
async fn what_was_told_before_a_sleep_decides_nothing_before_it_is_told_again() {
    let state_cache = state_cache();
    let name = Name::parse("name", "web").unwrap();
    let topic = Topic::Destination(name.clone());
    let (known, ()) = tokio::join!(state_cache.intentions(&name, None, soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_intentions(&topic, Vec::new());
    });
    assert!(known.is_ok() && state_cache.update_bundle(Revision(5), told()));
    state_cache.mark_stale();
    assert!(state_cache.update_bundle(Revision(5), told()));
    let unheard = state_cache.intentions(&name, None, soon()).await;
    assert!(matches!(unheard, Err(CacheLookupError::NoResponse(_))), "{unheard:?}");
    let (known, ()) = tokio::join!(state_cache.intentions(&name, None, soon()), async {
        tokio::task::yield_now().await;
        state_cache.update_intentions(&topic, Vec::new());
    });
    assert!(known.is_ok());
    assert!(state_cache.intentions(&name, None, Instant::now()).await.is_ok(), "from memory again");
}
