//! The catalog's stored records, and the changes to a node's connectivity.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{CheckStatus, Endpoint, EndpointHealth, Instance, is_usable_address};
use crate::{id::Revision, spiffe::Name, time::Timestamp};

/// A host with at least one instance. It can outlive the record of its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogNode {
    pub name: Name,
    /// The address of the instances that have none of their own.
    pub address: IpAddr,
    pub disconnected_at: Option<Timestamp>,
    /// The revision of the last change to the node's instances or address.
    pub instances_revision: Revision,
    pub created: Revision,
    /// The revision of the last change to the node's instances, address or connectivity.
    pub modified: Revision,
}

/// An instance in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredInstance {
    pub node: Name,
    pub instance: Instance,
    pub created: Revision,
    pub modified: Revision,
}

/// An observed change in the connectivity of a node's agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeChange {
    pub node: Name,
    /// The [`CatalogNode::modified`] that the proposer saw. The change has no effect if the node has changed since.
    pub based_on: Revision,
    pub event: NodeEvent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeEvent {
    Connected,
    Disconnected,
    /// The node has been disconnected for [`super::DISCONNECTED_RETENTION`], so its instances are deleted.
    Expired,
}

impl CatalogNode {
    /// Returns the endpoint of one of this node's instances, or `None` if it has no usable IP address.
    pub(crate) fn endpoint_of(&self, instance: &Instance) -> Option<Endpoint> {
        let ip = match &instance.definition.address {
            Some(address) => address.parse().ok()?,
            None => self.address,
        };

        let health = match instance.status() {
            CheckStatus::Critical => EndpointHealth::Critical,
            _ if self.disconnected_at.is_some() => EndpointHealth::Unconfirmed,
            CheckStatus::Warning => EndpointHealth::Warning,
            CheckStatus::Passing => EndpointHealth::Passing,
        };

        let address = SocketAddr::new(ip.to_canonical(), instance.definition.port);
        is_usable_address(ip).then_some(Endpoint { address, health })
    }
}
