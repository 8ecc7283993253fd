//! The topics that agent streams subscribe to. A topic is computed once for all subscribers, notifies them only of its
//! own changes, and is dropped with its last subscriber.

use std::{sync::Arc, time::Duration};

use carrack_authority::{access::acl::token::secret_digest, spiffe::Name};
use carrack_proto::agent::follow_response::Update;
use carrack_server::agent_feed::topics::{Subscriptions, Topic, TopicValue};
use serde_json::json;
use tokio::time::timeout;

use super::datacenter::Datacenter;

/// How long a change may take on a busy machine.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

impl Datacenter {
    async fn write_row(&self, destination: &str, action: &str) {
        let path = format!("/v1/connect/intentions/exact?source=web&destination={destination}");
        self.put(&path).managed().json(&json!({ "Action": action })).ok().await;
    }

    fn follower(&self) -> Subscriptions {
        self.server.context().agent_feed.topics.register_stream()
    }
}

fn destination(name: &str) -> Topic {
    Topic::Destination(Name::parse("destination", name).unwrap())
}

async fn changed(subscriptions: &mut Subscriptions) -> (u32, Arc<TopicValue>) {
    timeout(CHANGE_TIMEOUT, subscriptions.changed()).await.expect("timed out waiting for a change")
}

fn rows(value: &TopicValue) -> usize {
    let Update::Intentions(update) = &value.update else { panic!("{value:?}") };
    update.intentions.len()
}

#[tokio::test]
async fn subscribers_share_a_topic_value_and_receive_only_its_changes() {
    let datacenter = Datacenter::begin().await;
    let mut one = datacenter.follower();
    let mut other = datacenter.follower();

    let first = one.subscribe(7, destination("db")).unwrap();
    assert_eq!(rows(&first), 0);
    assert!(Arc::ptr_eq(&first, &other.subscribe(3, destination("db")).unwrap()), "the value must be shared");
    other.subscribe(4, destination("cache")).unwrap();

    datacenter.write_row("queue", "allow").await;
    datacenter.write_row("db", "allow").await;
    let update_one = changed(&mut one).await;
    let update_other = changed(&mut other).await;
    assert_eq!((update_one.0, update_other.0, rows(&update_one.1)), (7, 3, 1));
    assert!(Arc::ptr_eq(&update_one.1, &update_other.1), "both streams must receive the same value");
    assert!(update_one.1.revision > first.revision);

    // Two undelivered changes are coalesced into the newer one. Destinations are refreshed in name order.
    datacenter.write_row("cache", "allow").await;
    datacenter.write_row("*", "deny").await;
    assert_eq!(rows(&changed(&mut one).await.1), 2);
    let updates = [changed(&mut other).await, changed(&mut other).await];
    assert_eq!(updates.map(|(number, value)| (number, rows(&value))), [(3, 2), (4, 2)]);
}

#[tokio::test]
async fn subscriptions_are_removed_when_the_token_is_deleted_or_the_stream_is_dropped() {
    let datacenter = Datacenter::begin().await;
    let topics = datacenter.server.context().agent_feed.topics.clone();
    let (secret, accessor) = datacenter.service_token("web").await;
    let secret = secret_digest(&secret.parse().unwrap());

    let mut one = datacenter.follower();
    let mut other = datacenter.follower();
    for subscriptions in [&mut one, &mut other] {
        assert!(matches!(subscriptions.subscribe(1, Topic::Token(secret)).unwrap().update, Update::Permissions(_)));
    }
    one.subscribe(2, Topic::Revoked).unwrap();
    assert_eq!(topics.subscription_count(), 3);

    datacenter.delete(&format!("/v1/acl/token/{accessor}")).managed().ok().await;
    for subscriptions in [&mut one, &mut other] {
        let (number, value) = changed(subscriptions).await;
        assert!(number == 1 && matches!(value.update, Update::NoToken(_)), "{value:?}");
        assert!(!subscriptions.is_in_use(1));
        assert!(
            subscriptions.subscribe(1, Topic::Token(secret)).unwrap().is_terminal(),
            "resubscribing must be terminal"
        );
    }
    assert_eq!(topics.subscription_count(), 1);

    drop(one);
    assert_eq!(topics.subscription_count(), 0);
}
