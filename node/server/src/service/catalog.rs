//! Decides which instances of the service catalog a caller may read. Every HTTP read of the catalog goes through a
//! [`CatalogReader`].

pub mod entries;
pub mod queries;
pub mod summary;

use carrack_authority::{
    State,
    access::acl::{Token, resolve::Authorizer, rules::Resource},
    catalog::{CatalogNode, Check, StoredInstance},
    spiffe::Name,
};
use carrack_client::omission::{Omission, Omissions};
use parking_lot::Mutex;

use super::omissions::covers_closed_namespace;

/// An instance that the caller may read, with its node.
#[derive(Clone, Copy)]
pub struct VisibleInstance<'a> {
    pub stored: &'a StoredInstance,
    pub node: &'a CatalogNode,
    state: &'a State,
}

impl VisibleInstance<'_> {
    /// Returns why a check does not pass, or an empty string. The application chooses this text.
    fn output(&self, check: &Check) -> String {
        let key = self.stored.instance.definition.key();
        self.state.catalog().check_output(&self.node.name, &key, &check.id).unwrap_or_default().into()
    }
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
    /// The namespace of the caller's token.
    namespace: Name,
    /// Whether the caller administers a namespace other than `default`. Its policies cannot grant `node:read`, but it
    /// can create a service identity, which reads every node.
    is_namespace_administrator: bool,
    omissions: Mutex<Omissions>,
}

impl<'a> CatalogReader<'a> {
    pub fn new(state: &'a State, token: &Token) -> Self {
        let authorizer = state.authorizer(token);
        let namespace = state.access().namespace_of(token);
        let is_namespace_administrator = !namespace.is_default() && authorizer.acl_write(&namespace);

        Self { state, authorizer, namespace, is_namespace_administrator, omissions: Mutex::default() }
    }

    /// Returns the instances in one namespace, or in all of them.
    pub fn in_namespace(&self, namespace: Option<&Name>) -> Vec<VisibleInstance<'a>> {
        self.report_closed_namespace(namespace);
        self.select_visible(self.state.catalog().instances().filter(|stored| is_in_namespace(stored, namespace)))
    }

    /// Returns a node's instances in one namespace, or in all of them.
    pub fn on_node(&self, node: &Name, namespace: Option<&Name>) -> Vec<VisibleInstance<'a>> {
        self.report_closed_namespace(namespace);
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
        self.select_named(service, self.state.catalog().of_service(service))
    }

    /// Returns the instances that accept mTLS for `service`.
    pub fn in_mesh(&self, service: &'a Name) -> Vec<VisibleInstance<'a>> {
        self.select_named(service, self.state.catalog().in_mesh(service))
    }

    /// Returns the nodes on which the caller has `node:read`, sorted by name.
    pub fn nodes(&self) -> Vec<&'a CatalogNode> {
        self.state.catalog().nodes().filter(|node| self.admit_node(&node.name)).collect()
    }

    /// Returns a node, unless it has no instances or the caller lacks `node:read`.
    pub fn node(&self, name: &Name) -> Option<&'a CatalogNode> {
        self.state.catalog().node(name).filter(|_| self.admit_node(name))
    }

    /// Returns what the reads so far may have omitted.
    pub fn omissions(&self) -> Omissions {
        self.omissions.lock().clone()
    }

    fn report(&self, omission: Omission) {
        self.omissions.lock().insert(omission);
    }

    fn report_closed_namespace(&self, requested: Option<&Name>) {
        if covers_closed_namespace(self.state, &self.authorizer, &self.namespace, Resource::Service, requested) {
            self.report(Omission::Namespaces);
        }
    }

    fn select_named(
        &self,
        service: &Name,
        instances: impl Iterator<Item = &'a StoredInstance>,
    ) -> Vec<VisibleInstance<'a>> {
        if self.authorizer.service_read(service) {
            return self.select_visible(instances);
        }

        // The report is the same with and without instances, so that a caller cannot probe for registered names.
        self.report(Omission::Services);
        self.select_visible(instances.filter(|stored| self.may_read_service(stored)))
    }

    fn select_visible(&self, instances: impl Iterator<Item = &'a StoredInstance>) -> Vec<VisibleInstance<'a>> {
        let mut visible = Vec::new();

        for stored in instances {
            if !self.may_read_service(stored) {
                let is_own = is_in_namespace(stored, Some(&self.namespace));
                self.report(if is_own { Omission::Services } else { Omission::Namespaces });
            } else if let Some(node) = self.node(&stored.node) {
                visible.push(VisibleInstance { stored, node, state: self.state });
            }
        }

        visible
    }

    /// Returns whether the caller may read a node, and records the omission if not.
    fn admit_node(&self, name: &Name) -> bool {
        let is_readable = self.is_namespace_administrator || self.authorizer.node_read(name);
        if !is_readable {
            self.report(Omission::Nodes);
        }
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
