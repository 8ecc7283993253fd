//! Decides which instances of the service catalog a caller may read. Every HTTP read of the catalog goes through a
//! [`CatalogReader`].

pub mod entries;
pub mod queries;
pub mod summary;

use std::sync::atomic::{AtomicBool, Ordering};

use carrack_authority::{
    State,
    access::acl::{Token, resolve::Authorizer},
    catalog::{CatalogNode, StoredInstance},
    spiffe::Name,
};

/// An instance that the caller may read, with its node.
#[derive(Clone, Copy)]
pub struct VisibleInstance<'a> {
    pub stored: &'a StoredInstance,
    pub node: &'a CatalogNode,
}

/// Which instances a service name selects.
#[derive(Clone, Copy, Debug)]
pub enum Lookup {
    /// The instances that are registered under the name.
    ByName,
    /// The instances that accept mTLS for the service.
    InMesh,
}

/// One caller's view of the catalog. An instance needs `service:read` on its service and `node:read` on its node.
pub struct CatalogReader<'a> {
    state: &'a State,
    authorizer: Authorizer,
    /// Whether the caller administers a namespace other than `default`. Its policies cannot grant `node:read`, but it
    /// can create a service identity, which reads every node.
    is_namespace_administrator: bool,
    is_filtered: AtomicBool,
}

impl<'a> CatalogReader<'a> {
    pub fn new(state: &'a State, token: &Token) -> Self {
        let authorizer = state.authorizer(token);
        let namespace = state.access().namespace_of(token);
        let is_namespace_administrator = !namespace.is_default() && authorizer.acl_write(&namespace);

        Self { state, authorizer, is_namespace_administrator, is_filtered: AtomicBool::new(false) }
    }

    /// Returns the instances in one namespace, or in all of them.
    pub fn in_namespace(&self, namespace: Option<&Name>) -> Vec<VisibleInstance<'a>> {
        self.select_visible(self.state.catalog().instances().filter(|stored| is_in_namespace(stored, namespace)))
    }

    /// Returns a node's instances in one namespace, or in all of them.
    pub fn on_node(&self, node: &Name, namespace: Option<&Name>) -> Vec<VisibleInstance<'a>> {
        self.select_visible(self.state.catalog().on_node(node).filter(|stored| is_in_namespace(stored, namespace)))
    }

    pub fn find(&self, service: &'a Name, lookup: Lookup) -> Vec<VisibleInstance<'a>> {
        match lookup {
            Lookup::ByName => self.of_service(service),
            Lookup::InMesh => self.in_mesh(service),
        }
    }

    /// Returns the instances that are registered under the name `service`.
    pub fn of_service(&self, service: &'a Name) -> Vec<VisibleInstance<'a>> {
        self.select_visible(self.state.catalog().of_service(service))
    }

    /// Returns the instances that accept mTLS for `service`.
    pub fn in_mesh(&self, service: &'a Name) -> Vec<VisibleInstance<'a>> {
        self.select_visible(self.state.catalog().in_mesh(service))
    }

    /// Returns the nodes on which the caller has `node:read`, sorted by name.
    pub fn nodes(&self) -> Vec<&'a CatalogNode> {
        self.state.catalog().nodes().filter(|node| self.admit_node(&node.name)).collect()
    }

    /// Returns a node, unless it has no instances or the caller lacks `node:read`.
    pub fn node(&self, name: &Name) -> Option<&'a CatalogNode> {
        self.state.catalog().node(name).filter(|_| self.admit_node(name))
    }

    /// Returns whether a read has omitted an entry because the caller lacks `node:read`. Instances of unreadable
    /// services do not count, because that would reveal which names another tenant has registered.
    pub fn is_filtered(&self) -> bool {
        self.is_filtered.load(Ordering::Relaxed)
    }

    fn select_visible(&self, instances: impl Iterator<Item = &'a StoredInstance>) -> Vec<VisibleInstance<'a>> {
        let mut visible = Vec::new();

        for stored in instances.filter(|stored| self.may_read_service(stored)) {
            if let Some(node) = self.node(&stored.node) {
                visible.push(VisibleInstance { stored, node });
            }
        }

        visible
    }

    /// Returns whether the caller may read a node, and records the omission if not.
    fn admit_node(&self, name: &Name) -> bool {
        let is_readable = self.is_namespace_administrator || self.authorizer.node_read(name);
        self.is_filtered.fetch_or(!is_readable, Ordering::Relaxed);
        is_readable
    }

    /// A proxy reveals the address and health of its destination, so it needs the same permission as a subscription to
    /// that service.
    fn may_read_service(&self, stored: &StoredInstance) -> bool {
        self.authorizer.service_read(represented_service(stored))
    }
}

fn is_in_namespace(stored: &StoredInstance, namespace: Option<&Name>) -> bool {
    namespace.is_none_or(|namespace| namespace.as_str() == stored.instance.definition.service.namespace())
}

/// Returns the destination of a proxy, or the own service of any other instance.
fn represented_service(stored: &StoredInstance) -> &Name {
    let definition = &stored.instance.definition;
    definition.mesh_service().unwrap_or(&definition.service)
}
