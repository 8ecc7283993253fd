//! Tracks how far a secondary has replicated each of the primary's tables.

use uuid::Uuid;

use super::FederationState;
use crate::{
    federation::{Cursor, ReplicationProgress, ReplicationUpdate, Table},
    outcome::{Rejection, WatchKey},
    state::{ApplyContext, ClusterState, check},
    time::Timestamp,
};

impl FederationState {
    /// Returns a secondary's replication progress for one of the primary's tables.
    pub fn replication_progress(&self, table: Table) -> ReplicationProgress {
        self.replication_progress.get(&table).copied().unwrap_or_default()
    }

    pub(in crate::state) fn check_primary_cluster(
        &self,
        cluster: &ClusterState,
        cluster_id: &Uuid,
    ) -> Result<(), Rejection> {
        let Some(name) = cluster.primary() else {
            return Err(check::invalid("the replicated data", "this datacenter is the primary"));
        };

        match self.datacenters.get(name) {
            Some(primary) if primary.cluster == *cluster_id => Ok(()),
            _ => Err(check::invalid(
                format!("the data replicated from cluster {cluster_id}"),
                "the cluster is not the primary datacenter",
            )),
        }
    }

    /// Limits the time of each table's last synchronization to `now`.
    pub(in crate::state) fn clamp_sync_times(&mut self, now: Timestamp) {
        for (table, progress) in self.replication_progress.clone() {
            self.replication_progress
                .insert(table, ReplicationProgress { last_contact: progress.last_contact.min(now), ..progress });
        }
    }

    /// Resets the replication cursors, which forces a full resync.
    pub(in crate::state) fn restart_replication(&mut self) {
        for (table, progress) in self.replication_progress.clone() {
            self.replication_progress.insert(table, ReplicationProgress { cursor: Cursor::default(), ..progress });
        }
    }

    /// Checks that an update comes from the primary, and continues at the cursor of its table.
    pub(in crate::state) fn check_next_update(
        &self,
        cluster: &ClusterState,
        update: &ReplicationUpdate,
    ) -> Result<(), Rejection> {
        let ReplicationUpdate { primary, table, from, .. } = update;
        self.check_primary_cluster(cluster, primary)?;

        let cursor = self.replication_progress(*table).cursor;
        if cursor == *from {
            return Ok(());
        }

        // The cursor's revision does not advance during a full resync, so equal revisions mean that the cursors are at
        // different pages of the resync.
        let what = if from.revision == cursor.revision {
            format!("the resync position in the replicated table `{table}`")
        } else {
            format!("the replicated table `{table}`")
        };
        Err(Rejection::Conflict { what, expected: from.revision, found: cursor.revision })
    }

    pub(in crate::state) fn advance_cursor(&mut self, change: &mut ApplyContext, update: &ReplicationUpdate) {
        // Only a complete update counts as being in sync. After a partial one, the remainder may still delete a token.
        let last_sync = if update.is_all { change.now } else { self.replication_progress(update.table).last_contact };

        self.replication_progress
            .insert(update.table, ReplicationProgress { cursor: update.to, last_contact: last_sync });
        change.touch(WatchKey::Replication);
    }
}
