//! The registrations of the running programs, and the addresses that proxies were seen to use.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::catalog::Definition;

/// The fields that identify an instance in a simulation run. All instances have the same IP address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Registration {
    pub(crate) node: String,
    pub(crate) service: String,
    pub(crate) port: u16,
    /// The service for which the instance claims to accept mTLS.
    pub(crate) mesh_service: Option<String>,
}

impl Registration {
    pub(crate) fn from_definition(node: &str, definition: &Definition) -> Self {
        Self {
            node: node.into(),
            service: definition.service.to_string(),
            port: definition.port,
            mesh_service: definition.mesh_service().map(ToString::to_string),
        }
    }
}

#[derive(Default)]
pub(crate) struct CatalogModel {
    /// The permitted registrations, and whether each is healthy.
    pub(crate) live: BTreeMap<Registration, bool>,
    /// The ports in a proxy's latest list, by the proxy's node and the upstream service.
    pub(crate) lists: BTreeMap<(String, String), BTreeSet<u16>>,
    /// The ports that are registered for one service, but belong to another service's proxy.
    pub(crate) misdirected_ports: BTreeSet<u16>,
    /// The ports of a host that drops every packet.
    pub(crate) dropped_ports: BTreeSet<u16>,
    /// The service whose only instance the operator has removed with its agent.
    pub(crate) removed_service: Option<String>,
    /// Whether the instances have stopped changing.
    pub(crate) is_frozen: bool,
}

impl CatalogModel {
    /// Returns the ports that a proxy must use for a service.
    pub(super) fn healthy_ports(&self, service: &str) -> BTreeSet<u16> {
        let healthy = self.live.iter().filter_map(|(registration, is_healthy)| is_healthy.then_some(registration));
        let in_mesh = healthy.filter(|registration| registration.mesh_service.as_deref() == Some(service));
        in_mesh.map(|registration| registration.port).collect()
    }
}
