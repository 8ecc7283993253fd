//! Checks a registration against the namespaces and the catalog's limits.

use crate::{
    catalog::{Definition, PublishedEndpoints},
    outcome::Rejection,
    spiffe::Name,
    state::State,
};

impl State {
    /// Checks that an instance's namespace exists, and that the catalog has capacity for it. Applying an update runs
    /// the same check, so a server can refuse an instance without a Raft write.
    pub fn check_instance(&self, node: &Name, definition: &Definition) -> Result<(), Rejection> {
        self.catalog.check_instance(&self.access, node, definition)
    }

    /// Returns the list of addresses that servers send to a service's subscribers.
    pub fn published_endpoints(&self, service: &Name) -> PublishedEndpoints {
        PublishedEndpoints {
            endpoints: self.catalog.endpoints(service).into(),
            is_withdrawn: self.catalog.is_withdrawn(service) || self.access.is_namespace_deleted(service.namespace()),
        }
    }
}
