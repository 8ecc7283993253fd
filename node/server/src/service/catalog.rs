//! Decides which instances of the service catalog a caller may read. Every HTTP read of the catalog goes through a
//! [`CatalogReader`].

pub mod summary;

use std::cell::Cell;

use carrack_authority::{
    State,
    acl::{Token, resolve::Authorizer},
    catalog::{CatalogNode, StoredInstance},
    spiffe::Name,
};

/// An instance that the caller may read, with its node.
#[derive(Clone, Copy)]
pub struct VisibleInstance<'a> {
    pub stored: &'a StoredInstance,
    pub node: &'a CatalogNode,
}

/// One caller's view of the catalog. An instance needs `service:read` on its service and `node:read` on its node.
pub struct CatalogReader<'a> {
    state: &'a State,
    authorizer: Authorizer,
    is_filtered: Cell<bool>,
}

impl<'a> CatalogReader<'a> {
    pub fn new(state: &'a State, token: &Token) -> Self {
        Self { state, authorizer: state.authorizer(token), is_filtered: Cell::new(false) }
    }

    /// Returns the instances in one namespace, or in all of them.
    pub fn in_namespace(&self, namespace: Option<&Name>) -> Vec<VisibleInstance<'a>> {
        let is_requested = |stored: &&StoredInstance| {
            namespace.is_none_or(|namespace| namespace.as_str() == stored.instance.definition.service.namespace())
        };
        self.select_visible(self.state.catalog().instances().filter(is_requested))
    }

    /// Returns the instances that are registered under the name `service`.
    pub fn of_service(&self, service: &'a Name) -> Vec<VisibleInstance<'a>> {
        self.select_visible(self.state.catalog().of_service(service))
    }

    /// Returns the instances that accept mTLS for `service`.
    pub fn in_mesh(&self, service: &'a Name) -> Vec<VisibleInstance<'a>> {
        self.select_visible(self.state.catalog().in_mesh(service))
    }

    /// Returns whether a read has omitted an instance because the caller lacks `node:read`. Instances of unreadable
    /// services do not count, because that would reveal which names another tenant has registered.
    pub fn is_filtered(&self) -> bool {
        self.is_filtered.get()
    }

    fn select_visible(&self, instances: impl Iterator<Item = &'a StoredInstance>) -> Vec<VisibleInstance<'a>> {
        let mut visible = Vec::new();

        for stored in instances.filter(|stored| self.may_read_service(stored)) {
            if !self.authorizer.node_read(&stored.node) {
                self.is_filtered.set(true);
            } else if let Some(node) = self.state.catalog().node(&stored.node) {
                visible.push(VisibleInstance { stored, node });
            }
        }

        visible
    }

    /// A proxy reveals the address and health of its destination, so it needs the same permission as a subscription to
    /// that service.
    fn may_read_service(&self, stored: &StoredInstance) -> bool {
        self.authorizer.service_read(represented_service(stored))
    }
}

/// Returns the destination of a proxy, or the own service of any other instance.
fn represented_service(stored: &StoredInstance) -> &Name {
    let definition = &stored.instance.definition;
    definition.mesh_service().unwrap_or(&definition.service)
}
