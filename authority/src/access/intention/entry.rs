//! The stored form of an intention: the rule for one source and one destination. Each source is stored separately, so a
//! write changes only one record.

use std::{cmp::Ordering, collections::BTreeMap, fmt, num::NonZeroU16, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, de::Error};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::{
    permission::{JwtRequirement, Permission},
    port::ServicePort,
    source::{SCHEME, ServiceAccountId, Source},
};
use crate::{
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffeError, SpiffeUri, service_name},
    time::Timestamp,
};

/// The wildcard for all services or all namespaces.
pub(super) const WILDCARD: &str = "*";
/// The wildcard for all services in all namespaces.
const EVERYWHERE: &str = "*/*";

/// The source or destination of an intention. Exact names sort before wildcards, so intentions sorted by party are in
/// order of precedence.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Party {
    /// One service.
    Service(#[serde(deserialize_with = "service_name")] Name),
    /// All services in the `default` namespace: `*`.
    Any,
    /// All services in a namespace other than `default`: `team-a/*`.
    AllOf(Wildcard),
    /// All services in all namespaces: `*/*`.
    Everywhere,
    /// A Kubernetes service account, named by its full SPIFFE ID. Valid only as a source.
    Account(ServiceAccountId),
    /// Any other full SPIFFE ID, which belongs to a federated trust domain. Valid only as a source.
    Foreign(SpiffeUri),
    /// One port of a service: `web:9090`. Valid only as a destination.
    Port(ServicePort),
}

impl Ord for Party {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |party: &Self| match party {
            Self::Service(_) | Self::Account(_) | Self::Foreign(_) | Self::Port(_) => 0,
            Self::Any => 1,
            Self::AllOf(_) => 2,
            Self::Everywhere => 3,
        };
        rank(self).cmp(&rank(other)).then_with(|| self.as_str().cmp(other.as_str()))
    }
}

impl PartialOrd for Party {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A wildcard for all services in one namespace other than `default`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Wildcard(Arc<str>);

impl<'de> Deserialize<'de> for Wildcard {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Arc::<str>::deserialize(deserializer)?;
        match Party::parse("name", &text) {
            Ok(Party::AllOf(wildcard)) => Ok(wildcard),
            _ => Err(D::Error::custom("expected a namespace wildcard, such as `team-a/*`")),
        }
    }
}

impl Party {
    /// Parses a service name or `*`, with an optional namespace, or a full SPIFFE ID. `what` names the value in error
    /// messages.
    pub fn parse(what: &str, text: &str) -> Result<Self, SpiffeError> {
        match text.split_once('/') {
            _ if text.starts_with(SCHEME) => text.parse().map(Self::from_full_id),
            None if text == WILDCARD => Ok(Self::Any),
            Some((WILDCARD, WILDCARD)) => Ok(Self::Everywhere),
            Some((namespace, WILDCARD)) => Ok(Self::all_of(&Name::parse_namespace(namespace)?)),
            _ => Name::parse_service(what, text).map(Self::Service),
        }
    }

    /// Creates the intention source for a full SPIFFE ID. Messages carry sources as text, so the variant depends only
    /// on the path. A service account in a federated trust domain is therefore also a [`Self::Account`].
    pub fn from_full_id(id: SpiffeUri) -> Self {
        id.to_spiffe_id().as_ref().and_then(ServiceAccountId::from_spiffe_id).map_or(Self::Foreign(id), Self::Account)
    }

    /// Returns the full SPIFFE ID, if this intention source is named by one.
    pub fn full_id(&self) -> Option<SpiffeUri> {
        self.is_full_id()
            .then(|| self.as_str().parse().expect("the SPIFFE ID was validated when the intention source was created"))
    }

    const fn is_full_id(&self) -> bool {
        matches!(self, Self::Account(_) | Self::Foreign(_))
    }

    /// Returns the wildcard for all services in `namespace`.
    pub fn all_of(namespace: &Name) -> Self {
        if namespace.is_default() { Self::Any } else { Self::AllOf(Wildcard(format!("{namespace}/*").into())) }
    }

    /// Returns the names under which an intention can match a service, in order of precedence: the service's name, its
    /// namespace's wildcard, and `*/*`.
    pub fn matching(service: &Name) -> [Self; 3] {
        let wildcard = match service.namespace() {
            DEFAULT_NAMESPACE => Self::Any,
            namespace => Self::AllOf(Wildcard(format!("{namespace}/*").into())),
        };
        [Self::Service(service.clone()), wildcard, Self::Everywhere]
    }

    /// Returns the name or `*`, prefixed with the namespace unless that is `default`.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Service(name) => name.as_str(),
            Self::Any => WILDCARD,
            Self::AllOf(wildcard) => &wildcard.0,
            Self::Everywhere => EVERYWHERE,
            Self::Account(account) => account.as_str(),
            Self::Foreign(id) => id.as_str(),
            Self::Port(port) => port.as_str(),
        }
    }

    /// Returns the service, if this names exactly one service or one of its ports.
    pub fn service(&self) -> Option<&Name> {
        match self {
            Self::Service(name) => Some(name),
            Self::Port(port) => Some(port.service()),
            Self::Any | Self::AllOf(_) | Self::Everywhere | Self::Account(_) | Self::Foreign(_) => None,
        }
    }

    pub fn port(&self) -> Option<NonZeroU16> {
        if let Self::Port(port) = self { Some(port.port()) } else { None }
    }

    /// Returns the namespace or `*`. A full SPIFFE ID counts as being in `default`.
    pub fn namespace(&self) -> &str {
        if self.is_full_id() {
            return DEFAULT_NAMESPACE;
        }
        self.as_str().split_once('/').map_or(DEFAULT_NAMESPACE, |(namespace, _)| namespace)
    }

    /// Returns the name without its namespace but with its port, `*`, or the full SPIFFE ID.
    pub fn name(&self) -> &str {
        if self.is_full_id() {
            return self.as_str();
        }
        self.as_str().split_once('/').map_or(self.as_str(), |(_, name)| name)
    }

    pub const fn is_wildcard(&self) -> bool {
        matches!(self, Self::Any | Self::AllOf(_) | Self::Everywhere)
    }

    /// Returns whether this intention source or destination matches `service`. The comparison is case-sensitive.
    pub fn contains(&self, service: &Name) -> bool {
        match self {
            Self::Service(name) => name == service,
            Self::Any | Self::AllOf(_) => self.namespace() == service.namespace(),
            Self::Everywhere => true,
            Self::Account(_) | Self::Foreign(_) | Self::Port(_) => false,
        }
    }

    /// Returns whether this intention destination matches `service`. As in Consul, destinations are case-insensitive,
    /// so `Pay` and `pay` are the same. A port matches its service.
    pub fn matches_destination(&self, service: &Name) -> bool {
        match self.service() {
            Some(name) => name.as_str().eq_ignore_ascii_case(service.as_str()),
            None => self.contains(service),
        }
    }

    /// Returns this name or wildcard in lowercase, so that equivalent intention destinations compare equal.
    pub fn to_lowercase(&self) -> Self {
        match self {
            Self::Service(name) => Self::Service(name.to_lowercase()),
            other => other.clone(),
        }
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The action of an intention or a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Action {
    Deny,
    Allow,
}

impl Action {
    /// Returns Consul's name for the action.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deny => "deny",
            Self::Allow => "allow",
        }
    }

    /// Returns the uppercase name that Consul uses in authorization reasons.
    pub(super) const fn as_uppercase(self) -> &'static str {
        match self {
            Self::Deny => "DENY",
            Self::Allow => "ALLOW",
        }
    }

    pub const fn is_allow(self) -> bool {
        matches!(self, Self::Allow)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The rule that an intention applies to traffic from its source to its destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// One action for every connection (L4).
    Action(Action),
    /// L7 permissions. The first one that matches an HTTP request decides. The list is never empty.
    Permissions(Vec<Permission>),
}

/// A fixed-size key for an intention, used in change histories and replication cursors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IntentionKey(pub Uuid);

impl IntentionKey {
    /// Computes the key of the intention for `destination` and `source`.
    pub fn new(destination: &Party, source: &Party) -> Self {
        Self(tagged_hash(b"carrack intention v1\0", &[destination.as_str(), source.as_str()]))
    }
}

/// A fixed-size key for a destination, used in [`WatchKey::IntentionsOf`](crate::WatchKey). A hash collision would only
/// wake the watchers of both destinations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DestinationKey(pub Uuid);

impl DestinationKey {
    pub fn new(destination: &Name) -> Self {
        Self(tagged_hash(b"carrack intention destination v1\0", &[destination.as_str()]))
    }
}

/// Returns the first 128 bits of the SHA-256 of a domain separation tag and `names`. The names must not contain a zero
/// byte.
fn tagged_hash(tag: &[u8], names: &[&str]) -> Uuid {
    let mut hash = Sha256::new().chain_update(tag);
    for name in names {
        hash = hash.chain_update(name).chain_update([0]);
    }
    let digest: [u8; 32] = hash.finalize().into();

    let mut half = [0; 16];
    half.copy_from_slice(&digest[..16]);
    Uuid::from_bytes(half)
}

/// The rule for traffic from one source to one destination. Each pair has at most one intention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intention {
    pub destination: Party,
    pub source: Party,
    pub effect: Effect,
    /// The JWT requirement that every allowed request must meet. It is the same in all intentions of a destination.
    pub jwt: Option<JwtRequirement>,
    pub description: String,
    /// Arbitrary user-defined metadata. A config entry's metadata is copied into each of its intentions.
    pub meta: BTreeMap<String, String>,
    /// The ID of an intention that was created through Consul's deprecated API.
    pub legacy_id: Option<Uuid>,
    /// The time at which the intention was created. Set by the state machine.
    pub created_at: Timestamp,
    /// The time at which the intention was last updated. Set by the state machine.
    pub updated_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}

impl Intention {
    pub fn key(&self) -> IntentionKey {
        IntentionKey::new(&self.destination, &self.source)
    }

    /// Returns the L7 permissions, or an empty slice if the intention has a plain action.
    pub fn permissions(&self) -> &[Permission] {
        match &self.effect {
            Effect::Action(_) => &[],
            Effect::Permissions(permissions) => permissions,
        }
    }

    /// Returns whether the intention or any of its permissions has a JWT requirement.
    pub fn mentions_jwt(&self) -> bool {
        self.jwt.is_some() || self.permissions().iter().any(|permission| permission.jwt.is_some())
    }

    /// Returns whether the intention matches both `source` and `destination`, on any port.
    pub fn applies_to(&self, source: &Source<'_>, destination: &Name) -> bool {
        source.is_matched_by(&self.source) && self.destination.matches_destination(destination)
    }
}

/// Formats the intention as Consul does in authorization reasons.
impl fmt::Display for Intention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = &self.source;
        let destination = &self.destination;
        let precedence = self.precedence();

        if !source.is_full_id() {
            write!(f, "{}/", source.namespace())?;
        }
        write!(f, "{} => {}/{} (", source.name(), destination.namespace(), destination.name())?;

        if let Some(id) = self.legacy_id {
            write!(f, "ID: {id}, ")?;
        }
        write!(f, "Precedence: {precedence}, ")?;
        match &self.effect {
            Effect::Action(action) => write!(f, "Action: {})", action.as_uppercase()),
            Effect::Permissions(permissions) => write!(f, "Permissions: {})", permissions.len()),
        }
    }
}
