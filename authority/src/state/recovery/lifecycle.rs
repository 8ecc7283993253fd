//! What a recovery, a promotion, a reattachment, the removal of a datacenter and the deletion of a namespace do to each
//! table. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use super::RecoveryState;
use crate::{
    levels::{TAKEOVER, TAKEOVER_REPAIRS, readers::Reader},
    state::{ClusterState, FederationState},
};

impl RecoveryState {
    /// Prepares the takeover. The feature level must already be that of the recovered server.
    pub(in crate::state) fn on_recover(&mut self, cluster: &ClusterState, federation: &FederationState) {
        let Self {
            staged_restore,
            awaited_handbacks,
            has_handback_hold,
            // The new takeover replaces the current one, and remembers its lost servers.
            takeover: _,
            former_takeovers: _,
            // An interrupted reattachment continues.
            former_position: _,
        } = self;

        staged_restore.clear();
        *has_handback_hold = cluster.supports(TAKEOVER_REPAIRS);

        // A backup from just after a promotion already awaits secondaries whose level it does not know.
        if cluster.primary().is_none() {
            for secondary in federation.datacenters() {
                if cluster.level_of(&Reader::Datacenter(secondary.name.clone(), secondary.cluster)) >= TAKEOVER {
                    awaited_handbacks.insert(secondary.name.clone());
                }
            }
        }
    }

    pub(in crate::state) fn on_promote(&mut self, federation: &FederationState) {
        let Self {
            awaited_handbacks,
            former_position,
            // The new takeover replaces the current one, and remembers its lost servers.
            takeover: _,
            former_takeovers: _,
            // The hold of an earlier recovery is released at the end of this log entry.
            has_handback_hold: _,
            // A restore is validated when it is committed.
            staged_restore: _,
        } = self;

        *former_position = None;
        *awaited_handbacks = federation.datacenter_names().cloned().collect();
    }
}
