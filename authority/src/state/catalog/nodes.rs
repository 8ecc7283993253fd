//! Maintains each node's record: its revision, its address and its connectivity.

use std::{net::IpAddr, sync::Arc};

use super::CatalogState;
use crate::{
    catalog::{CatalogNode, DISCONNECTED_RETENTION, NODES_PER_COMMAND_MAX, NodeChange, NodeEvent},
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{ApplyContext, ClusterState, check},
    time::Timestamp,
};

impl CatalogState {
    /// Skips the changes that no longer apply, so that one node cannot delay the others.
    pub(in crate::state) fn update_nodes(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        node_changes: &[NodeChange],
    ) -> Result<Outcome, Rejection> {
        check::at_most("nodes in one command", node_changes.len(), NODES_PER_COMMAND_MAX)?;

        for NodeChange { node: name, based_on, event } in node_changes {
            let Some(node) = self.node(name).filter(|node| node.modified == *based_on) else { continue };
            let is_overdue = node.disconnected_at.is_some_and(|time| time.plus(DISCONNECTED_RETENTION) <= change.now);

            match event {
                NodeEvent::Connected if cluster.agent(name).is_some() => self.set_disconnected_at(change, name, None),
                NodeEvent::Disconnected => self.disconnect_node(change, name),
                NodeEvent::Expired if is_overdue => {
                    let mesh_services = self.delete_node(change, name);
                    self.record_emptied(change, cluster, mesh_services, Some(name));
                }
                NodeEvent::Connected | NodeEvent::Expired => {}
            }
        }
        Ok(Outcome::Done)
    }

    /// Keeps the time of an earlier disconnection, so the retention period does not restart.
    pub(in crate::state) fn disconnect_node(&mut self, change: &mut ApplyContext, name: &Name) {
        if self.node(name).is_some_and(|node| node.disconnected_at.is_none()) {
            self.set_disconnected_at(change, name, Some(change.now));
        }
    }

    /// Deletes a node whose instances must not be used again, even by subscribers that have no other address.
    pub(in crate::state) fn withdraw_node(&mut self, change: &mut ApplyContext, cluster: &ClusterState, name: &Name) {
        let mesh_services = self.delete_node(change, name);
        self.record_emptied(change, cluster, mesh_services, None);
    }

    /// Deletes a node and all of its instances. Returns the services for which they accepted mTLS.
    fn delete_node(&mut self, change: &mut ApplyContext, name: &Name) -> Vec<Name> {
        let mesh_services = self.on_node(name).filter_map(|stored| stored.instance.definition.mesh_service());
        let mesh_services = mesh_services.cloned().collect();

        let keys: Vec<_> = self.on_node(name).map(|stored| stored.instance.definition.key()).collect();
        for key in &keys {
            self.delete_instance(change, name, key);
        }

        if self.nodes.remove(name).is_some() {
            change.touch(WatchKey::Catalog);
        }
        mesh_services
    }

    /// Moves the disconnections that are in the future to `now`, after cluster time was set back.
    pub(in crate::state) fn clamp_disconnection_times(&mut self, change: &mut ApplyContext, now: Timestamp) {
        let in_future = self.nodes().filter(|node| node.disconnected_at.is_some_and(|time| time > now));
        let names: Vec<_> = in_future.map(|node| node.name.clone()).collect();

        for name in &names {
            self.set_disconnected_at(change, name, Some(now));
        }
    }

    /// Creates, updates or deletes a node's record after a change to its instances. Only a new node takes `address`.
    pub(super) fn advance_node(&mut self, change: &mut ApplyContext, name: &Name, address: IpAddr) {
        change.touch(WatchKey::Catalog);
        if self.by_node.count(name) == 0 {
            self.nodes.remove(name);
            return;
        }

        let former = self.node(name);
        let node = CatalogNode {
            name: name.clone(),
            address: former.map_or(address, |former| former.address),
            disconnected_at: former.and_then(|former| former.disconnected_at),
            instances_revision: change.revision(),
            created: former.map_or(change.revision(), |former| former.created),
            modified: change.revision(),
        };
        self.nodes.insert(name.clone(), Arc::new(node));
    }

    pub(super) fn set_address(&mut self, change: &mut ApplyContext, name: &Name, address: IpAddr) {
        if let Some(former) = self.node(name).filter(|node| node.address != address) {
            let node = CatalogNode { address, instances_revision: change.revision(), ..former.clone() };
            self.replace_node(change, node);
        }
    }

    pub(super) fn set_disconnected_at(&mut self, change: &mut ApplyContext, name: &Name, time: Option<Timestamp>) {
        if let Some(former) = self.node(name).filter(|node| node.disconnected_at != time) {
            let node = CatalogNode { disconnected_at: time, ..former.clone() };
            self.replace_node(change, node);
        }
    }

    /// Stores a change that affects every service on the node.
    fn replace_node(&mut self, change: &mut ApplyContext, node: CatalogNode) {
        change.touch(WatchKey::Catalog);
        for stored in self.on_node(&node.name) {
            self.touch_services(change, stored);
        }

        self.nodes.insert(node.name.clone(), Arc::new(CatalogNode { modified: change.revision(), ..node }));
    }
}
