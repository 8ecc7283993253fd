//! The IDs under which `status` names parties, and operators dismiss them.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{revocation::crl::subscriber::SubscriberId, spiffe::Name};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PartyId {
    /// An agent and the programs on its host.
    Agent(Name),
    /// A server, which holds certificates for its listeners and its local clients.
    Server(Name),
    /// A program without an agent. If it enforces CRLs, its subscriber has the same ID.
    Program(SubscriberId),
    /// The workloads of a former primary, which receive nothing after a promotion.
    Datacenter(Name),
}

/// A party, and the datacenter that records it. An ID is unique only within one datacenter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LocatedParty {
    pub datacenter: Name,
    pub id: PartyId,
}

impl LocatedParty {
    /// Returns the name of a party that is itself a datacenter.
    pub const fn as_datacenter(&self) -> Option<&Name> {
        if let PartyId::Datacenter(name) = &self.id { Some(name) } else { None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected agent/NODE, service/NAMESPACE/SERVICE/NAME or datacenter/NAME, as `carrack ca status` shows it")]
pub struct InvalidPartyId;

impl PartyId {
    /// Returns the party that delivers the CRLs to a subscriber.
    pub fn for_subscriber(id: &SubscriberId) -> Self {
        id.agent().map_or_else(|| Self::Program(id.clone()), Self::Agent)
    }

    /// Returns whether the party runs on a host with workloads, which an operator can dismiss as destroyed.
    pub const fn is_workload_host(&self) -> bool {
        matches!(self, Self::Agent(_) | Self::Program(_))
    }

    pub fn in_datacenter(self, datacenter: &Name) -> LocatedParty {
        LocatedParty { datacenter: datacenter.clone(), id: self }
    }
}

impl fmt::Display for PartyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(name) => write!(f, "agent/{name}"),
            Self::Server(name) => write!(f, "server/{name}"),
            Self::Program(id) => id.fmt(f),
            Self::Datacenter(name) => write!(f, "datacenter/{name}"),
        }
    }
}

/// Also accepts the name of an agent without its prefix, and the ID of one of an agent's CRL subscribers.
impl FromStr for PartyId {
    type Err = InvalidPartyId;

    fn from_str(text: &str) -> Result<Self, InvalidPartyId> {
        let (kind, rest) = text.split_once('/').unwrap_or(("agent", text));
        let name = Name::parse("party", rest).map_err(|_| InvalidPartyId);
        let is_subscriber = rest.contains('/') && text.bytes().all(SubscriberId::is_allowed_byte);

        match kind {
            "agent" | "service" if is_subscriber => Ok(Self::Program(SubscriberId(text.into()))),
            "agent" => name.map(Self::Agent),
            "server" => name.map(Self::Server),
            "datacenter" => name.map(Self::Datacenter),
            _ => Err(InvalidPartyId),
        }
    }
}
