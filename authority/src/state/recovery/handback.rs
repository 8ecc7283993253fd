//! Tracks which secondaries must still hand back their records, and the positions that order their copies.

use std::sync::Arc;

use super::RecoveryState;
use crate::{
    federation::Table,
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    recovery::takeover::{LostServers, ReplicaPosition, Takeover},
    revocation::tombstone::Lineage,
    roots::root::{Ca, Root, RootPhase},
    spiffe::Name,
    state::{ApplyContext, ClusterState, FederationState, RevocationState, RootsState, check},
};

impl RecoveryState {
    /// Returns the secondaries that must hand back their records before they may replicate from this primary.
    pub fn awaited_handbacks(&self) -> impl Iterator<Item = &Name> {
        self.awaited_handbacks.iter()
    }

    pub fn awaits_handback(&self, datacenter: &Name) -> bool {
        self.awaited_handbacks.contains(datacenter)
    }

    /// Returns whether this datacenter has switched to another primary and has not replicated its tokens yet.
    pub const fn is_reattaching(&self) -> bool {
        self.former_position.is_some()
    }

    /// Returns whether this datacenter must not replicate before its new primary has requested the handback.
    pub const fn has_replication_hold(&self) -> bool {
        self.has_replication_hold
    }

    pub(in crate::state) const fn start_replication_hold(&mut self) {
        self.has_replication_hold = true;
    }

    pub(in crate::state) const fn end_replication_hold(&mut self) -> Outcome {
        self.has_replication_hold = false;
        Outcome::Done
    }

    pub(in crate::state) fn check_no_replication_hold(&self) -> Result<(), Rejection> {
        if !self.has_replication_hold {
            return Ok(());
        }

        let reason = "this datacenter must first hand back its records, and the primary has not requested them \
            yet. If this lasts, restart one server with a new federation token (docs/runbooks/reattach.md)";
        Err(check::invalid("the replicated data", reason))
    }

    /// Rejects revoking or tainting a retired root that a handback may need. The lost primary may have activated that
    /// root and revoked the active one, and no root would then be left to switch to.
    pub(crate) fn check_not_needed_by_handback(&self, roots: &RootsState, root: &Root) -> Result<(), Rejection> {
        let is_inherited = self.roots_of_lost_servers(roots).any(|root| root.phase == RootPhase::Active);
        let Some(name) = self.awaited_handbacks().next().filter(|_| is_inherited) else { return Ok(()) };

        let reason = format!(
            "datacenter `{name}` has not connected since this datacenter took over, and may use this root; connect or \
             remove that datacenter, or complete `carrack ca rotate` first"
        );
        Err(Rejection::WrongPhase { root: root.material.id, phase: root.phase.as_str().into(), reason })
    }

    /// Returns this secondary's position in the primary's log, or in the previous primary's log during a reattachment.
    pub(in crate::state) fn replica_position(&self, federation: &FederationState) -> ReplicaPosition {
        let revision = |table| federation.replication_progress(table).cursor.revision;
        self.former_position.unwrap_or(ReplicaPosition { ca: revision(Table::Ca), tokens: revision(Table::Tokens) })
    }

    /// Returns the history of the secondary's copy at `position`. It is meaningful only for a recovered primary, whose
    /// records have revisions of the same log. Without a known recovery, the copy descends from every earlier revision.
    pub(in crate::state) fn lineage_of_copy(
        &self,
        cluster: &ClusterState,
        revocation: &RevocationState,
        position: Revision,
    ) -> Lineage {
        let is_recovered = self.takeover.as_ref().is_some_and(|takeover| matches!(takeover.lost, LostServers::Own(_)));
        let identity = cluster.identity().filter(|_| is_recovered).map(|own| own.id);
        revocation.tombstones().lineage(identity.unwrap_or_default(), position)
    }

    /// Ends the hold once every secondary has handed back its records, or this secondary has the primary's roots.
    pub(in crate::state) fn release_hold_if_synced(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
    ) {
        let is_waiting = |takeover: &Arc<Takeover>| match cluster.primary() {
            Some(_) => federation.replication_progress(Table::Ca).last_contact < takeover.at,
            None => !self.awaited_handbacks.is_empty() && matches!(takeover.lost, LostServers::Own(_)),
        };
        if self.has_handback_hold
            && !self.takeover.as_ref().is_some_and(is_waiting)
            && !self.is_waiting_after_rollback(cluster, federation)
        {
            self.end_handback_hold(change);
        }
    }

    pub(in crate::state) fn end_handback_hold(&mut self, change: &mut ApplyContext) -> Outcome {
        if std::mem::take(&mut self.has_handback_hold) {
            change.touch(WatchKey::Cluster);
            change.touch(WatchKey::Roots(Ca::Mesh));
        }
        Outcome::Done
    }

    pub(in crate::state) fn await_handback(&mut self, datacenter: &Name) {
        self.awaited_handbacks.insert(datacenter.clone());
    }

    pub(in crate::state) fn complete_handback(&mut self, change: &mut ApplyContext, datacenter: &Name) {
        self.awaited_handbacks.remove(datacenter);
        if let Some(rollback) = &mut self.rollback {
            Arc::make_mut(rollback).secondaries.remove(datacenter);
        }

        change.touch(WatchKey::Datacenters);
    }

    /// Returns the revision of the takeover, if a secondary's tokens at `position` are no older than the inherited
    /// ones.
    pub(in crate::state) fn takeover_behind_tokens(&self, position: Revision) -> Option<Revision> {
        let takeover = self.takeover.as_ref()?;
        (position > Revision(0) && position >= takeover.position.tokens).then_some(takeover.revision)
    }

    /// Records that the primary has adopted the lost primary's CA table at `position`, so that it ignores older copies.
    pub(in crate::state) fn advance_ca_position(&mut self, position: Revision) {
        if let Some(takeover) = &mut self.takeover {
            Arc::make_mut(takeover).position.ca = position;
        }
    }

    /// Forgets the position in the former primary's log, once the new primary's tokens arrive.
    pub(in crate::state) fn complete_reattachment(&mut self) {
        self.former_position = None;
        self.former_copy = None;
    }

    pub const fn has_handback_hold(&self) -> bool {
        self.has_handback_hold
    }
}
