//! What an agent has received from its servers: the bundle, the rights of tokens, intentions, revoked leaves. A connected server keeps it
//! current; without one the agent decides by the last state that it received.

mod changes;
mod last_contact;
mod not_yet_valid;
mod revoked;
mod server_time;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    acl::{AccessorId, token::secret_digest},
    id::{Digest, Revision, Serial},
    intention::{Intention, IntentionsBySource},
    key::Der,
    root::Root,
    spiffe::Name,
    stable_text::ACL_NOT_FOUND,
    time::Timestamp,
};
use carrack_base::{leaf_files::Troubles, telemetry::labels::TopicKind};
use carrack_proto::convert::agent::{BundleTold, RightsTold};
use carrack_raft::ports::WallClock;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};
use uuid::Uuid;

pub use self::last_contact::Heard;
use self::{not_yet_valid::EarlyLeaf, server_time::ServersTime};

/// The most topics that an agent follows at a time, at about 2 KiB each: enough for every service with a leaf on one host. A server allows
/// one agent a few more.
pub const TOPICS_MAX: usize = 24_000;
/// An agent that was stopped or suspended for longer than this fetches the bundle before it serves: a rotation may have gone on without it.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// An agent stops following a topic that no client has asked for in this time, as Consul's agents do.
const IDLE_MAX: Duration = Duration::from_secs(72 * 3600);

/// The bundle, as a server sent it.
#[derive(Debug)]
pub struct HeldBundle {
    pub revision: Revision,
    pub told: BundleTold,
}

impl HeldBundle {
    pub fn roots(&self) -> &[Root] {
        &self.told.roots
    }

    /// The certificates of the roots.
    pub fn anchors(&self) -> Vec<&Der> {
        self.told.roots.iter().map(|root| &root.made.certificate).collect()
    }
}

/// Something that an agent follows beside the bundle.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// The rights of the token whose secret has this digest.
    Token(Digest),
    /// The intentions for connections to this service.
    Destination(Name),
    /// The revoked leaves.
    Revoked,
}

/// The state of a topic.
#[derive(Clone, Debug)]
enum Known {
    /// No server has answered yet.
    Asked,
    Rights(Arc<RightsTold>),
    Intentions(Arc<IntentionsBySource>),
    Revoked(Arc<BTreeSet<Serial>>),
    /// No token has this secret.
    Nobody,
    /// The server refuses to answer, with its reason.
    Refused(String),
    /// The server cannot answer now, with its reason.
    Unavailable(String),
}

impl Known {
    const fn is_told(&self) -> bool {
        matches!(self, Self::Rights(_) | Self::Intentions(_) | Self::Revoked(_))
    }
}

/// Why an agent cannot decide.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownError {
    /// No token has this secret.
    #[error("{ACL_NOT_FOUND}")]
    Nobody,
    /// The server refuses to answer.
    #[error("{0}")]
    Refused(String),
    /// The server cannot answer now.
    #[error("the server that this agent follows cannot answer this: {0}")]
    Unavailable(String),
    /// No server has answered in time.
    #[error("no server has answered this in time: {0}")]
    NoAnswer(String),
}

struct Slot {
    /// The token's secret; for a destination, that of the token with which a client asked for it.
    secret: Option<Uuid>,
    known: watch::Sender<Known>,
    /// Whether it dates from before a sleep of this agent: it decides nothing until a server has sent it again.
    is_doubted: bool,
    /// The token's public id, once a server has sent it.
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
    /// What to ask the connected server next; `None`: no server is connected, and the agent will ask the next one for everything.
    asks: Option<VecDeque<Ask>>,
}

/// A request to the connected server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    /// Send this topic and its changes. With the secret of the token, or of one that may read the destination's intentions.
    Follow(Topic, Option<Uuid>),
    /// Send no more changes of it.
    Leave(Topic),
}

/// The state of one agent.
pub struct Followed {
    bundle: watch::Sender<Option<Arc<HeldBundle>>>,
    topics: Mutex<Topics>,
    asked: Notify,
    /// Whether the agent has received the bundle since it started or slept: it serves nothing before.
    is_fresh: AtomicBool,
    /// When this agent last noted that it is awake, in milliseconds since 1970; zero: never.
    awake_at: AtomicU64,
    /// The last contact with a server, and the last failure.
    heard: watch::Sender<Heard>,
    /// The newest revision that any server has sent.
    newest: AtomicU64,
    /// Whether the last new leaf shows that this host's clock is slow.
    early: EarlyLeaf,
    /// What the servers' clocks show.
    servers_time: ServersTime,
    /// What is wrong with the files that this agent keeps.
    files: Arc<Troubles>,
    clock: Arc<dyn WallClock>,
}

impl Followed {
    pub fn new(clock: Arc<dyn WallClock>) -> Self {
        Self {
            bundle: watch::Sender::new(None),
            topics: Mutex::default(),
            asked: Notify::new(),
            is_fresh: AtomicBool::new(false),
            awake_at: AtomicU64::new(0),
            heard: watch::Sender::new(Heard::default()),
            newest: AtomicU64::new(0),
            early: EarlyLeaf::default(),
            servers_time: ServersTime::default(),
            files: Arc::default(),
            clock,
        }
    }

    pub fn bundle(&self) -> Option<Arc<HeldBundle>> {
        self.bundle.borrow().clone()
    }

    /// Receives each new bundle.
    pub fn bundles(&self) -> watch::Receiver<Option<Arc<HeldBundle>>> {
        self.bundle.subscribe()
    }

    /// The last contact with a server. While one is connected, its trouble is that of the files.
    pub fn heard(&self) -> Heard {
        self.heard.borrow().clone().or_of_files(&self.files)
    }

    pub fn file_troubles(&self) -> &Arc<Troubles> {
        &self.files
    }

    /// How old this state may be: zero while a server is connected, else the time since the last contact.
    pub fn staleness(&self) -> Duration {
        let heard = self.heard.borrow();
        match (&heard.server, heard.at) {
            (Some(_), _) | (None, None) => Duration::ZERO,
            (None, Some(at)) => at.elapsed(),
        }
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// The reason why the agent must not serve now.
    pub fn not_fresh(&self) -> Option<String> {
        if self.is_fresh.load(Ordering::Acquire) && !self.has_slept() {
            return None;
        }
        let Heard { trouble, removal, .. } = self.heard();
        if let Some(removal) = removal {
            return Some(format!("this agent was removed or replaced, and serves nothing; {removal}"));
        }
        let trouble = trouble.unwrap_or_else(|| "none has been asked yet".into());
        Some(format!(
            "this agent has just started, or has slept, and serves nothing before a server has sent it the bundle; the servers: {trouble}"
        ))
    }

    /// Notes when a new leaf becomes valid, and returns whether it is valid by this host's clock.
    pub(super) fn has_begun(&self, not_before: Timestamp) -> bool {
        self.early.has_begun(not_before, self.now())
    }

    /// What is wrong with this host's clock, as far as its leaves show it.
    pub fn slow_clock(&self) -> Option<String> {
        self.early.slow_clock(self.now())
    }

    /// Notes what the servers' clocks show, as one has just said.
    pub(super) fn hear_time(&self, time: Timestamp) {
        self.servers_time.hear(time);
    }

    /// The same, also before any leaf was asked for.
    pub fn clock_trouble(&self) -> Option<String> {
        self.slow_clock().or_else(|| self.servers_time.slow_clock(self.now()))
    }

    /// Whether the agent was suspended for longer than [`SLEEP_MAX`]. The first request after a sleep arrives before any task runs.
    fn has_slept(&self) -> bool {
        match self.awake_at.load(Ordering::Acquire) {
            0 => false,
            awake_at => self.now().since(Timestamp(awake_at)) > SLEEP_MAX,
        }
    }

    /// Notes that the agent is awake, and returns whether it had slept for too long.
    pub fn is_awake(&self) -> bool {
        let has_slept = self.has_slept();
        if has_slept {
            self.doubt();
        }
        self.awake_at.store(self.now().0.max(1), Ordering::Release);
        has_slept
    }

    /// The rights of a token; waits for a server's answer when the agent does not follow the token yet.
    pub async fn rights(&self, secret: Uuid, deadline: Instant) -> Result<Arc<RightsTold>, UnknownError> {
        let topic = Topic::Token(secret_digest(&secret));
        match self.know(&topic, Some(secret), deadline).await? {
            Known::Rights(rights) if rights.expires_at.is_none_or(|end| self.now() < end) => Ok(rights),
            _ => {
                self.lock().leave(&topic);
                self.asked.notify_one();
                Err(UnknownError::Nobody)
            }
        }
    }

    /// The intentions for connections to a service; `secret`: of a token that may read them.
    pub async fn intentions(
        &self,
        target: &Name,
        secret: Option<Uuid>,
        deadline: Instant,
    ) -> Result<Arc<IntentionsBySource>, UnknownError> {
        match self.know(&Topic::Destination(target.clone()), secret, deadline).await? {
            Known::Intentions(intentions) => Ok(intentions),
            _ => Err(UnknownError::Refused("a server sent an unexpected response for a destination".into())),
        }
    }

    pub async fn revoked(&self, deadline: Instant) -> Result<Arc<BTreeSet<Serial>>, UnknownError> {
        match self.know(&Topic::Revoked, None, deadline).await? {
            Known::Revoked(revoked) => Ok(revoked),
            _ => Err(UnknownError::Refused("a server sent an unexpected response for the revoked leaves".into())),
        }
    }

    async fn know(&self, topic: &Topic, secret: Option<Uuid>, deadline: Instant) -> Result<Known, UnknownError> {
        let mut known = self.look_at(topic, secret);
        // When a client disconnects before the answer, the last one that waited withdraws the question.
        let _unanswered = Waiting { followed: self, topic };
        loop {
            known.mark_unchanged();
            // In this order: a change in between is read below, and a later one wakes this task.
            let is_doubted = self.is_doubted(topic);
            let now = known.borrow().clone();
            match now {
                // The topic is gone already: the next request asks a server again.
                Known::Nobody => return Err(UnknownError::Nobody),
                Known::Refused(reason) => return Err(UnknownError::Refused(reason)),
                Known::Unavailable(reason) => return Err(UnknownError::Unavailable(reason)),
                known if known.is_told() && !is_doubted => return Ok(known),
                _ => {}
            }
            match timeout_at(deadline, known.changed()).await {
                Ok(Ok(())) => {}
                // The topic made room for another one, or no server has answered.
                Ok(Err(_)) | Err(_) => {
                    let trouble = self.heard.borrow().trouble.clone().unwrap_or_else(|| "they are silent".into());
                    return Err(UnknownError::NoAnswer(trouble));
                }
            }
        }
    }

    /// Waits until the token's rights change, or the agent stops following it.
    pub async fn rights_change(&self, secret: Uuid) {
        let topic = Topic::Token(secret_digest(&secret));
        let known = self.lock().slots.get(&topic).map(|slot| slot.known.subscribe());
        if let Some(mut known) = known {
            // An error means that the agent follows it no longer, which is a change too.
            drop(known.changed().await);
        }
    }

    /// The secret and the rights of a token that the agent follows.
    pub fn of_accessor(&self, accessor: AccessorId) -> Option<(Uuid, Arc<RightsTold>)> {
        let topics = self.lock();
        let slot = topics.slots.get(topics.by_accessor.get(&accessor)?)?;
        let rights = match &*slot.known.borrow() {
            Known::Rights(rights) => rights.clone(),
            _ => return None,
        };
        let secret = slot.secret?;
        rights.expires_at.is_none_or(|end| self.now() < end).then_some((secret, rights))
    }

    pub fn token_count(&self) -> usize {
        self.lock().by_accessor.len()
    }

    /// How many topics of each kind the agent follows.
    pub fn topic_counts(&self) -> [(TopicKind, usize); 3] {
        let topics = self.lock();
        let count = |is_one: fn(&Topic) -> bool| topics.slots.keys().filter(|topic| is_one(topic)).count();
        [
            (TopicKind::Token, count(|topic| matches!(topic, Topic::Token(_)))),
            (TopicKind::Destination, count(|topic| matches!(topic, Topic::Destination(_)))),
            (TopicKind::Revoked, count(|topic| matches!(topic, Topic::Revoked))),
        ]
    }

    fn look_at(&self, topic: &Topic, secret: Option<Uuid>) -> watch::Receiver<Known> {
        let now = Instant::now();
        let mut topics = self.lock();
        topics.uses += 1;
        let used = topics.uses;
        if let Some(slot) = topics.slots.get_mut(topic) {
            let former = std::mem::replace(&mut slot.used, used);
            slot.used_at = now;
            let known = slot.known.subscribe();
            topics.by_use.remove(&former);
            topics.by_use.insert(used, topic.clone());
            return known;
        }
        if topics.slots.len() >= TOPICS_MAX
            && let Some(oldest) = topics.by_use.first_key_value().map(|(_, topic)| topic.clone())
        {
            topics.leave(&oldest);
        }
        let known = watch::Sender::new(Known::Asked);
        let receiver = known.subscribe();
        topics
            .slots
            .insert(topic.clone(), Slot { secret, known, is_doubted: false, accessor: None, used, used_at: now });
        topics.by_use.insert(used, topic.clone());
        topics.ask(Ask::Follow(topic.clone(), secret));
        drop(topics);
        self.asked.notify_one();
        receiver
    }

    /// Withdraws a question when the last client that waited for its answer has gone.
    fn forget_unanswered(&self, topic: &Topic) {
        let mut topics = self.lock();
        let is_last = |slot: &Slot| matches!(*slot.known.borrow(), Known::Asked) && slot.known.receiver_count() <= 1;
        if topics.slots.get(topic).is_some_and(is_last) {
            topics.leave(topic);
        }
    }

    /// Stops following topics that no client asks for.
    pub fn leave_idle(&self) {
        let now = Instant::now();
        let mut topics = self.lock();
        let idle = topics.slots.iter().filter(|(_, slot)| now.duration_since(slot.used_at) >= IDLE_MAX);
        let idle: Vec<Topic> = idle.map(|(topic, _)| topic.clone()).collect();
        for topic in &idle {
            topics.leave(topic);
        }
    }

    /// Asks a newly connected server for every topic.
    pub(super) fn ask_all(&self) {
        let mut topics = self.lock();
        let all = topics.slots.iter().map(|(topic, slot)| Ask::Follow(topic.clone(), slot.secret)).collect();
        topics.asks = Some(all);
    }

    pub(super) fn next_ask(&self) -> Option<Ask> {
        self.lock().asks.as_mut()?.pop_front()
    }

    /// Waits until there may be another request.
    pub(super) async fn asked(&self) {
        self.asked.notified().await;
    }

    /// Takes a bundle from a server, unless it is older than the present one: that server is behind.
    pub(super) fn told_bundle(&self, revision: Revision, told: BundleTold) -> bool {
        self.bundle.send_if_modified(|held| {
            let is_older = held.as_ref().is_some_and(|held| held.revision > revision);
            if !is_older {
                *held = Some(Arc::new(HeldBundle { revision, told }));
                // Before those are woken who wait for it: they would wait for the next one.
                self.is_fresh.store(true, Ordering::Release);
            }
            !is_older
        })
    }

    pub(super) fn told_rights(&self, topic: &Topic, rights: RightsTold) {
        let mut topics = self.lock();
        let Topics { slots, by_accessor, .. } = &mut *topics;
        if let Some(slot) = slots.get_mut(topic) {
            slot.accessor = Some(rights.accessor);
            by_accessor.insert(rights.accessor, topic.clone());
            slot.is_doubted = false;
            slot.known.send_replace(Known::Rights(Arc::new(rights)));
        }
    }

    pub(super) fn told_intentions(&self, topic: &Topic, intentions: Vec<Intention>) {
        self.tell(topic, Known::Intentions(Arc::new(IntentionsBySource::new(intentions))));
    }

    pub(super) fn told_revoked(&self, topic: &Topic, revoked: BTreeSet<Serial>) {
        self.tell(topic, Known::Revoked(Arc::new(revoked)));
    }

    /// The server reports that no token has this secret: its rights end now.
    pub(super) fn told_nobody(&self, topic: &Topic) {
        self.tell_end(topic, Known::Nobody);
    }

    pub(super) fn told_refused(&self, topic: &Topic, reason: String) {
        self.tell_end(topic, Known::Refused(reason));
    }

    /// The server cannot send a topic now. The agent must not decide by an old state that no server updates.
    pub(super) fn told_unavailable(&self, topic: &Topic, reason: String) {
        self.tell_end(topic, Known::Unavailable(reason));
    }

    /// Accepts an older state, because every server has one: the datacenter was restored, or a server had sent a state that was never
    /// committed. Every topic is fetched again before it decides.
    pub(super) fn go_back_to(&self, revision: Revision) {
        self.newest.store(revision.0, Ordering::Release);
        self.bundle.send_modify(|held| {
            // Any revision of the next bundle is newer than zero.
            *held = held
                .as_ref()
                .map(|held| Arc::new(HeldBundle { revision: Revision::default(), told: held.told.clone() }));
        });
        self.doubt();
    }

    fn tell(&self, topic: &Topic, known: Known) {
        if let Some(slot) = self.lock().slots.get_mut(topic) {
            slot.is_doubted = false;
            slot.known.send_replace(known);
        }
    }

    fn tell_end(&self, topic: &Topic, end: Known) {
        let mut topics = self.lock();
        if let Some(slot) = topics.slots.get(topic) {
            slot.known.send_replace(end);
        }
        topics.remove(topic);
    }

    /// The newest revision that any server has sent. A server with an older state may send rights that were revoked since.
    pub(super) fn newest(&self) -> Revision {
        Revision(self.newest.load(Ordering::Acquire))
    }

    /// Notes a contact with a server, and the revision of its state.
    pub(super) fn hear(&self, server: &str, revision: Revision) {
        self.newest.fetch_max(revision.0, Ordering::AcqRel);
        let at = Some(Instant::now());
        self.heard.send_replace(Heard { at, server: Some(server.to_owned()), ..Heard::default() });
    }

    /// Notes that a server no longer accepts this agent's key.
    pub(super) fn note_removal(&self, message: String) {
        self.heard.send_modify(|heard| heard.removal = Some(message));
    }

    /// Notes that no server is connected.
    pub(super) fn lose(&self, trouble: String) {
        self.lock().asks = None;
        self.heard.send_modify(|heard| {
            heard.server = None;
            heard.trouble = Some(trouble);
        });
    }

    /// Serves nothing until a server has sent everything again: the agent has slept, or was removed.
    pub(super) fn doubt(&self) {
        self.is_fresh.store(false, Ordering::Release);
        self.lock().slots.values_mut().for_each(|slot| slot.is_doubted = true);
    }

    /// Whether a topic dates from before a sleep, or is followed no longer.
    fn is_doubted(&self, topic: &Topic) -> bool {
        self.lock().slots.get(topic).is_none_or(|slot| slot.is_doubted)
    }

    fn lock(&self) -> MutexGuard<'_, Topics> {
        // A panic in between leaves at worst a token out of the order of use.
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A client that waits for the first answer on a topic.
struct Waiting<'a> {
    followed: &'a Followed,
    topic: &'a Topic,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.followed.forget_unanswered(self.topic);
    }
}

impl Topics {
    fn leave(&mut self, topic: &Topic) {
        if self.remove(topic) {
            self.ask(Ask::Leave(topic.clone()));
        }
    }

    fn ask(&mut self, ask: Ask) {
        if let Some(asks) = &mut self.asks {
            asks.push_back(ask);
        }
    }

    fn remove(&mut self, topic: &Topic) -> bool {
        let Some(slot) = self.slots.remove(topic) else { return false };
        self.by_use.remove(&slot.used);
        // A new token with the same id may have taken its place there.
        if let Some(accessor) = slot.accessor
            && self.by_accessor.get(&accessor) == Some(topic)
        {
            self.by_accessor.remove(&accessor);
        }
        true
    }
}

#[cfg(test)]
mod tests;
