//! The addresses at which a service accepts mTLS, and the rule that keeps an outage from emptying that list.

use std::{net::SocketAddr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    id::Revision,
    spiffe::{Name, service_name},
};

/// An address at which a service accepts mTLS connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub address: SocketAddr,
    pub health: EndpointHealth,
}

/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndpointHealth {
    Passing,
    Warning,
    /// The instance was not critical when its agent last reported, but may be gone. Clients try it last.
    Unconfirmed,
    /// A check fails. Clients do not connect to the instance.
    Critical,
}

/// A service's addresses, as a subscriber receives them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishedEndpoints {
    pub endpoints: Arc<[Endpoint]>,
    /// Whether the list is empty because its last instance was deregistered or removed, and not because of an outage.
    pub is_withdrawn: bool,
}

impl From<Vec<Endpoint>> for PublishedEndpoints {
    fn from(endpoints: Vec<Endpoint>) -> Self {
        Self { endpoints: endpoints.into(), is_withdrawn: false }
    }
}

/// A service that has lost its last instance that accepts mTLS. The record is deleted when it gets one again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmptiedService {
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// The disconnected node whose expiry deleted the instance. `None` after a deregistration or a removal.
    pub expired_node: Option<Name>,
    pub modified: Revision,
}

/// Whether a subscriber can have missed changes before it received a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// The previous list arrived on the same subscription.
    Uninterrupted,
    /// The list is the first one after a reconnection.
    Resubscribed,
}

/// Returns the list that a subscriber uses after it has received a new one.
///
/// An empty list does not prove that the instances have stopped. The servers delete the instances of an agent that
/// stays disconnected, and a recovery can lose registrations. The subscriber therefore keeps an address, as
/// unconfirmed, unless it has observed the deregistration. A withdrawal, or any list with an instance, replaces those
/// addresses.
pub fn next_endpoints(
    previous: &[Endpoint],
    received: PublishedEndpoints,
    continuity: Continuity,
) -> PublishedEndpoints {
    if received.is_withdrawn || !received.endpoints.is_empty() {
        return received;
    }

    let may_still_serve = |endpoint: &&Endpoint| match endpoint.health {
        EndpointHealth::Passing | EndpointHealth::Warning => continuity == Continuity::Resubscribed,
        EndpointHealth::Unconfirmed => true,
        EndpointHealth::Critical => false,
    };

    let kept = previous.iter().filter(may_still_serve);
    kept.map(|endpoint| Endpoint { health: EndpointHealth::Unconfirmed, ..*endpoint }).collect::<Vec<_>>().into()
}
