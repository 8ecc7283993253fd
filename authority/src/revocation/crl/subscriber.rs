//! The verifiers that enforce CRLs. A subscriber stays recorded while it is disconnected, because its program keeps
//! enforcing the last set that it has loaded.

use std::{fmt, ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::agent::LAGGING_NAMED_MAX,
    id::Revision,
    roots::party::{ProgramCounts, ProgramToken},
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of subscribers in a datacenter. The second half is reserved for those of agents.
pub const SUBSCRIBERS_MAX: usize = 200_000;
pub const SUBSCRIBERS_PER_AGENT_MAX: usize = 1024;
/// Maximum number of subscribers without an agent in one namespace, below feature level 5.
pub const SUBSCRIBERS_PER_NAMESPACE_MAX: usize = 10_000;
pub const SUBSCRIBER_ID_BYTES_MAX: usize = 1024;

const AGENT_PREFIX: &str = "agent/";

/// `agent/NODE/NAME` or `service/NAMESPACE/SERVICE/NAME`. The client chooses only `NAME`, so it cannot act for the
/// subscribers of another agent or service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubscriberId(pub Arc<str>);

impl SubscriberId {
    pub fn for_agent(node: &Name, name: &str) -> Self {
        Self(format!("{AGENT_PREFIX}{node}/{name}").into())
    }

    pub fn for_service(service: &Name, name: &str) -> Self {
        Self(format!("service/{}/{}/{name}", service.namespace(), service.local()).into())
    }

    /// Returns the service of a subscriber that has no agent.
    pub fn service(&self) -> Option<Name> {
        let mut parts = self.0.strip_prefix("service/")?.split('/');
        let namespace = Name::parse_namespace(parts.next()?).ok()?;
        Some(Name::parse("service", parts.next()?).ok()?.within(&namespace))
    }

    /// Returns the agent of a subscriber that has one.
    pub fn agent(&self) -> Option<Name> {
        let (node, _) = self.0.strip_prefix(AGENT_PREFIX)?.split_once('/')?;
        Name::parse("node name", node).ok()
    }

    pub const fn is_allowed_byte(byte: u8) -> bool {
        byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b':' | b'.' | b'_' | b'-' | b'%')
    }

    pub(crate) fn has_agent(&self) -> bool {
        self.0.starts_with(AGENT_PREFIX)
    }

    /// Returns the prefix that identifies the agent or the namespace, including its final slash.
    fn owner_prefix(&self) -> &str {
        self.0.match_indices('/').nth(1).map_or(&*self.0, |(end, _)| &self.0[..=end])
    }
}

impl fmt::Display for SubscriberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscriber {
    pub id: SubscriberId,
    /// The revision of the latest set of CRLs that the verifier has loaded, or zero if it has loaded none.
    pub acknowledged: Revision,
    /// The expiry of the verifier's own certificate, at which the record is deleted.
    pub expires_at: Timestamp,
    /// Set by the state machine.
    pub subscribed_at: Timestamp,
}

impl Subscriber {
    pub const fn new(id: SubscriberId, acknowledged: Revision, expires_at: Timestamp) -> Self {
        Self { id, acknowledged, expires_at, subscribed_at: Timestamp::EPOCH }
    }
}

/// A number of subscribers, and the IDs of the first few.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriberList {
    pub count: u64,
    pub named: Vec<SubscriberId>,
}

impl<'a> FromIterator<&'a Subscriber> for SubscriberList {
    fn from_iter<I: IntoIterator<Item = &'a Subscriber>>(subscribers: I) -> Self {
        let mut subscribers = subscribers.into_iter().fuse();
        let named =
            Vec::from_iter(subscribers.by_ref().take(LAGGING_NAMED_MAX).map(|subscriber| subscriber.id.clone()));
        Self { count: (named.len() + subscribers.count()) as u64, named }
    }
}

impl fmt::Display for SubscriberList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.named.iter().map(|id| &*id.0)).join(", "))?;
        match self.count.saturating_sub(self.named.len() as u64) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The subscribers of one datacenter.
#[derive(Clone, Debug, Default)]
pub struct Subscribers {
    pub(crate) by_id: OrdMap<SubscriberId, Subscriber>,
    by_revision: OrdMap<(Revision, SubscriberId), Subscriber>,
    by_expiry: OrdSet<(Timestamp, SubscriberId)>,
    pub(crate) tokens: OrdMap<SubscriberId, ProgramToken>,
    pub(crate) programs: ProgramCounts,
}

impl Subscribers {
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    pub fn find(&self, id: &SubscriberId) -> Option<&Subscriber> {
        self.by_id.get(id)
    }

    /// Returns the token with which a subscriber without an agent has reported its latest certificate.
    pub fn token_of(&self, id: &SubscriberId) -> Option<&ProgramToken> {
        self.tokens.get(id)
    }

    /// Returns the subscribers whose IDs sort after `id`, in order.
    pub fn after(&self, id: Option<SubscriberId>) -> impl Iterator<Item = &Subscriber> {
        self.by_id
            .range((id.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .map(|(_, subscriber)| subscriber)
    }

    /// Returns the subscribers that have not loaded `revision`, starting with the most outdated one.
    pub fn behind(&self, revision: Revision) -> impl Iterator<Item = &Subscriber> {
        self.by_revision.values().take_while(move |subscriber| subscriber.acknowledged < revision)
    }

    /// Returns the subscribers that belong to the same agent or namespace as `id`.
    pub(crate) fn with_owner_of<'a>(&'a self, id: &'a SubscriberId) -> impl Iterator<Item = &'a SubscriberId> {
        let prefix = id.owner_prefix();
        self.by_id.range(SubscriberId(prefix.into())..).map(|(id, _)| id).take_while(move |id| id.0.starts_with(prefix))
    }

    /// Stores a subscriber. Its token changes only together with its certificate.
    pub(crate) fn put(&mut self, subscriber: Subscriber, token: Option<ProgramToken>) -> Option<Subscriber> {
        let previous_token = self.tokens.get(&subscriber.id).copied();
        let previous = self.remove(&subscriber.id);

        let is_renewed = previous.as_ref().is_some_and(|previous| previous.expires_at < subscriber.expires_at);
        let token = previous_token.filter(|_| !is_renewed).or(token);
        self.tokens.extend(token.map(|token| (subscriber.id.clone(), token)));
        self.programs.add(&subscriber.id, token);

        self.by_revision.insert((subscriber.acknowledged, subscriber.id.clone()), subscriber.clone());
        self.by_expiry.insert((subscriber.expires_at, subscriber.id.clone()));
        self.by_id.insert(subscriber.id.clone(), subscriber);
        previous
    }

    pub(crate) fn remove(&mut self, id: &SubscriberId) -> Option<Subscriber> {
        let removed = self.by_id.remove(id)?;
        self.by_revision.remove(&(removed.acknowledged, id.clone()));
        self.by_expiry.remove(&(removed.expires_at, id.clone()));
        self.programs.remove(id, self.tokens.remove(id));
        Some(removed)
    }

    /// Removes the subscribers that expired before `now`, and returns whether there were any.
    pub(crate) fn expire(&mut self, now: Timestamp) -> bool {
        let before = self.count();
        while let Some((_, id)) = self.by_expiry.get_min().filter(|(expiry, _)| *expiry < now).cloned() {
            self.remove(&id);
        }
        self.count() < before
    }
}
