//! Readers are the other datacenters and the agents that receive this datacenter's tables. The state records the
//! feature level of each, and a reader below [`FeatureLevel::OLDEST`] is refused.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    id::{Digest, FeatureLevel},
    spiffe::Name,
};

/// A peer that receives this datacenter's tables but is not one of its servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reader {
    /// Another datacenter, identified by its name and cluster ID.
    Datacenter(Name, Uuid),
    /// An agent, identified by its public key digest.
    Agent(Digest),
}

/// The release that introduced [`FeatureLevel::OLDEST`].
const OLDEST_RELEASE: &str = "0.6.0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    Agent,
    Datacenter,
}

/// An agent or another datacenter that is refused, because its feature level is below [`FeatureLevel::OLDEST`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTooOld {
    pub kind: PeerKind,
    pub name: Name,
    /// Zero if the peer has not sent its exact level.
    level: FeatureLevel,
}

impl PeerTooOld {
    pub fn agent(node: &Name, level: FeatureLevel) -> Self {
        Self { kind: PeerKind::Agent, name: node.clone(), level }
    }

    pub fn datacenter(name: &Name, level: FeatureLevel) -> Self {
        Self { kind: PeerKind::Datacenter, name: name.clone(), level }
    }

    /// Returns the refusal of a primary, which does not send its exact level.
    pub fn primary(name: &Name) -> Self {
        Self::datacenter(name, FeatureLevel(0))
    }
}

impl fmt::Display for PeerTooOld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, name, level } = self;
        let oldest = FeatureLevel::OLDEST;
        let version = env!("CARGO_PKG_VERSION");

        let peer = match kind {
            PeerKind::Agent => "agent",
            PeerKind::Datacenter => "datacenter",
        };
        let level =
            if level.0 == 0 { format!("below feature level {oldest}") } else { format!("at feature level {level}") };
        write!(f, "{peer} `{name}` is {level}, but carrack {version} needs level {oldest} or higher; ")?;

        match kind {
            PeerKind::Agent => write!(f, "upgrade the agent to carrack {OLDEST_RELEASE} or newer, or replace its pod"),
            PeerKind::Datacenter => write!(
                f,
                "upgrade the servers of `{name}` to carrack {OLDEST_RELEASE} or newer, and run `carrack upgrade \
                 finish` there"
            ),
        }
    }
}

impl std::error::Error for PeerTooOld {}
