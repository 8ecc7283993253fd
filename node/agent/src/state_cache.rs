//! The agent's cache of state from its servers: the trust bundle, token permissions, intentions, revoked leaves,
//! service endpoints and prepared queries. The connected server keeps it up to date. While disconnected, the agent makes
//! decisions from the last state that it received.

mod catalog_revision;
mod catalog_watch;
mod changes;
mod last_contact;
mod not_yet_valid;
mod own_pod;
mod revoked;
mod server_time;
mod settings;
mod updates;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    access::{
        acl::{AccessorId, token::secret_digest},
        intention::IntentionsBySource,
    },
    catalog::EndpointSelector,
    id::{Digest, KeyId, Revision, Serial},
    key::Der,
    roots::root::Root,
    spiffe::Name,
    text::stable_text::ACL_NOT_FOUND,
    time::Timestamp,
};
use carrack_base::{
    crl_subscriptions::CrlSubscriptions, leaf_files::LeafFileProblems, loaded_trust::Programs,
    telemetry::labels::TopicKind,
};
use carrack_ports::WallClock;
use carrack_proto::convert::agent::{BundleUpdate, TokenPermissions};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};
use uuid::Uuid;

pub use self::{
    catalog_revision::CatalogRevision,
    catalog_watch::{CATALOG_TOPICS_MAX, CatalogWatch, CatalogWatchError},
    last_contact::LastContact,
    own_pod::OwnPod,
    settings::Settings,
};
use self::{catalog_watch::CatalogTopics, not_yet_valid::NotYetValidLeaf, server_time::ServersTime};
use crate::{known_revocations::KnownRevocations, live_traffic::LiveTraffic, trust_report::TrustReport};

/// Maximum number of topics that an agent subscribes to, at about 2 KiB each. This is enough for every service with a
/// leaf on one host. A server's per-agent limit is slightly higher.
pub const TOPICS_MAX: usize = 24_000;
/// An agent that was stopped or suspended for longer than this fetches the trust bundle before it serves requests,
/// because it may have missed a rotation.
const SUSPEND_MAX: Duration = Duration::from_secs(60);
/// The agent unsubscribes from a topic that no client has requested for this long, as Consul's agents do.
const IDLE_MAX: Duration = Duration::from_secs(72 * 3600);

/// The trust bundle that a server sent, with its revision.
#[derive(Clone, Debug)]
pub struct CachedBundle {
    pub revision: Revision,
    /// The server's message, corrected with the revocations that the agent has received earlier.
    pub update: BundleUpdate,
    /// The roots that the server wrongly trusts, because it has lost one of those revocations.
    pub disputed_roots: BTreeSet<KeyId>,
    /// Whether the server issues under a revoked root.
    pub is_active_root_revoked: bool,
}

impl CachedBundle {
    pub fn roots(&self) -> &[Root] {
        &self.update.roots
    }

    /// Describes a revocation that the servers have lost.
    pub(super) fn lost_revocation(&self) -> Option<String> {
        let root = self.disputed_roots.first()?;
        Some(format!(
            "the servers have lost the revocation of root {root} or of one of its issuers, which this agent still \
             enforces; run `carrack status` for the next steps"
        ))
    }

    /// Returns the root certificates.
    pub fn anchors(&self) -> Vec<&Der> {
        self.update.roots.iter().map(|root| &root.material.certificate).collect()
    }
}

/// Data that an agent subscribes to in addition to the trust bundle.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// The permissions of the token whose secret has this digest.
    Token(Digest),
    /// The intentions for connections to this service.
    Destination(Name),
    /// The revoked leaves.
    Revoked,
    /// The mTLS addresses of this service. They are cached in [`CatalogTopics`], under different rules.
    Endpoints(EndpointSelector),
    /// The prepared query with this name or ID. It is cached in [`CatalogTopics`] too.
    Query(Name),
}

/// The cached state of a topic.
#[derive(Clone, Debug)]
enum TopicState {
    /// No server has responded yet.
    Pending,
    Permissions(Arc<TokenPermissions>),
    Intentions(Arc<IntentionsBySource>),
    Revoked(Arc<BTreeSet<Serial>>),
    /// No token has this secret.
    TokenNotFound,
    /// The server rejected the subscription, for this reason.
    Refused(String),
    /// The server cannot serve the topic at the moment, for this reason.
    Unavailable(String),
}

impl TopicState {
    const fn has_data(&self) -> bool {
        matches!(self, Self::Permissions(_) | Self::Intentions(_) | Self::Revoked(_))
    }
}

/// The reason why an agent lacks the data for a decision.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CacheLookupError {
    /// No token has this secret.
    #[error("{ACL_NOT_FOUND}")]
    TokenNotFound,
    /// The server rejected the request.
    #[error("{0}")]
    Refused(String),
    /// The server cannot serve the request at the moment.
    #[error("the server that this agent is connected to cannot serve this request: {0}")]
    Unavailable(String),
    /// No server responded in time.
    #[error("no server responded in time: {0}")]
    NoResponse(String),
}

struct Slot {
    /// The ACL token secret that authorizes this subscription. For a token's permissions, it is that token's secret.
    /// For a service's intentions, it is the secret of the client that requested them.
    secret: Option<Uuid>,
    state: watch::Sender<TopicState>,
    /// Whether the entry is stale, for example after a suspension. A stale entry is not used until a server has sent it
    /// again.
    is_stale: bool,
    /// The token's accessor ID, once a server has sent it.
    accessor: Option<AccessorId>,
    used: u64,
    used_at: Instant,
}

#[derive(Default)]
struct Topics {
    slots: BTreeMap<Topic, Slot>,
    by_accessor: BTreeMap<AccessorId, Topic>,
    by_use: BTreeMap<u64, Topic>,
    uses: u64,
    /// The requests that are queued for the connected server. `None` while disconnected, because the agent resubscribes
    /// to every topic when it reconnects.
    asks: Option<VecDeque<TopicRequest>>,
    catalog: CatalogTopics,
}

/// A request to the connected server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TopicRequest {
    /// Subscribes to a topic, with the ACL token secret that authorizes the subscription. For a token's permissions, it
    /// is that token's secret. For a service's intentions or endpoints, it is that of a token that may read them.
    Subscribe(Topic, Option<Uuid>),
    /// Unsubscribes from a topic.
    Unsubscribe(Topic),
}

/// The state that an agent has received from its servers.
pub struct StateCache {
    bundle: watch::Sender<Option<Arc<CachedBundle>>>,
    revocations: watch::Sender<KnownRevocations>,
    topics: Mutex<Topics>,
    request_queued: Notify,
    /// Whether the agent has received the trust bundle since it started or resumed. It serves no requests until then.
    is_fresh: AtomicBool,
    /// The time at which the agent was last seen running, in milliseconds since the Unix epoch. Zero means never.
    awake_at: AtomicU64,
    /// The last contact with a server, and the last failure.
    contact: watch::Sender<LastContact>,
    /// The newest revision that any server has sent.
    newest: AtomicU64,
    /// Tracks whether the latest leaf shows that this host's clock is behind.
    not_yet_valid: NotYetValidLeaf,
    /// The time that the servers last reported.
    servers_time: ServersTime,
    /// Problems with the certificate files that this agent writes.
    files: Arc<LeafFileProblems>,
    crls: CrlSubscriptions,
    programs: Programs,
    own_pod: OwnPod,
    live_traffic: Arc<LiveTraffic>,
    settings: Settings,
    /// The reason why each definition file is not fully registered.
    definition_errors: Mutex<Vec<String>>,
    /// The latest report for the servers. `None` until the first trust bundle has arrived.
    trust_report: watch::Sender<Option<TrustReport>>,
    catalog_revision: watch::Sender<CatalogRevision>,
    local_address: Mutex<Option<IpAddr>>,
    clock: Arc<dyn WallClock>,
}

impl StateCache {
    pub fn new(clock: Arc<dyn WallClock>, revocations: KnownRevocations) -> Self {
        Self {
            revocations: watch::Sender::new(revocations),
            bundle: watch::Sender::new(None),
            topics: Mutex::default(),
            request_queued: Notify::new(),
            is_fresh: AtomicBool::new(false),
            awake_at: AtomicU64::new(0),
            contact: watch::Sender::new(LastContact::default()),
            newest: AtomicU64::new(0),
            not_yet_valid: NotYetValidLeaf::default(),
            servers_time: ServersTime::default(),
            files: Arc::default(),
            crls: CrlSubscriptions::default(),
            programs: Programs::default(),
            own_pod: OwnPod::default(),
            live_traffic: Arc::default(),
            settings: Settings::default(),
            definition_errors: Mutex::default(),
            trust_report: watch::Sender::new(None),
            catalog_revision: watch::Sender::new(CatalogRevision::Unknown),
            local_address: Mutex::default(),
            clock,
        }
    }

    pub fn bundle(&self) -> Option<Arc<CachedBundle>> {
        self.bundle.borrow().clone()
    }

    /// Returns the programs that read this agent's certificate files.
    pub const fn programs(&self) -> &Programs {
        &self.programs
    }

    pub const fn live_traffic(&self) -> &Arc<LiveTraffic> {
        &self.live_traffic
    }

    pub const fn own_pod(&self) -> &OwnPod {
        &self.own_pod
    }

    pub(crate) const fn trust_report(&self) -> &watch::Sender<Option<TrustReport>> {
        &self.trust_report
    }

    /// Returns whether the agent subscribes to the intentions of any service.
    pub(crate) fn has_intentions(&self) -> bool {
        self.topics.lock().slots.keys().any(|topic| matches!(topic, Topic::Destination(_)))
    }

    /// Subscribes to updates of the trust bundle.
    pub fn bundles(&self) -> watch::Receiver<Option<Arc<CachedBundle>>> {
        self.bundle.subscribe()
    }

    /// Subscribes to the revocations that must be stored for the next start.
    pub fn known_revocations(&self) -> watch::Receiver<KnownRevocations> {
        self.revocations.subscribe()
    }

    /// Returns the last contact with a server. While a server is connected, the error describes a revocation that the
    /// servers have lost, or a problem with the certificate files.
    pub fn last_contact(&self) -> LastContact {
        let problem = self.bundle().and_then(|bundle| bundle.lost_revocation()).or_else(|| self.files.text());
        self.contact.borrow().clone().with_problem(problem)
    }

    pub const fn crls(&self) -> &CrlSubscriptions {
        &self.crls
    }

    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn definition_errors(&self) -> Vec<String> {
        self.definition_errors.lock().clone()
    }

    pub(crate) fn set_definition_errors(&self, errors: Vec<String>) {
        *self.definition_errors.lock() = errors;
    }

    pub fn file_errors(&self) -> &Arc<LeafFileProblems> {
        &self.files
    }

    /// Returns the maximum age of the cached state: zero while a server is connected, and otherwise the time since the
    /// last contact.
    pub fn staleness(&self) -> Duration {
        let contact = self.contact.borrow();
        match (&contact.server, contact.at) {
            (Some(_), _) | (None, None) => Duration::ZERO,
            (None, Some(at)) => at.elapsed(),
        }
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Returns the reason why the agent must not serve requests, or `None` if its state is fresh.
    pub fn stale_reason(&self) -> Option<String> {
        if self.is_fresh.load(Ordering::Acquire) && !self.was_suspended() {
            return None;
        }

        let LastContact { last_error, removal, .. } = self.last_contact();
        if let Some(removal) = removal {
            return Some(format!("this agent was removed or replaced, and no longer serves requests; {removal}"));
        }

        let last_error = last_error.unwrap_or_else(|| "no connection has been attempted yet".into());
        Some(format!(
            "this agent has just started or resumed from a suspension, and cannot serve requests until a server has \
             sent it the trust bundle; server status: {last_error}"
        ))
    }

    /// Records a new leaf's `not_before`, and returns whether the leaf is valid by this host's clock.
    pub(super) fn record_leaf_validity(&self, not_before: Timestamp) -> bool {
        self.not_yet_valid.record_leaf(not_before, self.now())
    }

    /// Returns an error message if the latest leaf shows that this host's clock is behind.
    pub fn slow_clock(&self) -> Option<String> {
        self.not_yet_valid.slow_clock(self.now())
    }

    /// Records the time that a server has just reported.
    pub(super) fn record_server_time(&self, time: Timestamp) {
        let has_moved_back = self.servers_time.record(time);
        if has_moved_back {
            // Every task that renews certificates watches the trust bundle.
            self.bundle.send_modify(|_| {});
        }
    }

    /// Returns whether a certificate is not valid yet by the servers' time. This host's clock has no effect.
    pub(super) fn is_postdated(&self, not_before: Timestamp) -> bool {
        self.servers_time.is_postdated(not_before)
    }

    /// Returns an error message if this host's clock is behind, based on the latest leaf or on the time that a server
    /// reported.
    pub fn clock_problem(&self) -> Option<String> {
        self.slow_clock().or_else(|| self.servers_time.slow_clock(self.now()))
    }

    /// Returns whether the agent was suspended for longer than [`SUSPEND_MAX`]. The first request after a suspension
    /// can arrive before any background task runs.
    fn was_suspended(&self) -> bool {
        match self.awake_at.load(Ordering::Acquire) {
            0 => false,
            awake_at => self.now().since(Timestamp(awake_at)) > SUSPEND_MAX,
        }
    }

    /// Records that the agent is running, and returns whether it had been suspended for too long.
    pub fn detect_suspend(&self) -> bool {
        let was_suspended = self.was_suspended();
        if was_suspended {
            self.mark_stale();
        }
        self.awake_at.store(self.now().0.max(1), Ordering::Release);
        was_suspended
    }

    /// Returns the permissions of a token. Waits for a server's response if the token is not cached yet.
    pub async fn permissions(
        &self,
        secret: Uuid,
        deadline: Instant,
    ) -> Result<Arc<TokenPermissions>, CacheLookupError> {
        let topic = Topic::Token(secret_digest(&secret));
        match self.fetch_topic(&topic, Some(secret), deadline).await? {
            TopicState::Permissions(permissions)
                if permissions.expires_at.is_none_or(|expires_at| self.now() < expires_at) =>
            {
                Ok(permissions)
            }
            _ => {
                self.topics.lock().unsubscribe(&topic);
                self.request_queued.notify_one();
                Err(CacheLookupError::TokenNotFound)
            }
        }
    }

    /// Returns the intentions for connections to a service. `secret` belongs to a token that may read them.
    pub async fn intentions(
        &self,
        target: &Name,
        secret: Option<Uuid>,
        deadline: Instant,
    ) -> Result<Arc<IntentionsBySource>, CacheLookupError> {
        match self.fetch_topic(&Topic::Destination(target.clone()), secret, deadline).await? {
            TopicState::Intentions(intentions) => Ok(intentions),
            _ => Err(CacheLookupError::Refused(
                "a server sent an unexpected response to a request for a service's intentions".into(),
            )),
        }
    }

    pub async fn revoked(&self, deadline: Instant) -> Result<Arc<BTreeSet<Serial>>, CacheLookupError> {
        match self.fetch_topic(&Topic::Revoked, None, deadline).await? {
            TopicState::Revoked(revoked) => Ok(revoked),
            _ => Err(CacheLookupError::Refused(
                "a server sent an unexpected response to a request for the list of revoked certificates".into(),
            )),
        }
    }

    async fn fetch_topic(
        &self,
        topic: &Topic,
        secret: Option<Uuid>,
        deadline: Instant,
    ) -> Result<TopicState, CacheLookupError> {
        // If clients disconnect before the response arrives, the last one cancels the subscription.
        let mut lookup = PendingLookup { state_cache: self, topic, state: self.subscribe(topic, secret) };
        let state = &mut lookup.state;

        loop {
            state.mark_unchanged();
            // The order matters: a change since `mark_unchanged` is read below, and a later one wakes this task.
            let is_stale = self.is_stale(topic);
            let current = state.borrow().clone();
            match current {
                // The topic has already been removed, so the next request queries a server again.
                TopicState::TokenNotFound => return Err(CacheLookupError::TokenNotFound),
                TopicState::Refused(reason) => return Err(CacheLookupError::Refused(reason)),
                TopicState::Unavailable(reason) => return Err(CacheLookupError::Unavailable(reason)),
                current if current.has_data() && !is_stale => return Ok(current),
                _ => {}
            }

            match timeout_at(deadline, state.changed()).await {
                Ok(Ok(())) => {}
                // The topic was evicted, or no server responded.
                Ok(Err(_)) | Err(_) => {
                    let last_error = self
                        .contact
                        .borrow()
                        .last_error
                        .clone()
                        .unwrap_or_else(|| "no connection error was recorded".into());
                    return Err(CacheLookupError::NoResponse(last_error));
                }
            }
        }
    }

    /// Waits until the token's permissions change or the agent unsubscribes from the token.
    pub async fn wait_for_permission_change(&self, secret: Uuid) {
        let topic = Topic::Token(secret_digest(&secret));
        let state = self.topics.lock().slots.get(&topic).map(|slot| slot.state.subscribe());
        if let Some(mut state) = state {
            // An error means that the agent has unsubscribed, which also counts as a change.
            drop(state.changed().await);
        }
    }

    /// Returns the secret and the permissions of a cached token, by its accessor ID.
    pub fn token_by_accessor(&self, accessor: AccessorId) -> Option<(Uuid, Arc<TokenPermissions>)> {
        let topics = self.topics.lock();
        let slot = topics.slots.get(topics.by_accessor.get(&accessor)?)?;
        let permissions = match &*slot.state.borrow() {
            TopicState::Permissions(permissions) => permissions.clone(),
            _ => return None,
        };

        let secret = slot.secret?;
        permissions.expires_at.is_none_or(|expires_at| self.now() < expires_at).then_some((secret, permissions))
    }

    pub fn token_count(&self) -> usize {
        self.topics.lock().by_accessor.len()
    }

    /// Returns the number of subscribed topics of each kind.
    pub fn topic_counts(&self) -> [(TopicKind, usize); 5] {
        let topics = self.topics.lock();
        let count = |is_of_kind: fn(&Topic) -> bool| {
            topics.slots.keys().chain(topics.catalog.topics()).filter(|topic| is_of_kind(topic)).count()
        };
        [
            (TopicKind::Token, count(|topic| matches!(topic, Topic::Token(_)))),
            (TopicKind::Destination, count(|topic| matches!(topic, Topic::Destination(_)))),
            (TopicKind::Revoked, count(|topic| matches!(topic, Topic::Revoked))),
            (TopicKind::Endpoints, count(|topic| matches!(topic, Topic::Endpoints(_)))),
            (TopicKind::Query, count(|topic| matches!(topic, Topic::Query(_)))),
        ]
    }

    fn subscribe(&self, topic: &Topic, secret: Option<Uuid>) -> watch::Receiver<TopicState> {
        let now = Instant::now();
        let mut topics = self.topics.lock();
        topics.uses += 1;
        let used = topics.uses;

        if let Some(slot) = topics.slots.get_mut(topic) {
            let former = std::mem::replace(&mut slot.used, used);
            slot.used_at = now;
            let state = slot.state.subscribe();
            topics.by_use.remove(&former);
            topics.by_use.insert(used, topic.clone());
            return state;
        }

        if topics.slots.len() >= TOPICS_MAX
            && let Some(oldest) = topics.by_use.first_key_value().map(|(_, topic)| topic.clone())
        {
            topics.unsubscribe(&oldest);
        }

        let state = watch::Sender::new(TopicState::Pending);
        let receiver = state.subscribe();
        topics.slots.insert(topic.clone(), Slot { secret, state, is_stale: false, accessor: None, used, used_at: now });
        topics.by_use.insert(used, topic.clone());
        topics.enqueue(TopicRequest::Subscribe(topic.clone(), secret));
        drop(topics);

        self.request_queued.notify_one();
        receiver
    }

    /// Cancels a pending subscription when its last waiting client has gone away.
    fn cancel_pending(&self, topic: &Topic) {
        let mut topics = self.topics.lock();
        let is_last =
            |slot: &Slot| matches!(*slot.state.borrow(), TopicState::Pending) && slot.state.receiver_count() <= 1;
        if topics.slots.get(topic).is_some_and(is_last) {
            topics.unsubscribe(topic);
        }
    }

    /// Unsubscribes from topics that no client has requested recently.
    pub fn unsubscribe_idle(&self) {
        let now = Instant::now();
        let mut topics = self.topics.lock();
        let idle = topics.slots.iter().filter(|(_, slot)| now.duration_since(slot.used_at) >= IDLE_MAX);
        let idle: Vec<Topic> = idle.map(|(topic, _)| topic.clone()).collect();
        for topic in &idle {
            topics.unsubscribe(topic);
        }

        topics.catalog.remove_idle();
    }

    /// Queues a subscription to every topic for a newly connected server.
    pub(super) fn resubscribe_all(&self) {
        let mut topics = self.topics.lock();
        let requests =
            topics.slots.iter().map(|(topic, slot)| TopicRequest::Subscribe(topic.clone(), slot.secret)).collect();
        topics.asks = Some(requests);
    }

    pub(super) fn next_request(&self) -> Option<TopicRequest> {
        // Catalog topics come last, because a subscription to endpoints names the subscription of its token.
        let request = self.topics.lock().asks.as_mut()?.pop_front();
        request.or_else(|| self.next_catalog_request())
    }

    /// Waits until another request may have been queued.
    pub(super) async fn wait_for_request(&self) {
        self.request_queued.notified().await;
    }

    /// Returns whether a topic is stale or no longer subscribed.
    fn is_stale(&self, topic: &Topic) -> bool {
        self.topics.lock().slots.get(topic).is_none_or(|slot| slot.is_stale)
    }
}

/// A guard for a client that waits for the first response on a topic.
struct PendingLookup<'a> {
    state_cache: &'a StateCache,
    topic: &'a Topic,
    state: watch::Receiver<TopicState>,
}

impl Drop for PendingLookup<'_> {
    fn drop(&mut self) {
        // If this lookup's subscription has ended, the topic's current one belongs to other clients.
        let has_ended = self.state.has_changed().is_err();
        if !has_ended {
            self.state_cache.cancel_pending(self.topic);
        }
    }
}

impl Topics {
    fn unsubscribe(&mut self, topic: &Topic) {
        if self.remove(topic) {
            self.enqueue(TopicRequest::Unsubscribe(topic.clone()));
        }
    }

    fn enqueue(&mut self, request: TopicRequest) {
        if let Some(requests) = &mut self.asks {
            requests.push_back(request);
        }
    }

    fn remove(&mut self, topic: &Topic) -> bool {
        let Some(slot) = self.slots.remove(topic) else { return false };
        self.by_use.remove(&slot.used);

        // A new token with the same accessor ID may have replaced this entry.
        if let Some(accessor) = slot.accessor
            && self.by_accessor.get(&accessor) == Some(topic)
        {
            self.by_accessor.remove(&accessor);
        }
        true
    }
}

#[cfg(test)]
pub(super) mod tests;
