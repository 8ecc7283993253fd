//! Tracks removed datacenters, whose issuers stay trusted until they expire, and the operator's decision on each.

use std::{cmp::Reverse, sync::Arc};

use uuid::Uuid;

use super::RevocationState;
use crate::{
    id::KeyId,
    outcome::{Rejection, WatchKey},
    revocation::{
        REASON_BYTES_MAX,
        exposure::{
            CROSS_SIGNATURES_MAX, REMOVED_DATACENTERS_MAX, RemovalDecision, RemovedDatacenter, SHARED_ISSUERS_MAX,
        },
    },
    roots::root::ROOTS_MAX,
    spiffe::Name,
    state::{ApplyContext, ClusterState, RootsState, check},
    text::redacted::Redacted,
};

impl RevocationState {
    /// Returns a revoked datacenter that can sign under this root.
    pub fn revoked_datacenter_under(&self, cluster: &ClusterState, root: &KeyId) -> Option<&RemovedDatacenter> {
        let is_revoked = |removed: &&RemovedDatacenter| matches!(removed.decision, RemovalDecision::Revoked(_));
        let removals = self.removed_datacenters.iter().filter(|_| cluster.primary().is_none());
        removals.filter(is_revoked).find(|removed| removed.roots.contains(root))
    }

    pub(in crate::state) fn push_removal(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        removal: RemovedDatacenter,
    ) {
        let mut removals = self.unexpired_removals(cluster);
        if removals.len() >= REMOVED_DATACENTERS_MAX {
            let is_open = |removed: &RemovedDatacenter| {
                removed.decision != RemovalDecision::Dismissed && roots.is_still_trusted(cluster, removed)
            };
            removals.remove(removals.iter().position(|removed| !is_open(removed)).unwrap_or_default());
        }

        removals.push(removal);
        self.removed_datacenters = Arc::new(removals);
        change.touch(WatchKey::RevokedIssuers);
    }

    /// Deletes the removal record of a cluster that has joined again. The response to a revocation continues, but no
    /// longer concerns that member.
    pub(in crate::state) fn forget_removal(&mut self, change: &mut ApplyContext, cluster: Uuid) {
        if self.removed_datacenters.iter().any(|removed| removed.cluster == Some(cluster)) {
            Arc::make_mut(&mut self.removed_datacenters).retain_mut(|removed| {
                let has_rejoined = removed.cluster.take_if(|id| *id == cluster).is_some();
                !has_rejoined || matches!(removed.decision, RemovalDecision::Revoked(_))
            });
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Returns the removed datacenters in the form that other datacenters receive.
    pub(in crate::state) fn shared_removals(&self) -> Vec<RemovedDatacenter> {
        let mut removals = self.removed_datacenters.to_vec();
        for removed in &mut removals {
            removed.issuers.sort_by_key(|issuer| Reverse(issuer.not_after));
            removed.issuers.truncate(SHARED_ISSUERS_MAX);
        }
        removals
    }

    pub(in crate::state) fn replicate_removals(&mut self, change: &ApplyContext, removals: &[RemovedDatacenter]) {
        let with_own_revision = |new: &RemovedDatacenter| {
            let own = self.find_removal(new);
            RemovedDatacenter { created: own.map_or(change.revision(), |own| own.created), ..new.clone() }
        };
        self.removed_datacenters = Arc::new(removals.iter().map(with_own_revision).collect());
    }

    /// Records a decision on every removed datacenter with this name, and returns their records. A revocation is final.
    pub(in crate::state) fn decide_removal(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        name: &Name,
        decision: &RemovalDecision,
    ) -> Result<Vec<RemovedDatacenter>, Rejection> {
        cluster.require_primary("the list of datacenters")?;
        let found =
            Vec::from_iter(self.unexpired_removals(cluster).into_iter().filter(|removed| removed.name == *name));
        if found.is_empty() {
            return Err(check::not_found(format!("the removed datacenter `{}`", Redacted::new(name.as_str()))));
        }

        for removed in Arc::make_mut(&mut self.removed_datacenters).iter_mut().filter(|removed| removed.name == *name) {
            if !matches!(removed.decision, RemovalDecision::Revoked(_)) {
                removed.decision = decision.clone();
            }
        }
        change.touch(WatchKey::Rotation);
        change.touch(WatchKey::RevokedIssuers);
        Ok(found)
    }

    /// Returns the recorded removals whose issuers may not have expired yet, oldest first.
    pub(in crate::state) fn unexpired_removals(&self, cluster: &ClusterState) -> Vec<RemovedDatacenter> {
        let cutoff = cluster.expiry_cutoff();
        self.removed_datacenters.iter().filter(|removed| removed.until >= cutoff).cloned().collect()
    }

    /// Like [`Self::unexpired_removals`], with the expired ones that are still stored.
    pub(in crate::state) fn all_removals(&self) -> &[RemovedDatacenter] {
        &self.removed_datacenters
    }

    /// Returns the own record of a removal that another datacenter has sent.
    pub(in crate::state) fn find_removal(&self, removal: &RemovedDatacenter) -> Option<&RemovedDatacenter> {
        self.removed_datacenters.iter().find(|own| is_same_removal(own, removal))
    }

    /// Stores the earlier removals when the datacenter is raised to feature level 4.
    pub(in crate::state) fn start_recording_removals(
        &mut self,
        change: &mut ApplyContext,
        removals: Vec<RemovedDatacenter>,
    ) {
        self.removed_datacenters = Arc::new(removals);
        change.touch(WatchKey::RevokedIssuers);
    }
}

fn is_same_removal(one: &RemovedDatacenter, other: &RemovedDatacenter) -> bool {
    (&one.name, one.cluster, one.until) == (&other.name, other.cluster, other.until)
}

pub(in crate::state) fn check_shared_removal(removed: &RemovedDatacenter) -> Result<(), Rejection> {
    check::at_most("issuers of a removed datacenter", removed.issuers.len(), SHARED_ISSUERS_MAX)?;
    check::at_most("roots of a removed datacenter", removed.roots.len(), CROSS_SIGNATURES_MAX + ROOTS_MAX)?;
    match &removed.decision {
        RemovalDecision::Revoked(reason) => check::text("the revocation reason", reason, REASON_BYTES_MAX),
        RemovalDecision::Pending | RemovalDecision::Dismissed => Ok(()),
    }
}
