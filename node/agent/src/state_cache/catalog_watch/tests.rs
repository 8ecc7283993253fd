//! Tests of the catalog topics: outages, retries and bounds.

use carrack_authority::catalog::QueryTarget;
use carrack_authority::{
    catalog::{Endpoint, EndpointHealth},
    id::Revision,
};
use futures::FutureExt;

use super::*;
use crate::state_cache::{
    IDLE_MAX,
    tests::{permissions, secret, state_cache, topic_of},
};

const HEARTBEAT: CatalogRevision = CatalogRevision::Known { node: Revision(0), as_of: Revision(1) };

fn service(name: &str) -> Name {
    Name::parse_service("service", name).unwrap()
}

fn web() -> Name {
    service("web")
}

fn list(health: EndpointHealth) -> PublishedEndpoints {
    vec![Endpoint { address: ([192, 0, 2, 1], 8443).into(), health }].into()
}

fn poll(watch: &mut CatalogWatch<PublishedEndpoints>) -> Option<Result<PublishedEndpoints, CatalogWatchError>> {
    watch.next().now_or_never()
}

fn requests(cache: &StateCache) -> Vec<TopicRequest> {
    std::iter::from_fn(|| cache.next_request()).collect()
}

fn subscription(token: u128) -> TopicRequest {
    TopicRequest::Subscribe(Topic::Endpoints(web().into()), Some(secret(token)))
}

fn log_in(cache: &StateCache, token: u128) {
    cache.subscribe(&topic_of(token), Some(secret(token)));
    cache.update_permissions(&topic_of(token), permissions(token, None));
    requests(cache);
}

/// Returns a watch of `web` that has delivered one passing endpoint.
fn established_watch() -> (Arc<StateCache>, CatalogWatch<PublishedEndpoints>) {
    let cache = state_cache();
    cache.record_catalog_revision(HEARTBEAT);
    log_in(&cache, 1);

    let mut watch = cache.watch_endpoints(&web().into(), secret(1)).unwrap();
    assert_eq!(requests(&cache), [subscription(1)]);

    cache.update_endpoints(&web().into(), list(EndpointHealth::Passing));
    assert_eq!(poll(&mut watch), Some(Ok(list(EndpointHealth::Passing))));
    (cache, watch)
}

#[tokio::test]
async fn subscription_waits_for_a_connection() {
    let cache = state_cache();
    let mut watch = cache.watch_endpoints(&web().into(), secret(1)).unwrap();
    assert_eq!(poll(&mut watch), None);
    assert_eq!(requests(&cache), []);

    cache.record_catalog_revision(HEARTBEAT);
    assert_eq!(requests(&cache), [subscription(1)]);
    assert_eq!(poll(&mut watch), None);

    cache.update_endpoints(&web().into(), PublishedEndpoints::default());
    assert_eq!(poll(&mut watch), Some(Ok(PublishedEndpoints::default())));
}

#[tokio::test]
async fn list_survives_an_outage_and_a_restart_of_its_watcher() {
    let (cache, watch) = established_watch();
    cache.record_disconnect("unreachable".into());
    cache.mark_stale();
    drop(watch);

    let mut watch = cache.watch_endpoints(&web().into(), secret(1)).unwrap();
    assert_eq!(poll(&mut watch), Some(Ok(list(EndpointHealth::Passing))));

    cache.resubscribe_all();
    cache.record_catalog_revision(HEARTBEAT);
    assert_eq!(requests(&cache), [TopicRequest::Subscribe(topic_of(1), Some(secret(1))), subscription(1)]);

    cache.update_endpoints(&web().into(), PublishedEndpoints::default());
    assert_eq!(poll(&mut watch), Some(Ok(list(EndpointHealth::Unconfirmed))));
}

#[tokio::test]
async fn failed_subscription_is_retried_after_a_heartbeat_or_a_new_login() {
    let (cache, mut watch) = established_watch();
    cache.on_catalog_topic_unavailable(&Topic::Endpoints(web().into()), "overloaded".into());
    assert_eq!(poll(&mut watch), None);
    assert_eq!(requests(&cache), []);

    cache.record_catalog_revision(HEARTBEAT);
    assert_eq!(requests(&cache), [subscription(1)]);

    cache.on_token_not_found(&topic_of(1));
    cache.on_catalog_topic_unavailable(&Topic::Endpoints(web().into()), "not authorized".into());
    log_in(&cache, 2);
    watch.set_secret(secret(2));
    assert_eq!(requests(&cache), [subscription(2)]);
}

#[tokio::test]
async fn empty_list_is_dropped_with_its_last_watch() {
    let (cache, mut watch) = established_watch();
    cache.update_endpoints(&web().into(), PublishedEndpoints::default());
    assert_eq!(poll(&mut watch), Some(Ok(PublishedEndpoints::default())));

    drop(cache.watch_endpoints(&web().into(), secret(1)).unwrap());
    assert_eq!(requests(&cache), []);

    drop(watch);
    assert_eq!(requests(&cache), [TopicRequest::Unsubscribe(Topic::Endpoints(web().into()))]);
}

#[tokio::test(start_paused = true)]
async fn only_unwatched_lists_become_idle() {
    let (cache, watch) = established_watch();
    tokio::time::advance(IDLE_MAX).await;
    cache.unsubscribe_idle();
    assert_eq!(cache.topics.lock().catalog.topics().count(), 1);

    drop(watch);
    tokio::time::advance(IDLE_MAX).await;
    cache.unsubscribe_idle();
    assert_eq!(cache.topics.lock().catalog.topics().count(), 0);
}

#[tokio::test]
async fn full_cache_evicts_only_unwatched_lists() {
    let (cache, watch) = established_watch();
    let open = |number| cache.watch_endpoints(&service(&format!("service-{number}")).into(), secret(1));

    let _others: Vec<_> = (1..CATALOG_TOPICS_MAX).map(|number| open(number).unwrap()).collect();
    assert_eq!(open(0).err(), Some(CatalogWatchError::TooManyTopics));
    assert_eq!(cache.watch_query(&web(), secret(1)).err(), Some(CatalogWatchError::TooManyTopics));

    drop(watch);
    assert!(open(0).is_ok());
    assert_eq!(cache.token_count(), 1);
}

fn target(name: &str) -> ResolvedQuery {
    QueryTarget { service: service(name), only_passing: false, connect: true, failover: Vec::new() }.into()
}

#[tokio::test]
async fn query_waits_for_a_server_and_follows_each_change() {
    let cache = state_cache();
    let mut watch = cache.watch_query(&web(), secret(1)).unwrap();
    assert_eq!(requests(&cache), []);

    cache.record_catalog_revision(HEARTBEAT);
    assert_eq!(requests(&cache), [TopicRequest::Subscribe(Topic::Query(web()), None)]);

    for value in [None, Some(target("web")), Some(target("shop/web")), None] {
        assert_eq!(watch.next().now_or_never(), None);
        cache.update_query(&web(), value.clone());
        assert_eq!(watch.next().now_or_never(), Some(Ok(value)));
    }

    drop(watch);
    assert_eq!(requests(&cache), [TopicRequest::Unsubscribe(Topic::Query(web()))]);
}

#[tokio::test]
async fn query_survives_an_outage_until_a_server_reports_its_deletion() {
    let (cache, mut service_with_same_name) = established_watch();
    let watch = cache.watch_query(&web(), secret(1)).unwrap();
    requests(&cache);
    cache.update_query(&web(), Some(target("db")));

    cache.on_catalog_topic_unavailable(&Topic::Query(web()), "overloaded".into());
    cache.record_disconnect("unreachable".into());
    drop(watch);

    let mut watch = cache.watch_query(&web(), secret(1)).unwrap();
    assert_eq!(watch.next().now_or_never(), Some(Ok(Some(target("db")))));

    cache.resubscribe_all();
    cache.record_catalog_revision(HEARTBEAT);
    assert!(requests(&cache).contains(&TopicRequest::Subscribe(Topic::Query(web()), None)));

    cache.update_query(&web(), None);
    assert_eq!(watch.next().now_or_never(), Some(Ok(None)));
    assert_eq!(poll(&mut service_with_same_name), None);
}
