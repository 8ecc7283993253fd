//! Keeps the members of the federation while a switchover changes their roles.

use std::sync::Arc;

use super::FederationState;
use crate::{
    federation::{Datacenter, ReplicationProgress, Table},
    outcome::WatchKey,
    state::ApplyContext,
    time::Timestamp,
};

impl FederationState {
    pub(in crate::state) fn put_secondary(&mut self, change: &mut ApplyContext, datacenter: &Datacenter) {
        let secondary = Datacenter { is_primary: false, modified: change.revision(), ..datacenter.clone() };

        self.datacenters.insert(secondary.name.clone(), Arc::new(secondary));
        change.touch(WatchKey::Datacenters);
    }

    /// Adds the members that a reattachment has deleted, so that they can connect before the next replication.
    pub(in crate::state) fn restore_members(&mut self, change: &mut ApplyContext, before: &Self) {
        for member in before.datacenters() {
            if self.datacenters().all(|known| known.name != member.name && known.cluster != member.cluster) {
                self.put_secondary(change, member);
            }

            if self.datacenter(&member.name).is_some_and(|known| known.cluster == member.cluster)
                && let Some(servers) = before.servers_of(&member.name)
            {
                self.servers_of.insert(member.name.clone(), servers.clone());
            }
        }
    }

    /// Starts the staleness limits of a former primary at `fenced_at`, when its tables were last authoritative.
    pub(in crate::state) fn start_staleness_limits(&mut self, fenced_at: Timestamp) {
        for table in [Table::Ca, Table::Tokens] {
            self.replication_progress
                .insert(table, ReplicationProgress { last_contact: fenced_at, ..ReplicationProgress::default() });
        }
    }
}
