//! Updates the tables after a recovery, a promotion, a reattachment, the removal of a datacenter or the deletion of a
//! namespace. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use std::{collections::BTreeSet, sync::Arc};

use super::RecoveryState;
use crate::{
    federation::Datacenter,
    levels::readers::Reader,
    recovery::{
        switchover::SwitchoverPhase,
        takeover::{LostServers, ReplicaPosition, Takeover},
    },
    state::{
        ApplyContext, ClusterState, FederationState,
        commands::reattachment::Reattachment,
        replay::{TAKEOVER, TAKEOVER_REPAIRS},
    },
};

impl RecoveryState {
    /// Prepares the takeover. The feature level must already be that of the recovered server.
    pub(in crate::state) fn on_recover(&mut self, cluster: &ClusterState, federation: &FederationState) {
        let Self {
            switchover,
            staged_restore,
            awaited_handbacks,
            has_handback_hold,
            // The new takeover replaces the current one, and remembers its lost servers.
            takeover: _,
            former_takeovers: _,
            // An interrupted reattachment continues.
            former_position: _,
            former_copy: _,
            has_replication_hold: _,
            lossy_resync: _,
            unverified_copy: _,
            // A stale primary must not outrank its successor, so a recovery appends no epoch.
            history: _,
            primary_succession_key: _,
            promotion_certificate: _,
            // The caller replaces this.
            rollback: _,
            // These facts still hold.
            primary_rollback: _,
            declined_switchover: _,
            spent_tokens: _,
            lost_changes: _,
            unlisted_lost_changes: _,
        } = self;

        // A recovered target may lack writes that it had replicated, so it must not be promoted.
        switchover.take_if(|switchover| switchover.phase < SwitchoverPhase::Fenced);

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
            switchover,
            awaited_handbacks,
            former_position,
            former_copy,
            has_replication_hold,
            lossy_resync,
            unverified_copy,
            promotion_certificate,
            primary_rollback,
            // The caller appends an epoch.
            history: _,
            // The certificate of this promotion is verified with it.
            primary_succession_key: _,
            // These facts still hold.
            rollback: _,
            declined_switchover: _,
            spent_tokens: _,
            lost_changes: _,
            unlisted_lost_changes: _,
            // The new takeover replaces the current one, and remembers its lost servers.
            takeover: _,
            former_takeovers: _,
            // The hold of an earlier recovery is released at the end of this log entry.
            has_handback_hold: _,
            // A restore is validated when it is committed.
            staged_restore: _,
        } = self;

        *switchover = None;
        *former_position = None;
        *former_copy = None;
        *has_replication_hold = false;
        *lossy_resync = None;
        *unverified_copy = None;
        *promotion_certificate = None;
        *primary_rollback = None;
        *awaited_handbacks = federation.datacenter_names().cloned().collect();
    }

    /// `cluster` and `federation` must still describe the former primary.
    pub(in crate::state) fn on_reattach(
        &mut self,
        change: &ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        reattachment: &Reattachment,
    ) {
        // A datacenter that has never replicated from its former primary has a position in an even earlier log.
        let former = cluster.primary().and_then(|name| federation.datacenter(name)).map(|former| former.cluster);
        let has_skipped_primary = former != Some(reattachment.primary.cluster)
            && reattachment.copy.as_ref().is_some_and(|copy| former != Some(copy.cluster));

        let is_comparable = reattachment.is_successor && !has_skipped_primary;
        let position = if is_comparable { self.replica_position(federation) } else { ReplicaPosition::default() };

        let Self {
            switchover,
            former_position,
            former_copy,
            primary_succession_key,
            promotion_certificate,
            rollback,
            primary_rollback,
            // The caller decides whether the new primary continues it.
            history: _,
            // The tables are resynchronized from the new primary instead.
            lossy_resync: _,
            unverified_copy: _,
            // These facts still hold.
            has_replication_hold: _,
            declined_switchover: _,
            spent_tokens: _,
            lost_changes: _,
            unlisted_lost_changes: _,
            // The calls below update these.
            takeover: _,
            former_takeovers: _,
            // A former primary has already removed its secondaries.
            awaited_handbacks: _,
            // The hold ends with the takeover, or when the new primary's roots arrive.
            has_handback_hold: _,
            // A restore is validated when it is committed.
            staged_restore: _,
        } = self;

        *switchover = None;
        *former_position = Some(position);
        *former_copy = reattachment.copy.clone().map(Arc::new);
        *primary_succession_key = None;
        *promotion_certificate = None;
        *primary_rollback = None;

        // This datacenter's log no longer has a copy elsewhere that it could await.
        if let Some(rollback) = rollback {
            Arc::make_mut(rollback).position = None;
        }

        if reattachment.was_primary {
            self.retire_takeover(cluster);
        }

        // This datacenter must fence its former primary if it is promoted later.
        if let Some(former) = cluster.primary().and_then(|name| federation.datacenter(name))
            && reattachment.is_successor
            && former.cluster != reattachment.primary.cluster
        {
            let takeover = Takeover {
                lost: LostServers::Primary(former.name.clone(), former.cluster),
                addresses: former.wan_addresses.clone(),
                at: change.now,
                revision: change.revision(),
                roots: BTreeSet::new(),
                position: ReplicaPosition::default(),
                is_dismissed: false,
            };
            self.remember_lost_servers(cluster, Arc::new(takeover));
        }
    }

    pub(in crate::state) fn on_remove_datacenter(&mut self, removed: &Datacenter) {
        let Self {
            switchover,
            awaited_handbacks,
            rollback,
            // A removal does not change the past.
            history: _,
            declined_switchover: _,
            // A lost primary is fenced even after its removal.
            takeover: _,
            former_takeovers: _,
            // The hold is released at the end of this log entry if no handback remains.
            has_handback_hold: _,
            // These do not refer to a secondary.
            staged_restore: _,
            former_position: _,
            former_copy: _,
            has_replication_hold: _,
            lossy_resync: _,
            unverified_copy: _,
            lost_changes: _,
            unlisted_lost_changes: _,
            primary_succession_key: _,
            promotion_certificate: _,
            spent_tokens: _,
            primary_rollback: _,
        } = self;

        awaited_handbacks.remove(&removed.name);
        if let Some(rollback) = rollback {
            Arc::make_mut(rollback).secondaries.remove(&removed.name);
        }
        switchover.take_if(|switchover| switchover.id.to == removed.name);
    }

    pub(in crate::state) fn on_delete_namespace(&mut self) {
        let Self {
            // A restore cannot write into a deleted namespace.
            staged_restore: _,
            // A takeover concerns the whole datacenter.
            takeover: _,
            switchover: _,
            former_takeovers: _,
            awaited_handbacks: _,
            has_handback_hold: _,
            former_position: _,
            declined_switchover: _,
            history: _,
            primary_succession_key: _,
            promotion_certificate: _,
            spent_tokens: _,
            rollback: _,
            primary_rollback: _,
            former_copy: _,
            has_replication_hold: _,
            lossy_resync: _,
            unverified_copy: _,
            lost_changes: _,
            unlisted_lost_changes: _,
        } = self;
    }
}
