//! The cached list of each service, and the state of its subscription at the connected server.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{
    catalog::{Continuity, Endpoint, next_endpoints},
    spiffe::Name,
};
use tokio::{sync::watch, time::Instant};
use uuid::Uuid;

use super::{ENDPOINT_TOPICS_MAX, EndpointsError};
use crate::state_cache::{IDLE_MAX, Topic, TopicRequest};

pub(super) type WatchId = u64;

#[derive(PartialEq, Eq)]
pub(super) enum CachedList {
    /// No server has responded yet.
    Pending,
    /// The subscription failed for this reason, before any list had arrived.
    Unavailable(String),
    /// Only a newer list replaces this state.
    Received(Arc<[Endpoint]>),
}

impl CachedList {
    fn endpoints(&self) -> &[Endpoint] {
        match self {
            Self::Received(endpoints) => endpoints,
            Self::Pending | Self::Unavailable(_) => &[],
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Subscription {
    Queued,
    /// The request was sent. The continuity applies to the next list that arrives.
    Open(Continuity),
    Failed,
}

struct EndpointTopic {
    list: watch::Sender<CachedList>,
    subscription: Subscription,
    /// The token secret of each open watch.
    watches: BTreeMap<WatchId, Uuid>,
    /// The secret of the last closed watch. It keeps the list current while the proxy restarts.
    last_secret: Uuid,
    used_at: Instant,
}

impl EndpointTopic {
    fn new(secret: Uuid) -> Self {
        Self {
            list: watch::Sender::new(CachedList::Pending),
            subscription: Subscription::Queued,
            watches: BTreeMap::new(),
            last_secret: secret,
            used_at: Instant::now(),
        }
    }

    /// A list with addresses outlives its watches, so that a proxy can restart during an outage. An empty list does not,
    /// so that unknown names cannot fill the cache.
    fn is_needed(&self) -> bool {
        !self.watches.is_empty() || !self.list.borrow().endpoints().is_empty()
    }

    fn publish(&self, list: CachedList) {
        if *self.list.borrow() != list {
            self.list.send_replace(list);
        }
    }

    /// Replaces the state of a topic that has not received a list yet.
    fn publish_unless_received(&self, list: CachedList) {
        if !matches!(*self.list.borrow(), CachedList::Received(_)) {
            self.publish(list);
        }
    }

    fn mark_queued(&mut self) {
        self.subscription = Subscription::Queued;
        self.publish_unless_received(CachedList::Pending);
    }
}

/// Each collection has at most [`ENDPOINT_TOPICS_MAX`] entries.
#[derive(Default)]
pub(in crate::state_cache) struct EndpointTopics {
    by_service: BTreeMap<Name, EndpointTopic>,
    to_subscribe: BTreeSet<Name>,
    /// The removed topics whose subscriptions are still open.
    to_unsubscribe: BTreeSet<Name>,
    last_watch: WatchId,
}

impl EndpointTopics {
    pub(in crate::state_cache) fn count(&self) -> usize {
        self.by_service.len()
    }

    pub(super) fn add_watch(
        &mut self,
        service: &Name,
        secret: Uuid,
    ) -> Result<(WatchId, watch::Receiver<CachedList>), EndpointsError> {
        if !self.by_service.contains_key(service) {
            self.evict_if_full()?;
            self.to_subscribe.insert(service.clone());
        }

        let topic = self.by_service.entry(service.clone()).or_insert_with(|| EndpointTopic::new(secret));
        let list = topic.list.subscribe();

        self.last_watch += 1;
        self.set_secret(service, self.last_watch, secret);
        Ok((self.last_watch, list))
    }

    /// Sets the secret of a watch. A new secret retries a failed subscription immediately.
    pub(super) fn set_secret(&mut self, service: &Name, id: WatchId, secret: Uuid) {
        let Some(topic) = self.by_service.get_mut(service) else { return };

        let is_new = topic.watches.insert(id, secret) != Some(secret);
        if is_new && topic.subscription == Subscription::Failed {
            topic.mark_queued();
            self.to_subscribe.insert(service.clone());
        }
    }

    pub(super) fn remove_watch(&mut self, service: &Name, id: WatchId) {
        let Some(topic) = self.by_service.get_mut(service) else { return };
        topic.last_secret = topic.watches.remove(&id).unwrap_or(topic.last_secret);
        topic.used_at = Instant::now();

        if !topic.is_needed() {
            self.remove(service);
        }
    }

    pub(super) fn update(&mut self, service: &Name, received: Vec<Endpoint>) {
        let Some(topic) = self.by_service.get_mut(service) else { return };
        // In any other state, the message belongs to the subscription of a removed topic.
        let Subscription::Open(continuity) = topic.subscription else { return };

        let endpoints = next_endpoints(topic.list.borrow().endpoints(), received, continuity);
        topic.publish(CachedList::Received(endpoints.into()));
        topic.subscription = Subscription::Open(Continuity::Uninterrupted);

        if !topic.is_needed() {
            self.remove(service);
        }
    }

    pub(super) fn record_failure(&mut self, service: &Name, reason: String) {
        if let Some(topic) = self.by_service.get_mut(service)
            && matches!(topic.subscription, Subscription::Open(_))
        {
            topic.subscription = Subscription::Failed;
            topic.publish_unless_received(CachedList::Unavailable(reason));
        }
    }

    /// Returns the next request for the server. A subscription names a token for which `is_authorized` holds, if any.
    pub(super) fn next_request(&mut self, is_authorized: impl Fn(&Uuid, &Name) -> bool) -> Option<TopicRequest> {
        if let Some(service) = self.to_unsubscribe.pop_first() {
            return Some(TopicRequest::Unsubscribe(Topic::Endpoints(service)));
        }

        let service = self.to_subscribe.pop_first()?;
        let topic = self.by_service.get_mut(&service)?;
        topic.subscription = Subscription::Open(Continuity::Resubscribed);

        let secret = topic.watches.values().copied().find(|secret| is_authorized(secret, &service));
        Some(TopicRequest::Subscribe(Topic::Endpoints(service), Some(secret.unwrap_or(topic.last_secret))))
    }

    /// Queues the failed subscriptions that have a watch. The token of a closed watch is never replaced, so the other
    /// subscriptions could fail forever.
    pub(in crate::state_cache) fn retry_failed(&mut self) {
        self.queue_matching(|topic| topic.subscription == Subscription::Failed && !topic.watches.is_empty());
    }

    /// Queues every subscription for the next server.
    pub(in crate::state_cache) fn reset_subscriptions(&mut self) {
        self.to_unsubscribe.clear();
        self.queue_matching(|topic| topic.subscription != Subscription::Queued);
    }

    pub(in crate::state_cache) fn remove_idle(&mut self) {
        let idle = self.unwatched().filter(|(_, topic)| topic.used_at.elapsed() >= IDLE_MAX);
        let idle: Vec<Name> = idle.map(|(service, _)| service.clone()).collect();

        for service in &idle {
            self.remove(service);
        }
    }

    fn queue_matching(&mut self, matches: impl Fn(&EndpointTopic) -> bool) {
        for (service, topic) in self.by_service.iter_mut().filter(|(_, topic)| matches(topic)) {
            topic.mark_queued();
            self.to_subscribe.insert(service.clone());
        }
    }

    fn evict_if_full(&mut self) -> Result<(), EndpointsError> {
        if self.by_service.len() < ENDPOINT_TOPICS_MAX {
            return Ok(());
        }

        let oldest = self.unwatched().min_by_key(|(_, topic)| topic.used_at).map(|(service, _)| service.clone());
        self.remove(&oldest.ok_or(EndpointsError::TooManyServices)?);
        Ok(())
    }

    fn unwatched(&self) -> impl Iterator<Item = (&Name, &EndpointTopic)> {
        self.by_service.iter().filter(|(_, topic)| topic.watches.is_empty())
    }

    fn remove(&mut self, service: &Name) {
        self.to_subscribe.remove(service);

        let removed = self.by_service.remove(service);
        if removed.is_some_and(|topic| matches!(topic.subscription, Subscription::Open(_))) {
            self.to_unsubscribe.insert(service.clone());
        }
    }
}
