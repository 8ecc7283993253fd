//! One intention: what holds between one source and one destination. Rows are kept per source, so that a write touches one of them.

use std::{cmp::Ordering, collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, de::Error};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::{
    permission::{JwtRequirement, Permission},
    source::{Account, SCHEME, Source},
};
use crate::{
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffeError, SpiffeUri, service_name},
    time::Timestamp,
};

/// What stands for every service, or every namespace.
pub(super) const WILDCARD: &str = "*";
/// Every service of every namespace.
const EVERYWHERE: &str = "*/*";

/// One end of an intention. Those that stand for one alone come before the wildcards, so that rows in this order are in the order of
/// precedence.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Party {
    /// This service.
    Service(#[serde(deserialize_with = "service_name")] Name),
    /// Every service of the namespace `default`: `*`.
    Any,
    /// Every service of another namespace: `team-a/*`.
    AllOf(Wildcard),
    /// Every service there is: `*/*`.
    Everywhere,
    /// A service account of Kubernetes, by its full id. It is only ever a source.
    Account(Account),
    /// Any other full SPIFFE ID, which belongs to a federated trust domain. It is only ever a source.
    Foreign(SpiffeUri),
}

impl Ord for Party {
    fn cmp(&self, other: &Self) -> Ordering {
        let place = |party: &Self| match party {
            Self::Service(_) | Self::Account(_) | Self::Foreign(_) => 0,
            Self::Any => 1,
            Self::AllOf(_) => 2,
            Self::Everywhere => 3,
        };
        place(self).cmp(&place(other)).then_with(|| self.as_str().cmp(other.as_str()))
    }
}

impl PartialOrd for Party {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Every service of a namespace that is not `default`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Wildcard(Arc<str>);

impl<'de> Deserialize<'de> for Wildcard {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Arc::<str>::deserialize(deserializer)?;
        match Party::parse("name", &text) {
            Ok(Party::AllOf(wildcard)) => Ok(wildcard),
            _ => Err(D::Error::custom("it does not stand for every service of a namespace")),
        }
    }
}

impl Party {
    /// Reads a service's name or `*`, with or without a namespace, or a full SPIFFE ID; `what` says in errors what was named.
    pub fn parse(what: &str, text: &str) -> Result<Self, SpiffeError> {
        match text.split_once('/') {
            _ if text.starts_with(SCHEME) => text.parse().map(Self::from_full_id),
            None if text == WILDCARD => Ok(Self::Any),
            Some((WILDCARD, WILDCARD)) => Ok(Self::Everywhere),
            Some((namespace, WILDCARD)) => Ok(Self::all_of(&Name::parse_namespace(namespace)?)),
            _ => Name::parse_service(what, text).map(Self::Service),
        }
    }

    /// The party with this full ID. Messages carry parties as text, so the variant depends on the path alone, and a partner's service
    /// account is a [`Self::Account`].
    pub fn from_full_id(id: SpiffeUri) -> Self {
        id.to_spiffe_id().as_ref().and_then(Account::of).map_or(Self::Foreign(id), Self::Account)
    }

    /// The full SPIFFE ID, if the party is named by one.
    pub fn full_id(&self) -> Option<SpiffeUri> {
        self.is_full_id().then(|| self.as_str().parse().expect("the text of a full ID was validated"))
    }

    const fn is_full_id(&self) -> bool {
        matches!(self, Self::Account(_) | Self::Foreign(_))
    }

    /// Every service of a namespace.
    pub fn all_of(namespace: &Name) -> Self {
        if namespace.is_default() { Self::Any } else { Self::AllOf(Wildcard(format!("{namespace}/*").into())) }
    }

    /// All that stands for a service, in the order of precedence: its name, every service of its namespace, every service.
    pub fn about(service: &Name) -> [Self; 3] {
        let wide = match service.namespace() {
            DEFAULT_NAMESPACE => Self::Any,
            namespace => Self::AllOf(Wildcard(format!("{namespace}/*").into())),
        };
        [Self::Service(service.clone()), wide, Self::Everywhere]
    }

    /// Its name, or `*`, with its namespace if that is another than `default`.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Service(name) => name.as_str(),
            Self::Any => WILDCARD,
            Self::AllOf(wildcard) => &wildcard.0,
            Self::Everywhere => EVERYWHERE,
            Self::Account(account) => account.as_str(),
            Self::Foreign(id) => id.as_str(),
        }
    }

    /// Its namespace, or `*`; `default` for a full ID.
    pub fn namespace(&self) -> &str {
        if self.is_full_id() {
            return DEFAULT_NAMESPACE;
        }
        self.as_str().split_once('/').map_or(DEFAULT_NAMESPACE, |(namespace, _)| namespace)
    }

    /// Its name within the namespace, `*`, or its full ID.
    pub fn name(&self) -> &str {
        if self.is_full_id() {
            return self.as_str();
        }
        self.as_str().split_once('/').map_or(self.as_str(), |(_, name)| name)
    }

    /// Whether it stands for more than one service.
    pub const fn is_wildcard(&self) -> bool {
        matches!(self, Self::Any | Self::AllOf(_) | Self::Everywhere)
    }

    /// Whether the service is meant.
    pub fn contains(&self, service: &Name) -> bool {
        match self {
            Self::Service(name) => name == service,
            Self::Any | Self::AllOf(_) => self.namespace() == service.namespace(),
            Self::Everywhere => true,
            Self::Account(_) | Self::Foreign(_) => false,
        }
    }

    /// Whether the service is meant as a destination: Consul finds those without letter case, so that `Pay` and `pay` are one.
    pub fn is_destination(&self, service: &Name) -> bool {
        match self {
            Self::Service(name) => name.as_str().eq_ignore_ascii_case(service.as_str()),
            wide => wide.contains(service),
        }
    }

    /// The same without capital letters: what is one as a destination is equal then.
    pub fn in_small_letters(&self) -> Self {
        match self {
            Self::Service(name) => Self::Service(name.in_small_letters()),
            wide => wide.clone(),
        }
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What an intention or a permission says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Action {
    /// It must not be.
    Deny,
    /// It may be.
    Allow,
}

impl Action {
    /// Consul's word.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deny => "deny",
            Self::Allow => "allow",
        }
    }

    /// Consul's word in reasons.
    pub(super) const fn as_capitals(self) -> &'static str {
        match self {
            Self::Deny => "DENY",
            Self::Allow => "ALLOW",
        }
    }

    /// Whether it is `allow`.
    pub const fn is_allow(self) -> bool {
        matches!(self, Self::Allow)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What holds between source and destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// For every connection.
    Action(Action),
    /// For each HTTP request what the first permission that fits it says. Never empty.
    Permissions(Vec<Permission>),
}

/// What an intention is called where only a key of fixed size fits: in histories, and in cursors of those who follow the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IntentionKey(pub Uuid);

impl IntentionKey {
    /// The key of the row of this destination and source.
    pub fn of(destination: &Party, source: &Party) -> Self {
        Self(tagged(b"carrack intention v1\0", &[destination.as_str(), source.as_str()]))
    }
}

/// What a destination is called where only a key of fixed size fits: in [`WatchKey::IntentionsOf`](crate::WatchKey). Two
/// destinations with one key would be woken together, and nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DestinationKey(pub Uuid);

impl DestinationKey {
    /// The key of this destination.
    pub fn of(destination: &Name) -> Self {
        Self(tagged(b"carrack intention destination v1\0", &[destination.as_str()]))
    }
}

/// The first half of SHA-256 over a domain tag and names, none of which contains a zero byte.
fn tagged(tag: &[u8], names: &[&str]) -> Uuid {
    let mut hash = Sha256::new().chain_update(tag);
    for name in names {
        hash = hash.chain_update(name).chain_update([0]);
    }
    let digest: [u8; 32] = hash.finalize().into();
    let mut half = [0; 16];
    half.copy_from_slice(&digest[..16]);
    Uuid::from_bytes(half)
}

/// An intention: one source of one destination. There is at most one for both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intention {
    /// Who is reached.
    pub destination: Party,
    /// Who reaches.
    pub source: Party,
    /// What holds.
    pub effect: Effect,
    /// What a request's JWT must say, whatever it allows. It is the same in each row of a destination.
    pub jwt: Option<JwtRequirement>,
    /// What it is for.
    pub description: String,
    /// Whatever its writer wants to find again. That of a config entry stands in each of its rows.
    pub meta: BTreeMap<String, String>,
    /// The id of one that was made by Consul's deprecated API.
    pub legacy_id: Option<Uuid>,
    /// When it was made: set by apply.
    pub created_at: Timestamp,
    /// When it was changed last: set by apply.
    pub updated_at: Timestamp,
    /// The entry that made it.
    pub created: Revision,
    /// The entry that changed it last.
    pub modified: Revision,
}

impl Intention {
    /// Its key.
    pub fn key(&self) -> IntentionKey {
        IntentionKey::of(&self.destination, &self.source)
    }

    /// Its permissions; none: it is an action.
    pub fn permissions(&self) -> &[Permission] {
        match &self.effect {
            Effect::Action(_) => &[],
            Effect::Permissions(permissions) => permissions,
        }
    }

    /// Whether it is about this source and this destination.
    pub fn is_about(&self, source: &Source<'_>, destination: &Name) -> bool {
        source.is_in(&self.source) && self.destination.is_destination(destination)
    }
}

/// As Consul writes it in reasons.
impl fmt::Display for Intention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (source, destination, precedence) = (&self.source, &self.destination, self.precedence());
        if !source.is_full_id() {
            write!(f, "{}/", source.namespace())?;
        }
        write!(f, "{} => {}/{} (", source.name(), destination.namespace(), destination.name())?;
        if let Some(id) = self.legacy_id {
            write!(f, "ID: {id}, ")?;
        }
        write!(f, "Precedence: {precedence}, ")?;
        match &self.effect {
            Effect::Action(action) => write!(f, "Action: {})", action.as_capitals()),
            Effect::Permissions(permissions) => write!(f, "Permissions: {})", permissions.len()),
        }
    }
}
