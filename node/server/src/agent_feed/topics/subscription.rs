//! The subscriptions of one agent stream, and the notifier that delivers their changes. The notifier holds only the
//! latest value of each topic, so the backlog of a slow stream is bounded.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::cluster::agent::ProvenPod;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{CatalogUpdates, Topic, TopicRegistry, TopicValue, Topics};
use crate::agent_feed::pod_quota::{PodLimits, PodPermit, PodQuotaExceeded};

/// Maximum number of subscriptions per stream. It is slightly higher than an agent's own limit.
const STREAM_SUBSCRIPTIONS_MAX: usize = 25_000;
/// Maximum number of subscriptions per server: 50 topics for each of 10,000 agents, at about 200 bytes each.
const SERVER_SUBSCRIPTIONS_MAX: usize = 500_000;
/// Maximum number of catalog subscriptions per stream, slightly above an agent's own limit. They do not count toward
/// the limits above, so they never displace a subscription to a token or to revocations.
const STREAM_CATALOG_MAX: usize = 17_000;
/// The number of catalog subscriptions on a server from which each stream gets only its reserved ones.
const SERVER_CATALOG_MAX: usize = 250_000;
/// The number of catalog subscriptions that a stream can have regardless of the other streams.
const STREAM_CATALOG_RESERVED: usize = 32;

/// The pod agents' part of [`SERVER_SUBSCRIPTIONS_MAX`]. A sidecar normally has four subscriptions.
pub(super) const POD_SUBSCRIPTIONS: PodLimits =
    PodLimits { resource: "subscriptions", per_pod: 256, per_namespace: 50_000, total: 400_000 };
/// The pod agents' part of [`SERVER_CATALOG_MAX`]. A gateway's pod subscribes to every service that it routes to.
pub(super) const POD_CATALOG_SUBSCRIPTIONS: PodLimits =
    PodLimits { resource: "catalog subscriptions", per_pod: STREAM_CATALOG_MAX, per_namespace: 50_000, total: 200_000 };

/// A subscription limit was reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionLimitError {
    /// The limit for one stream.
    #[error(
        "an agent can subscribe to updates for at most {STREAM_SUBSCRIPTIONS_MAX} ACL tokens and destination services"
    )]
    PerStream,
    /// The limit for all streams of this server.
    #[error(
        "this server has reached its limit of {SERVER_SUBSCRIPTIONS_MAX} token and destination subscriptions from \
         agents; either there are too few servers, or the agents are concentrated on a few of them"
    )]
    PerServer,
    #[error("an agent can subscribe to at most {STREAM_CATALOG_MAX} services and prepared queries")]
    CatalogPerStream,
    #[error(
        "this server has reached its limit of {SERVER_CATALOG_MAX} subscriptions to services and prepared queries, \
         and accepts only {STREAM_CATALOG_RESERVED} per agent; add servers, or remove unused upstreams"
    )]
    CatalogPerServer,
    #[error(transparent)]
    PodQuota(#[from] PodQuotaExceeded),
}

/// The pending updates of one stream: the latest value of each changed topic, keyed by subscription number.
#[derive(Default)]
pub(super) struct Notifier {
    pub(super) pending: Mutex<BTreeMap<u32, Arc<TopicValue>>>,
    has_pending: Notify,
}

/// The subscriptions of one stream. Dropping this value cancels them.
pub struct Subscriptions {
    topics: Arc<Topics>,
    stream: u64,
    notifier: Arc<Notifier>,
    catalog_notifier: Arc<Notifier>,
    items: BTreeMap<u32, Arc<Topic>>,
    /// The number of `items` that are for catalog topics.
    catalog_count: usize,
    pod: Option<Arc<ProvenPod>>,
    /// For a pod agent, one permit for each of `items`.
    pod_permits: BTreeMap<u32, PodPermit>,
}

impl Topics {
    /// Registers a new stream without subscriptions.
    pub fn register_stream(self: &Arc<Self>) -> Subscriptions {
        let mut registry = self.registry.lock();
        registry.streams += 1;
        Subscriptions {
            topics: self.clone(),
            stream: registry.streams,
            notifier: Arc::default(),
            catalog_notifier: Arc::default(),
            items: BTreeMap::new(),
            catalog_count: 0,
            pod: None,
            pod_permits: BTreeMap::new(),
        }
    }
}

impl Subscriptions {
    /// Counts later subscriptions toward the quotas of the agent's pod, if it has one.
    pub fn set_pod(&mut self, pod: Option<Arc<ProvenPod>>) {
        self.pod = pod;
    }

    /// Subscribes to a topic under an unused number, and returns its current value. No subscription is created if that
    /// value is terminal.
    pub fn subscribe(&mut self, number: u32, topic: Topic) -> Result<Arc<TopicValue>, SubscriptionLimitError> {
        let quota = if topic.is_catalog() { &self.topics.pod_catalog_quota } else { &self.topics.pod_quota };
        let pod_permit = quota.try_acquire(self.pod.as_ref())?;

        let mut registry = self.topics.registry.lock();
        self.check_limits(&registry, &topic)?;

        let topic = registry.intern(topic);
        let mut feed = match registry.feeds.remove(&topic) {
            // If the value is outdated, this subscriber receives the next update together with the others.
            Some(feed) if topic.is_catalog() => feed,
            Some(mut feed) => {
                self.topics.refresh(&topic, &mut feed);
                feed
            }
            None => self.topics.new_feed(&topic),
        };

        let value = feed.value.clone();
        if !value.is_terminal() {
            feed.subscribers.insert((self.stream, number), self.notifier_for(&topic).clone());
            registry.subscription_count += 1;
            registry.catalog_subscription_count += usize::from(topic.is_catalog());
            self.catalog_count += usize::from(topic.is_catalog());
            self.items.insert(number, topic.clone());
            self.pod_permits.extend(pod_permit.map(|permit| (number, permit)));
        }
        registry.store(topic, feed);
        Ok(value)
    }

    /// Subscribes to the revoked leaves. [`Self::changed`] also returns their current value, so that a stream queues it
    /// like any other large update.
    pub fn subscribe_to_revoked(&mut self, number: u32) -> Result<(), SubscriptionLimitError> {
        let value = self.subscribe(number, Topic::Revoked)?;

        // A newer value may already be pending.
        self.notifier.pending.lock().entry(number).or_insert(value);
        Ok(())
    }

    fn check_limits(&self, registry: &TopicRegistry, topic: &Topic) -> Result<(), SubscriptionLimitError> {
        if topic.is_catalog() {
            return self.check_catalog_limits(registry);
        }

        if self.items.len() - self.catalog_count >= STREAM_SUBSCRIPTIONS_MAX {
            return Err(SubscriptionLimitError::PerStream);
        }
        if registry.subscription_count - registry.catalog_subscription_count >= SERVER_SUBSCRIPTIONS_MAX {
            return Err(SubscriptionLimitError::PerServer);
        }
        Ok(())
    }

    fn check_catalog_limits(&self, registry: &TopicRegistry) -> Result<(), SubscriptionLimitError> {
        if self.catalog_count >= STREAM_CATALOG_MAX {
            return Err(SubscriptionLimitError::CatalogPerStream);
        }

        let is_server_full = registry.catalog_subscription_count >= SERVER_CATALOG_MAX;
        if is_server_full && self.catalog_count >= STREAM_CATALOG_RESERVED {
            return Err(SubscriptionLimitError::CatalogPerServer);
        }
        Ok(())
    }

    fn notifier_for(&self, topic: &Topic) -> &Arc<Notifier> {
        if topic.is_catalog() { &self.catalog_notifier } else { &self.notifier }
    }

    /// Returns the receiver of changed catalog topics, which [`Self::changed`] omits.
    pub fn catalog_updates(&self) -> CatalogUpdates {
        CatalogUpdates::new(self.catalog_notifier.clone(), self.notifier.clone())
    }

    /// Cancels a subscription.
    pub fn unsubscribe(&mut self, number: u32) {
        let Some(topic) = self.items.remove(&number) else { return };
        self.topics.registry.lock().unsubscribe(&topic, (self.stream, number));
        self.notifier_for(&topic).pending.lock().remove(&number);
        self.catalog_count -= usize::from(topic.is_catalog());
        self.pod_permits.remove(&number);
    }

    /// Returns the number of subscriptions.
    pub fn count(&self) -> usize {
        self.items.len()
    }

    /// Returns the topic of a subscription.
    pub fn topic(&self, number: u32) -> Option<&Topic> {
        self.items.get(&number).map(|topic| &**topic)
    }

    /// Returns the subscriptions, highest number first.
    pub fn newest_first(&self) -> impl Iterator<Item = (u32, &Topic)> {
        self.items.iter().rev().map(|(number, topic)| (*number, &**topic))
    }

    /// Returns whether a subscription has this number.
    pub fn is_in_use(&self, number: u32) -> bool {
        self.items.contains_key(&number)
    }

    /// Waits for the next changed topic, and returns its subscription number and new value. A terminal value ends the
    /// subscription. This method is cancel safe.
    pub async fn changed(&mut self) -> (u32, Arc<TopicValue>) {
        loop {
            let pending = self.notifier.pending.lock().pop_first();
            if let Some((number, value)) = pending {
                if value.is_terminal() {
                    self.unsubscribe(number);
                }
                return (number, value);
            }
            self.notifier.notified().await;
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        let mut registry = self.topics.registry.lock();
        for (number, topic) in std::mem::take(&mut self.items) {
            registry.unsubscribe(&topic, (self.stream, number));
        }
    }
}

impl Notifier {
    pub(super) fn notify(&self, number: u32, value: Arc<TopicValue>) {
        self.pending.lock().insert(number, value);
        self.has_pending.notify_one();
    }

    pub(super) async fn notified(&self) {
        self.has_pending.notified().await;
    }
}
