//! Bounds how long the leaves under a retired root can stay valid, in this datacenter and in the others.

use super::RootsState;
use crate::{
    id::KeyId,
    outcome::WatchKey,
    roots::{
        root::Root,
        rotation::{CLOCK_SKEW, Fence},
    },
    spiffe::Name,
    state::{ApplyContext, ClusterState, IssuanceState, RootDependency},
    time::Timestamp,
};

impl RootsState {
    /// Returns the record written when this datacenter stopped issuing under a root. It holds the expiry of the last
    /// leaf under that root.
    pub fn fence_of(&self, root: &KeyId) -> Option<&Fence> {
        self.fences.get(root)
    }

    /// Moves the fence of each selected root back to `to`, if every remaining leaf under that root is revoked.
    pub(in crate::state) fn release_fences(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        to: Timestamp,
        select: impl Fn(&KeyId) -> bool,
    ) {
        let is_released = |fence: &&Fence| {
            let is_candidate =
                select(&fence.root) && fence.last_not_after > to && !self.unlogged_roots.contains(&fence.root);
            let root = self.mesh.find(&fence.root).filter(|_| is_candidate);
            let revoked = root.map_or(0, |root| issuance.revoked_leaves_under(cluster, &root.material.id));
            root.is_some_and(|root| {
                revoked > 0 && revoked == issuance.leaves_under(cluster, &root.material.id).unexpired
            })
        };

        for fence in Vec::from_iter(self.fences.values().filter(is_released).copied()) {
            self.fences.insert(fence.root, Fence { last_not_after: to, ..fence });
            change.touch(WatchKey::Rotation);
        }
    }

    /// Records the expiry of the last leaf under a root when issuance switches away from that root. Leaves that are not
    /// in the issuance log are assumed to be valid for one more `LeafCertTTL`.
    pub(super) fn record_fence(
        &mut self,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        root: &Root,
        activation: u64,
    ) {
        let root = root.material.id;
        let last_not_after = issuance.leaves_under(cluster, &root).last_not_after.max(self.fenced_until(&root));

        let unlogged = self.unlogged_roots.contains(&root).then(|| self.latest_leaf_expiry(cluster.now()));
        let last_not_after = last_not_after.max(unlogged.unwrap_or_default());
        self.fences.insert(root, Fence { root, activation, last_not_after });
    }

    pub(in crate::state) fn remote_root_dependency(
        &self,
        issuance: &IssuanceState,
        name: &Name,
        root: &KeyId,
        now: Timestamp,
    ) -> Option<RootDependency> {
        let report =
            self.progress_reports.get(name).filter(|report| report.progress.activation == self.mesh.activation);
        if let Some(report) = report {
            let usage = report.progress.for_root(root)?;

            // A leaf cannot outlive its issuer, so cap the reported expiry at that of the issuers.
            let issuers = issuance.remote_issuers().filter(|issuer| issuer.datacenter == *name && issuer.root == *root);
            let issuer_expiry = issuers.map(|issuer| issuer.not_after).max().unwrap_or(usage.last_not_after);
            let until = usage.last_not_after.min(issuer_expiry).plus(CLOCK_SKEW);

            let has_leaves = usage.unexpired > 0 || usage.last_not_after > Timestamp::EPOCH;
            let datacenter = Some(name.clone());
            let unexpired = usage.unexpired;
            return (has_leaves && until >= now).then_some(RootDependency::Leaves { datacenter, unexpired, until });
        }

        let issuers = issuance.remote_issuers().filter(|issuer| issuer.datacenter == *name && issuer.root == *root);
        // Under an imported or restored root, the datacenter may have issuers that this primary has no record of.
        let unrecorded = self.mesh.find(root).filter(|_| self.unlogged_roots.contains(root));
        let expiries = issuers.map(|issuer| issuer.not_after).chain(unrecorded.map(|root| root.material.not_after));
        let until = expiries.max()?.plus(CLOCK_SKEW);
        (until >= now).then(|| RootDependency::NoFence { datacenter: name.clone(), until })
    }

    /// Returns the expiry in a root's fence, or the epoch if it has none.
    pub(in crate::state) fn fenced_until(&self, root: &KeyId) -> Timestamp {
        self.fences.get(root).map_or(Timestamp::EPOCH, |fence| fence.last_not_after)
    }
}
