//! Applies the changes that agents report. A refused instance does not affect the other changes in its command.

use std::sync::Arc;

use super::CatalogState;
use crate::{
    access::acl::namespace::{reserve, share},
    catalog::{
        CHANGES_PER_UPDATE_MAX, CheckOutputs, CheckStatus, Definition, INSTANCES_MAX, INSTANCES_PER_AGENT_MAX,
        INSTANCES_PER_SERVICE_MAX, Instance, InstanceChange, InstanceKey, NODES_PER_COMMAND_MAX, NodeResult,
        NodeUpdate, StoredInstance, is_usable_address,
    },
    outcome::{Outcome, Rejection},
    spiffe::Name,
    state::{AccessState, ApplyContext, ClusterState, check},
};

impl CatalogState {
    pub(in crate::state) fn update_instances(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        access: &AccessState,
        updates: &[NodeUpdate],
    ) -> Result<Outcome, Rejection> {
        check::at_most("nodes in one command", updates.len(), NODES_PER_COMMAND_MAX)?;
        for update in updates {
            check::at_most("changes to the instances of one node", update.changes.len(), CHANGES_PER_UPDATE_MAX)?;
        }

        let results = updates.iter().map(|update| self.apply_update(change, cluster, access, update));
        Ok(Outcome::InstancesUpdated(results.collect()))
    }

    fn apply_update(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        access: &AccessState,
        update: &NodeUpdate,
    ) -> NodeResult {
        let is_current_agent = cluster.agent(&update.node).is_some_and(|agent| agent.public_key == update.agent_key);
        if !is_current_agent || update.based_on != self.node_revision(&update.node) {
            return NodeResult::Outdated;
        }

        let changed = update.changes.iter().filter_map(|changed| self.instance(&update.node, &changed.key()));
        let mesh_services: Vec<_> =
            changed.filter_map(|stored| stored.instance.definition.mesh_service()).cloned().collect();

        let mut has_changed = false;
        let mut refused = Vec::new();
        for instance_change in &update.changes {
            match self.apply_change(change, access, update, instance_change) {
                Ok(has_effect) => has_changed |= has_effect,
                Err(rejection) => refused.push((instance_change.key(), rejection)),
            }
        }

        if has_changed {
            self.advance_node(change, &update.node, update.address);
            self.record_emptied(change, cluster, mesh_services, None);
        }
        self.set_address(change, &update.node, update.address);
        self.set_disconnected_at(change, &update.node, None);

        NodeResult::Applied { revision: self.node_revision(&update.node), refused }
    }

    /// Returns whether the change had an effect.
    fn apply_change(
        &mut self,
        change: &mut ApplyContext,
        access: &AccessState,
        update: &NodeUpdate,
        instance_change: &InstanceChange,
    ) -> Result<bool, Rejection> {
        let node = &update.node;

        match instance_change {
            InstanceChange::Put(instance) => {
                check_reported_instance(update, instance)?;
                self.check_instance(access, node, &instance.definition)?;
                Ok(self.put_instance(change, node, Instance::clone(instance)))
            }
            InstanceChange::SetStatuses(key, statuses) => {
                let instance = self.with_statuses(node, key, statuses)?;
                Ok(self.put_instance(change, node, instance))
            }
            InstanceChange::Remove(key) => Ok(self.delete_instance(change, node, key)),
            InstanceChange::SetOutputs(key, outputs) => self.set_outputs(change, node, key, outputs),
        }
    }

    /// Returns whether the outputs differed from the stored ones.
    fn set_outputs(
        &mut self,
        change: &mut ApplyContext,
        node: &Name,
        key: &InstanceKey,
        outputs: &CheckOutputs,
    ) -> Result<bool, Rejection> {
        if !outputs.is_bounded() {
            return Err(check::invalid("the output of the checks", "it is too long"));
        }

        // An earlier change in the same update may have been refused.
        let Some(stored) = self.instance(node, key) else { return Ok(false) };
        if self.check_outputs(node, key).unwrap_or(&CheckOutputs::default()) == outputs {
            return Ok(false);
        }

        self.touch_services(change, stored);
        if outputs.is_empty() {
            self.outputs.remove(&(node.clone(), key.clone()));
        } else {
            self.outputs.insert((node.clone(), key.clone()), Arc::new(outputs.clone()));
        }
        Ok(true)
    }

    /// Returns a copy of a stored instance whose checks have these statuses.
    fn with_statuses(&self, node: &Name, key: &InstanceKey, statuses: &[CheckStatus]) -> Result<Instance, Rejection> {
        let stored = self.instance(node, key).ok_or_else(|| check::not_found("the instance"))?;
        let check_count = stored.instance.checks.len();
        if statuses.len() != check_count {
            let reason = format!("it has {} statuses for {check_count} checks", statuses.len());
            return Err(check::invalid("the health report", reason));
        }

        let mut instance = stored.instance.clone();
        for (health_check, status) in instance.checks.iter_mut().zip(statuses) {
            health_check.status = *status;
        }
        Ok(instance)
    }

    /// Returns whether the instance differed from the stored one.
    fn put_instance(&mut self, change: &mut ApplyContext, node: &Name, instance: Instance) -> bool {
        let former = self.instance(node, &instance.definition.key());
        if former.is_some_and(|former| former.instance == instance) {
            return false;
        }

        let created = former.map_or(change.revision(), |former| former.created);
        let stored = Arc::new(StoredInstance { node: node.clone(), instance, created, modified: change.revision() });

        if let Some(replaced) = self.insert(stored.clone()) {
            self.touch_services(change, &replaced);
        }
        self.touch_services(change, &stored);
        true
    }

    /// Returns whether the instance existed. The caller must update the node's record.
    pub(super) fn delete_instance(&mut self, change: &mut ApplyContext, node: &Name, key: &InstanceKey) -> bool {
        let Some(removed) = self.remove(node, key) else { return false };

        self.touch_services(change, &removed);
        true
    }

    /// Checks the namespace, and each limit that the instance does not count towards yet.
    pub(in crate::state) fn check_instance(
        &self,
        access: &AccessState,
        node: &Name,
        definition: &Definition,
    ) -> Result<(), Rejection> {
        let key = definition.key();
        access.check_namespace(key.namespace.as_str())?;

        let former = self.instance(node, &key).map(|stored| &stored.instance.definition);
        if former.is_none() {
            self.check_capacity(node, &key.namespace)?;
        }

        let service = &definition.service;
        if former.is_none_or(|former| former.service != *service) {
            let what = format!("instances of the service `{service}`");
            check::has_capacity(&what, self.by_service.count(service), INSTANCES_PER_SERVICE_MAX)?;
        }

        if let Some(service) = definition.mesh_service()
            && former.and_then(Definition::mesh_service) != Some(service)
        {
            let what = format!("instances that accept mTLS for the service `{service}`");
            check::has_capacity(&what, self.by_mesh_service.count(service), INSTANCES_PER_SERVICE_MAX)?;
        }
        Ok(())
    }

    fn check_capacity(&self, node: &Name, namespace: &Name) -> Result<(), Rejection> {
        let on_node = format!("instances on the node `{node}`");
        check::has_capacity(&on_node, self.by_node.count(node), INSTANCES_PER_AGENT_MAX)?;

        if namespace.is_default() {
            return check::has_capacity("instances in this datacenter", self.instance_count(), INSTANCES_MAX);
        }

        let in_namespace = format!("instances in the namespace `{namespace}` (its share of the datacenter's limit)");
        check::has_capacity(&in_namespace, self.namespace_counts.get(namespace), share(INSTANCES_MAX))?;

        let outside_reserve = "instances in this datacenter (the rest are reserved for the namespace `default`)";
        check::has_capacity(outside_reserve, self.instance_count(), INSTANCES_MAX - reserve(INSTANCES_MAX))
    }

    /// Returns whether an update registers an instance that is not stored yet.
    pub(in crate::state) fn adds_instance(&self, update: &NodeUpdate) -> bool {
        let mut puts = update.changes.iter().filter(|change| matches!(change, InstanceChange::Put(_)));
        puts.any(|put| self.instance(&update.node, &put.key()).is_none())
    }
}

fn check_reported_instance(update: &NodeUpdate, instance: &Instance) -> Result<(), Rejection> {
    instance.validate_structure().map_err(|error| check::invalid("the instance", error.to_string()))?;

    let uses_node_address = instance.definition.mesh_service().is_some() && instance.definition.address.is_none();
    if uses_node_address && !is_usable_address(update.address) {
        let what = format!("the node's address {}", update.address);
        return Err(check::invalid(what, "proxies cannot connect to it; set the agent's `advertise.address`"));
    }
    Ok(())
}
