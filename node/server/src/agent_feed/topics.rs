//! The topics that agents subscribe to in addition to the trust bundle. When a topic's data changes, the server
//! evaluates it once and notifies every subscribed stream. A stream therefore needs no watcher of its own on the
//! replica, and a change costs one evaluation regardless of the number of subscribers.

mod catalog_updates;
mod subscription;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    State, WatchKey,
    access::acl::AccessorId,
    catalog::EndpointSelector,
    id::{Digest, Revision},
    spiffe::Name,
    text::stable_text::PERMISSION_DENIED,
};
use carrack_proto::{
    agent::{Heartbeat, Nothing, follow_response::Update},
    convert::{
        agent::{TokenPermissions, intentions_to_wire, permissions_to_wire, revoked_to_wire},
        catalog::{encode_endpoints, encode_query},
    },
    lists::SharedList,
};
use carrack_raft::{Replica, StateChange};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};
use uuid::Uuid;

use self::subscription::{Notifier, POD_CATALOG_SUBSCRIPTIONS, POD_SUBSCRIPTIONS};
pub use self::{
    catalog_updates::CatalogUpdates,
    subscription::{SubscriptionLimitError, Subscriptions},
};
use super::pod_quota::PodQuota;
use crate::service::catalog::queries;

/// Interval at which a secondary datacenter checks whether its replicated tokens have become too stale.
const TOKEN_STALENESS_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Minimum interval between two updates of a catalog topic. The first change after a quiet period is immediate.
const CATALOG_INTERVAL: Duration = Duration::from_secs(1);

/// Data that an agent's stream can subscribe to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// Whether this public key belongs to a registered agent.
    Agent(Digest),
    /// The permissions of the token whose secret has this digest.
    Token(Digest),
    /// The intentions that apply to connections to this service.
    Destination(Name),
    /// The revoked leaves.
    Revoked,
    /// The mTLS addresses of these instances, and their health.
    Endpoints(EndpointSelector),
    /// The target of the prepared query with this name or ID, or the fact that no such query exists.
    Query(Name),
}

impl Topic {
    /// Catalog topics are throttled, and have their own limits and their own queue on each stream.
    const fn is_catalog(&self) -> bool {
        matches!(self, Self::Endpoints(_) | Self::Query(_))
    }
}

/// The current value of a topic, shared by all subscribers.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicValue {
    /// The revision of the state that the value was computed from.
    pub revision: u64,
    /// The message for the subscribers.
    pub update: Update,
    /// For the revoked leaves, the encoded forms of `update`, which streams send instead.
    pub list: Option<Arc<SharedList>>,
}

impl TopicValue {
    fn new(revision: u64, update: Update, previous: Option<&SharedList>) -> Self {
        let list = match &update {
            Update::Revoked(revoked) => Some(Arc::new(SharedList::from_revoked(Revision(revision), revoked, previous))),
            _ => None,
        };
        Self { revision, update, list }
    }

    /// Returns whether this value ends the subscription, because the token or agent does not exist or the data cannot
    /// be sent.
    pub fn is_terminal(&self) -> bool {
        matches!(self.update, Update::NoToken(_) | Update::Refused(_) | Update::Unavailable(_))
    }
}

/// The topics that agents subscribe to on this server.
pub struct Topics {
    replica: Replica,
    token_staleness_max: Option<Duration>,
    registry: Mutex<TopicRegistry>,
    pod_quota: PodQuota,
    pod_catalog_quota: PodQuota,
}

#[derive(Default)]
struct TopicRegistry {
    feeds: BTreeMap<Arc<Topic>, Feed>,
    by_key: BTreeMap<WatchKey, BTreeSet<Arc<Topic>>>,
    subscription_count: usize,
    /// The part of `subscription_count` that is for catalog topics.
    catalog_subscription_count: usize,
    /// The catalog topics whose inputs have changed, each with its feed's `throttled_until`.
    throttled_changes: BTreeSet<(Instant, Arc<Topic>)>,
    streams: u64,
}

/// A topic that has subscribers.
struct Feed {
    value: Arc<TopicValue>,
    /// The revision at which the topic was last evaluated.
    evaluated_at: u64,
    /// The earliest time of the next evaluation. It applies only to catalog topics.
    throttled_until: Instant,
    /// The parts of the replicated state that the topic's value depends on.
    keys: Vec<WatchKey>,
    /// The subscribers, keyed by stream ID and subscription number.
    subscribers: BTreeMap<(u64, u32), Arc<Notifier>>,
}

impl Topics {
    pub fn new(replica: Replica, token_staleness_max: Option<Duration>) -> Self {
        Self {
            replica,
            token_staleness_max,
            registry: Mutex::default(),
            pod_quota: PodQuota::new(POD_SUBSCRIPTIONS),
            pod_catalog_quota: PodQuota::new(POD_CATALOG_SUBSCRIPTIONS),
        }
    }

    /// Returns the total number of subscriptions across all streams.
    pub fn subscription_count(&self) -> usize {
        self.registry.lock().subscription_count
    }

    /// Re-evaluates topics as the state changes, until `stopped` becomes true.
    pub async fn run(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        let work = async {
            let mut changes = self.replica.changes();
            // Streams that subscribed before this task started may have missed changes.
            self.refresh_matching(|_| true).await;

            let mut staleness_checks = interval(TOKEN_STALENESS_CHECK_INTERVAL);
            staleness_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let next_due = self.registry.lock().throttled_changes.first().map(|(due_at, _)| *due_at);
                tokio::select! {
                    changed = changes.next() => match changed {
                        Some(StateChange::Keys(keys)) => self.refresh_keys(&keys).await,
                        Some(StateChange::Everything) => self.refresh_matching(|_| true).await,
                        None => return,
                    },
                    // In a secondary datacenter, tokens become stale while the primary is unreachable.
                    _ = staleness_checks.tick(), if self.token_staleness_max.is_some() => {
                        self.refresh_matching(|topic| matches!(topic, Topic::Token(_))).await;
                    }
                    () = sleep_until(next_due.unwrap_or_else(Instant::now)), if next_due.is_some() => {
                        self.refresh_next_throttled();
                        tokio::task::yield_now().await;
                    }
                }
            }
        };

        tokio::select! {
            () = work => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }

    async fn refresh_keys(&self, keys: &BTreeSet<WatchKey>) {
        let touched = {
            let registry = self.registry.lock();
            keys.iter().filter_map(|key| registry.by_key.get(key)).flatten().cloned().collect()
        };
        self.refresh_topics(touched).await;
    }

    async fn refresh_matching(&self, is_selected: impl Fn(&Topic) -> bool) {
        let selected = self.registry.lock().feeds.keys().filter(|topic| is_selected(topic)).cloned().collect();
        self.refresh_topics(selected).await;
    }

    async fn refresh_topics(&self, topics: BTreeSet<Arc<Topic>>) {
        for topic in topics {
            if topic.is_catalog() {
                self.registry.lock().schedule_refresh(topic);
            } else if let Some(feed) = self.registry.lock().feeds.get_mut(&topic) {
                self.refresh(&topic, feed);
            }
            // A global change notifies thousands of streams, so yield to other tasks.
            tokio::task::consume_budget().await;
        }
    }

    /// Re-evaluates only one catalog topic, so that a revocation does not wait for all changed ones.
    fn refresh_next_throttled(&self) {
        let mut registry = self.registry.lock();
        let Some((due_at, topic)) = registry.throttled_changes.pop_first() else { return };

        // A feed with another time was created after the change.
        if let Some(feed) = registry.feeds.get_mut(&topic).filter(|feed| feed.throttled_until == due_at) {
            feed.throttled_until = Instant::now() + CATALOG_INTERVAL;
            self.refresh(&topic, feed);
        }
    }

    /// Re-evaluates a topic, and notifies its subscribers if the value has changed. The caller holds the registry's
    /// lock, so an older state is never evaluated after a newer one.
    fn refresh(&self, topic: &Topic, feed: &mut Feed) {
        let state = self.replica.state().state.clone();
        if feed.is_current(topic, &state) {
            return;
        }

        feed.evaluated_at = state.index();
        let update = self.evaluate(&state, topic);
        if update != feed.value.update {
            feed.value = Arc::new(TopicValue::new(state.index(), update, feed.value.list.as_deref()));
            feed.notify_subscribers();
        }
    }

    fn new_feed(&self, topic: &Topic) -> Feed {
        let state = self.replica.state().state.clone();
        let update = self.evaluate(&state, topic);
        let keys = match topic {
            Topic::Agent(key) => vec![WatchKey::Agent(*key)],
            Topic::Token(_) => accessor_of(&update)
                .map_or_else(Vec::new, |accessor| vec![WatchKey::Token(accessor), WatchKey::Policies]),
            Topic::Destination(name) => WatchKey::intentions_matching(name).to_vec(),
            Topic::Revoked => vec![WatchKey::Revocations],
            Topic::Endpoints(selector) => vec![WatchKey::for_service(&selector.service)],
            Topic::Query(_) => vec![WatchKey::Queries, WatchKey::Datacenters, WatchKey::DatacenterOrder],
        };

        let value = Arc::new(TopicValue::new(state.index(), update, None));
        Feed { value, evaluated_at: state.index(), throttled_until: Instant::now(), keys, subscribers: BTreeMap::new() }
    }

    /// Computes the message for a topic from the given state.
    fn evaluate(&self, state: &State, topic: &Topic) -> Update {
        match topic {
            Topic::Agent(key) if state.cluster().agent_by_key(key).is_some() => Update::Alive(Heartbeat::default()),
            Topic::Agent(_) => Update::NoToken(Nothing {}),
            Topic::Token(secret) => self.evaluate_token(state, secret),
            Topic::Destination(name) => {
                let intentions = state.access().intentions().matching_destination(name);
                Update::Intentions(intentions_to_wire(intentions.map(|intention| &**intention)))
            }
            Topic::Revoked => {
                Update::Revoked(revoked_to_wire(state.revocation().revoked_leaves(), state.cluster().expiry_cutoff()))
            }
            Topic::Endpoints(selector) => Update::Endpoints(encode_endpoints(&state.selected_endpoints(selector))),
            Topic::Query(name_or_id) => {
                // The only error is that the name selects no query, which is the topic's value then.
                let resolved = queries::resolve(state, name_or_id).ok().map(|(_, resolved)| resolved);
                Update::Query(encode_query(resolved.as_ref()))
            }
        }
    }

    /// Computes the message with a token's permissions from the given state.
    fn evaluate_token(&self, state: &State, secret: &Digest) -> Update {
        let now = self.replica.cluster_time();
        let Some(token) = state.access().acl().token_by_secret(secret, now) else { return Update::NoToken(Nothing {}) };
        if state.is_stale(token, now, self.token_staleness_max) {
            return Update::Refused(format!("{PERMISSION_DENIED}{}", crate::issuance::service::TOKEN_IS_STALE));
        }

        Update::Permissions(permissions_to_wire(&TokenPermissions {
            accessor: token.accessor,
            expires_at: token.expires_at,
            modified: token.modified,
            authorizer: state.authorizer(token),
            namespace: state.access().namespace_of(token),
        }))
    }
}

impl TopicRegistry {
    /// Returns the shared instance of a topic.
    fn intern(&self, topic: Topic) -> Arc<Topic> {
        self.feeds.get_key_value(&topic).map_or_else(|| Arc::new(topic), |(known, _)| known.clone())
    }

    fn schedule_refresh(&mut self, topic: Arc<Topic>) {
        if let Some(feed) = self.feeds.get(&topic) {
            self.throttled_changes.insert((feed.throttled_until, topic));
        }
    }

    /// Stores a topic's value and subscribers. A topic without subscribers is removed from the index instead.
    fn store(&mut self, topic: Arc<Topic>, feed: Feed) {
        for key in &feed.keys {
            if !feed.subscribers.is_empty() {
                self.by_key.entry(*key).or_default().insert(topic.clone());
            } else if let Some(topics) = self.by_key.get_mut(key) {
                topics.remove(&topic);
                if topics.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }

        if !feed.subscribers.is_empty() {
            self.feeds.insert(topic, feed);
        }
    }

    fn unsubscribe(&mut self, topic: &Arc<Topic>, subscriber: (u64, u32)) {
        let Some(mut feed) = self.feeds.remove(topic) else { return };
        if feed.subscribers.remove(&subscriber).is_some() {
            self.subscription_count -= 1;
            self.catalog_subscription_count -= usize::from(topic.is_catalog());
        }
        self.store(topic.clone(), feed);
    }
}

impl Feed {
    /// Returns whether the topic's inputs are unchanged since its last evaluation. Always `false` for a token, whose
    /// permissions also depend on time.
    fn is_current(&self, topic: &Topic, state: &State) -> bool {
        let is_changed = || self.keys.iter().any(|key| state.modified(key) > Revision(self.evaluated_at));
        !matches!(topic, Topic::Token(_)) && !is_changed()
    }

    fn notify_subscribers(&self) {
        for ((_, number), notifier) in &self.subscribers {
            notifier.notify(*number, self.value.clone());
        }
    }
}

/// Returns the accessor ID of the token in a permissions message.
fn accessor_of(update: &Update) -> Option<AccessorId> {
    match update {
        Update::Permissions(permissions) => Uuid::from_slice(&permissions.accessor).ok().map(AccessorId),
        _ => None,
    }
}
