//! Applies the primary's list of datacenters in a secondary.

use std::sync::Arc;

use super::{FederationState, datacenters::check_roots_and_addresses};
use crate::{
    federation::{DATACENTERS_MAX, Datacenter, KnownDatacenter},
    outcome::{Rejection, WatchKey},
    state::{ApplyContext, ClusterState, check},
};

impl FederationState {
    pub(in crate::state) fn check_datacenters(
        &self,
        cluster: &ClusterState,
        datacenters: &[&Datacenter],
    ) -> Result<(), Rejection> {
        check::at_most("datacenters", datacenters.len(), DATACENTERS_MAX + 1)?;

        let primary = cluster.primary().and_then(|name| self.datacenters.get(name));
        let is_listed = |primary: &Arc<Datacenter>| {
            datacenters
                .iter()
                .any(|other| other.is_primary && other.name == primary.name && other.cluster == primary.cluster)
        };
        if !primary.is_some_and(is_listed) || datacenters.iter().filter(|other| other.is_primary).count() != 1 {
            return Err(check::invalid(
                "the primary's list of datacenters",
                "the list must contain exactly one primary, which must be this datacenter's primary",
            ));
        }

        datacenters.iter().try_for_each(|other| check_roots_and_addresses(&other.server_roots, &other.wan_addresses))
    }

    pub(in crate::state) fn replicate_datacenters(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        datacenters: &[&Datacenter],
    ) {
        let own = cluster.identity().map(|identity| identity.id);
        let others = datacenters.iter().copied().filter(|other| Some(other.cluster) != own);
        let others: Vec<&Datacenter> = others.collect();

        let removed: Vec<_> =
            self.datacenters.keys().filter(|name| others.iter().all(|other| other.name != **name)).cloned().collect();
        for name in removed {
            self.datacenters.remove(&name);
            self.servers_of.remove(&name);
            change.touch(WatchKey::Datacenters);
        }

        for received in others {
            let found = self.datacenters.get(&received.name).cloned();
            let mut other = Datacenter::clone(received);
            other.created = found.as_ref().map_or(change.revision(), |found| found.created);
            other.modified = found.as_ref().map_or(change.revision(), |found| found.modified);
            other.joined_at = found.as_ref().map_or(change.now, |found| found.joined_at);

            if found.as_deref() != Some(&other) {
                other.modified = change.revision();
                self.datacenters.insert(other.name.clone(), Arc::new(other));
                change.touch(WatchKey::Datacenters);
            }
        }
    }

    pub(in crate::state) fn replicate_servers(&mut self, change: &mut ApplyContext, known: &[KnownDatacenter]) {
        for KnownDatacenter { datacenter, servers } in known {
            let name = &datacenter.name;
            let found = self.servers_of.get(&datacenter.name);
            if found == servers.as_ref() || !self.datacenters.contains_key(name) {
                continue;
            }

            match servers {
                Some(servers) => self.servers_of.insert(name.clone(), servers.clone()),
                None => self.servers_of.remove(name),
            };
            change.touch(WatchKey::Datacenters);
        }
    }
}
