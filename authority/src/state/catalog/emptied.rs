//! Records why a service has no endpoints, so that subscribers can distinguish a removal from an outage.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::CatalogState;
use crate::{
    capacity::TenantCounts,
    catalog::{EMPTIED_SERVICES_MAX, EmptiedService},
    id::Revision,
    outcome::WatchKey,
    spiffe::Name,
    state::{ApplyContext, ClusterState, replay::CATALOG_DETAILS},
};

#[derive(Clone, Debug, Default)]
pub(super) struct EmptiedServices {
    by_service: OrdMap<Name, Arc<EmptiedService>>,
    /// The namespace, revision and service of each record.
    by_age: OrdSet<(Name, Revision, Name)>,
    namespace_counts: TenantCounts<Name>,
}

impl EmptiedServices {
    pub(super) fn get(&self, service: &Name) -> Option<&EmptiedService> {
        self.by_service.get(service).map(Arc::as_ref)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Arc<EmptiedService>> {
        self.by_service.values()
    }

    /// Returns the record that this one replaces.
    pub(super) fn insert(&mut self, record: Arc<EmptiedService>) -> Option<Arc<EmptiedService>> {
        let service = record.service.clone();
        let replaced = self.remove(&service);

        self.namespace_counts.increment(service.to_namespace());
        self.by_age.insert((service.to_namespace(), record.modified, service.clone()));
        self.by_service.insert(service, record);
        replaced
    }

    pub(super) fn remove(&mut self, service: &Name) -> Option<Arc<EmptiedService>> {
        let record = self.by_service.remove(service)?;

        self.namespace_counts.decrement(service.to_namespace());
        self.by_age.remove(&(service.to_namespace(), record.modified, service.clone()));
        Some(record)
    }

    pub(super) fn remove_namespace(&mut self, change: &mut ApplyContext, namespace: &str) {
        let services = self.by_service.keys().filter(|service| service.namespace() == namespace);
        let services: Vec<_> = services.cloned().collect();

        for service in &services {
            self.remove(service);
            touch_emptied(change, service);
        }
    }

    /// Deletes the oldest record of the namespace that has the most, so that a tenant's churn evicts its own records.
    fn evict_if_overfull(&mut self) {
        if self.by_service.len() <= EMPTIED_SERVICES_MAX {
            return;
        }

        let counts = &self.namespace_counts;
        let largest = counts.tenants().max_by_key(|namespace| counts.get(namespace)).expect("the table has records");
        let start = (largest.clone(), Revision::default(), largest.clone());
        let (_, _, oldest) = self.by_age.get_next(&start).expect("a counted namespace has a record").clone();

        self.remove(&oldest);
    }
}

impl CatalogState {
    pub fn emptied_services(&self) -> impl Iterator<Item = &EmptiedService> {
        self.emptied.records().map(Arc::as_ref)
    }

    /// Returns the services whose subscribers may still use an address of this expired node.
    pub fn emptied_by_expiry_of(&self, node: &Name) -> impl Iterator<Item = &Name> {
        let expired = self.emptied_services().filter(move |record| record.expired_node.as_ref() == Some(node));
        expired.map(|record| &record.service)
    }

    /// Returns whether the service's last instance that accepted mTLS was deregistered or removed.
    pub(in crate::state) fn is_withdrawn(&self, service: &Name) -> bool {
        self.emptied.get(service).is_some_and(|record| record.expired_node.is_none())
    }

    /// Records those of `services` that have just lost their last instance.
    pub(super) fn record_emptied(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        services: impl IntoIterator<Item = Name>,
        expired_node: Option<&Name>,
    ) {
        if !cluster.supports(CATALOG_DETAILS) {
            return;
        }

        for service in services {
            if self.by_mesh_service.count(&service) > 0 {
                continue;
            }

            let record = EmptiedService { service, expired_node: expired_node.cloned(), modified: change.revision() };
            self.emptied.insert(Arc::new(record));
            self.emptied.evict_if_overfull();
        }
    }

    /// Withdraws the addresses that subscribers have kept since the expiry of this node.
    pub(in crate::state) fn withdraw_expired(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        node: &Name,
    ) {
        let services: Vec<_> = self.emptied_by_expiry_of(node).cloned().collect();

        for service in &services {
            touch_emptied(change, service);
        }
        self.record_emptied(change, cluster, services, None);
    }
}

fn touch_emptied(change: &mut ApplyContext, service: &Name) {
    change.touch(WatchKey::for_service(service));
    // The state keeps no revision for a service without instances.
    change.touch(WatchKey::ServicesGone);
}
