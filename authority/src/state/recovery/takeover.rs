//! Tracks a takeover until the lost servers can no longer sign.

use std::{collections::BTreeSet, sync::Arc};

use super::RecoveryState;
use crate::{
    id::KeyId,
    issuance::trust::FederatedBundle,
    outcome::{Outcome, WatchKey},
    recovery::takeover::{FORMER_TAKEOVERS_MAX, LostServers, ReplicaPosition, Takeover},
    roots::root::Root,
    state::{ApplyContext, ClusterState, FederationState, RootsState, replay::TAKEOVER_REPAIRS},
    time::Timestamp,
};

impl RecoveryState {
    pub const fn takeover(&self) -> Option<&Arc<Takeover>> {
        self.takeover.as_ref()
    }

    /// Returns the current takeover and the remembered earlier ones.
    pub fn takeovers(&self) -> impl Iterator<Item = &Arc<Takeover>> {
        self.takeover.iter().chain(self.former_takeovers.iter())
    }

    /// Returns the roots in the trust bundle under which the lost servers of a takeover can sign.
    pub fn roots_of_lost_servers<'a>(&'a self, roots: &'a RootsState) -> impl Iterator<Item = &'a Arc<Root>> {
        self.takeover.iter().flat_map(|takeover| &takeover.roots).filter_map(|id| roots.mesh().find(id))
    }

    /// Ends the current takeover, and remembers its lost servers.
    pub(super) fn retire_takeover(&mut self, cluster: &ClusterState) {
        if let Some(takeover) = self.takeover.take() {
            self.remember_lost_servers(cluster, takeover);
        }
    }

    pub(super) fn remember_lost_servers(&mut self, cluster: &ClusterState, takeover: Arc<Takeover>) {
        if cluster.supports(TAKEOVER_REPAIRS) {
            let takeovers = Arc::make_mut(&mut self.former_takeovers);
            takeovers.retain(|earlier| earlier.lost != takeover.lost);
            takeovers.insert(0, takeover);
            takeovers.truncate(FORMER_TAKEOVERS_MAX);
        }
    }

    pub(in crate::state) fn dismiss_lost_servers(&mut self, change: &mut ApplyContext) -> Outcome {
        for takeover in self.takeover.iter_mut().chain(Arc::make_mut(&mut self.former_takeovers)) {
            Arc::make_mut(takeover).is_dismissed = true;
            change.touch(WatchKey::Cluster);
        }
        Outcome::Done
    }

    /// Ends the takeover once the lost servers cannot sign under a trusted root, and every secondary has handed back
    /// its records.
    pub(in crate::state) fn expire_takeover(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        roots: &RootsState,
    ) {
        if let Some(position) = self.former_takeovers.iter().position(|former| federation.has_rejoined(&former.lost)) {
            Arc::make_mut(&mut self.former_takeovers).remove(position);
        }

        let Some(takeover) = self.takeover.as_ref().filter(|_| self.awaited_handbacks.is_empty()) else { return };
        if takeover.is_dismissed || self.roots_of_lost_servers(roots).next().is_none() {
            self.retire_takeover(cluster);
            change.touch(WatchKey::Cluster);
        }
    }

    /// Returns whether an operator has added `bundle` after the deletion of the version from `deleted`. A version from
    /// after the takeover is no evidence of that, because the leader refreshes bundles automatically.
    pub(in crate::state) fn was_added_again(&self, bundle: &FederatedBundle, deleted: Timestamp) -> bool {
        self.takeover.as_ref().is_some_and(|takeover| {
            bundle.created > takeover.revision || (deleted < bundle.received_at && bundle.received_at < takeover.at)
        })
    }

    /// Replaces the current takeover with a new one, which has no roots yet.
    pub(in crate::state) fn record_takeover(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        lost: LostServers,
        addresses: Vec<String>,
        position: ReplicaPosition,
    ) {
        self.retire_takeover(cluster);

        self.takeover = Some(Arc::new(Takeover {
            lost,
            addresses,
            at: change.now,
            revision: change.revision(),
            roots: BTreeSet::new(),
            position,
            is_dismissed: false,
        }));
        change.touch(WatchKey::Cluster);
    }

    /// Adds a root to the current takeover, and removes the roots that have left the trust bundle.
    pub(in crate::state) fn add_root_of_lost_servers(&mut self, roots: &RootsState, id: &KeyId) {
        let inherited = self.roots_of_lost_servers(roots).map(|root| root.material.id).chain([*id]).collect();

        if let Some(takeover) = &mut self.takeover {
            Arc::make_mut(takeover).roots = inherited;
        }
    }
}
