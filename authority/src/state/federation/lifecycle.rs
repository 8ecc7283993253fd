//! Updates the tables after a recovery, a promotion, a reattachment, the removal of a datacenter or the deletion of a
//! namespace. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use std::sync::Arc;

use super::FederationState;
use crate::{
    federation::{Cursor, Datacenter, ReplicationProgress, Table},
    outcome::WatchKey,
    state::{ApplyContext, commands::reattachment::Reattachment},
    time::Timestamp,
};

impl FederationState {
    pub(in crate::state) fn on_recover(&mut self) {
        let Self {
            federation_tokens,
            // The other datacenters and trust domains still exist.
            datacenters: _,
            servers_of: _,
            federated_bundles: _,
            forbidden_promotions: _,
            replaced_server_cas: _,
            // Replication resumes from the backup.
            replication_progress: _,
        } = self;

        // These may have been used since the backup.
        federation_tokens.clear();
    }

    pub(in crate::state) fn on_promote(&mut self) {
        let Self {
            replication_progress,
            // The replicas become the originals. The promotion then removes the former primary.
            datacenters: _,
            servers_of: _,
            federated_bundles: _,
            forbidden_promotions: _,
            // A secondary has none.
            replaced_server_cas: _,
            federation_tokens: _,
        } = self;

        replication_progress.clear();
    }

    pub(in crate::state) fn on_reattach(&mut self, change: &mut ApplyContext, reattachment: &Reattachment) {
        let Self {
            datacenters,
            servers_of,
            federation_tokens,
            replication_progress,
            replaced_server_cas,
            // The full resync replaces these.
            forbidden_promotions: _,
            federated_bundles: _,
        } = self;

        if reattachment.was_primary {
            federation_tokens.clear();
        }

        for (table, progress) in replication_progress.clone() {
            // The staleness limits keep counting from the last contact with the former primary.
            let last_sync = if table == Table::Datacenters { Timestamp::EPOCH } else { progress.last_contact };
            replication_progress
                .insert(table, ReplicationProgress { cursor: Cursor::default(), last_contact: last_sync });
        }
        change.touch(WatchKey::Replication);

        datacenters.clear();
        servers_of.clear();
        *replaced_server_cas = Arc::default();
        self.add_primary(change, reattachment.primary);
    }

    pub(in crate::state) fn on_remove_datacenter(&mut self, change: &mut ApplyContext, removed: &Datacenter) {
        let Self {
            datacenters,
            servers_of,
            replaced_server_cas,
            // A reattachment can require a removal, which must not allow the promotion.
            forbidden_promotions: _,
            // A used token cannot admit the datacenter again. An unused one may be meant for its replacement.
            federation_tokens: _,
            // These do not refer to a secondary.
            replication_progress: _,
            federated_bundles: _,
        } = self;

        datacenters.remove(&removed.name);
        servers_of.remove(&removed.name);
        Arc::make_mut(replaced_server_cas).retain(|server| server.cluster != removed.cluster);
        change.touch(WatchKey::Datacenters);
    }

    pub(in crate::state) fn on_delete_namespace(&mut self) {
        let Self {
            // Datacenters and trust domains belong to no namespace.
            forbidden_promotions: _,
            replaced_server_cas: _,
            datacenters: _,
            servers_of: _,
            federation_tokens: _,
            replication_progress: _,
            federated_bundles: _,
        } = self;
    }
}
