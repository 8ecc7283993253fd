//! Tracks removed datacenters, whose issuers stay trusted until they expire, and applies their revocation.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{ApplyContext, State, check};
use crate::{
    exposure::{
        CROSS_SIGNATURES_MAX, IssuerSummary, REMOVED_DATACENTERS_MAX, RemovalDecision, RemovedDatacenter,
        SHARED_ISSUERS_MAX,
    },
    id::{KeyId, Revision},
    levels::EXPOSURE,
    outcome::{Outcome, Rejection, WatchKey},
    redacted::Redacted,
    revocation::{REASON_BYTES_MAX, REVOKED_ISSUERS_MAX},
    root::ROOTS_MAX,
    spiffe::Name,
    time::Timestamp,
    trust::JWT_SVID_TTL_MAX,
};

impl State {
    /// Returns the removed datacenters that may still have unexpired issuers, oldest first. A secondary returns none,
    /// because it keeps its copies only for a takeover.
    pub fn removed_datacenters(&self) -> Vec<RemovedDatacenter> {
        if self.primary().is_some() {
            return Vec::new();
        }
        if !self.supports(EXPOSURE) {
            return self.unrecorded_removals();
        }
        self.unexpired_removals()
    }

    /// Returns the issuers of a removed datacenter that are still trusted and not revoked.
    pub fn accepted_issuers_of<'a>(&self, removed: &'a RemovedDatacenter) -> Vec<&'a IssuerSummary> {
        let (roots, cutoff) = (self.trusted_roots(), self.expiry_cutoff());
        let trusted = removed.issuers.iter().filter(|it| roots.contains(&it.root) && it.not_after >= cutoff);
        trusted.filter(|it| self.revoked_issuers().find(&it.id).is_none()).collect()
    }

    /// Returns whether a removed datacenter can sign certificates that verify against the trust bundle. `authorize`
    /// rejects them if their issuer is revoked, but other verifiers do not.
    pub fn is_still_trusted(&self, removed: &RemovedDatacenter) -> bool {
        !removed.roots.is_disjoint(&self.trusted_roots())
    }

    /// Returns a revoked datacenter that can sign under this root.
    pub fn revoked_datacenter_under(&self, root: &KeyId) -> Option<&RemovedDatacenter> {
        let is_revoked = |removed: &&RemovedDatacenter| matches!(removed.decision, RemovalDecision::Revoked(_));
        let all = self.removed_datacenters.iter().filter(|_| self.primary().is_none());
        all.filter(is_revoked).find(|removed| removed.roots.contains(root))
    }

    /// Derives the datacenters that were removed below feature level 4 from the issuers that they left behind.
    pub(super) fn unrecorded_removals(&self) -> Vec<RemovedDatacenter> {
        let names = self.remote_issuers().map(|issuer| &issuer.datacenter);
        let names = BTreeSet::from_iter(names.filter(|name| self.datacenter(name).is_none()));
        names.into_iter().take(REMOVED_DATACENTERS_MAX).map(|name| self.describe_removal(name, None)).collect()
    }

    fn describe_removal(&self, name: &Name, cluster: Option<Uuid>) -> RemovedDatacenter {
        let issuers = Vec::from_iter(self.trusted_issuers().into_iter().filter(|issuer| issuer.datacenter == *name));
        // Before its handback, a datacenter may have issuers under inherited roots that this primary has no record of.
        let inherited = self.roots_of_lost_servers().filter(|_| self.awaits_handback(name));
        let inherited = inherited.map(|root| (root.made.id, root.made.not_after));
        let (roots, expiries): (_, Vec<Timestamp>) =
            issuers.iter().map(|issuer| (issuer.root, issuer.not_after)).chain(inherited).unzip();
        let until = expiries.into_iter().fold(self.now().plus(JWT_SVID_TTL_MAX), Timestamp::max);
        let (name, created, decision) = (name.clone(), Revision(self.index), RemovalDecision::Pending);
        RemovedDatacenter { name, cluster, created, issuers, roots, until, decision }
    }

    /// Removes a datacenter at an operator's request, and records its issuers.
    pub(super) fn remove_and_record_datacenter(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
    ) -> Result<Outcome, Rejection> {
        let member = self.datacenter(name).filter(|_| self.supports(EXPOSURE));
        let removal = member.map(|member| self.describe_removal(name, Some(member.cluster)));
        self.remove_datacenter(change, name)?;
        removal.into_iter().for_each(|removal| self.push_removal(change, removal));
        Ok(Outcome::Done)
    }

    fn push_removal(&mut self, change: &mut ApplyContext, removal: RemovedDatacenter) {
        let mut all = self.unexpired_removals();
        if all.len() >= REMOVED_DATACENTERS_MAX {
            let is_open =
                |it: &RemovedDatacenter| it.decision != RemovalDecision::Dismissed && self.is_still_trusted(it);
            all.remove(all.iter().position(|it| !is_open(it)).unwrap_or_default());
        }
        all.push(removal);
        self.removed_datacenters = Arc::new(all);
        change.touch(WatchKey::RevokedIssuers);
    }

    /// Deletes the removal record of a cluster that has joined again. The response to a revocation continues, but no
    /// longer concerns that member.
    pub(super) fn forget_removal(&mut self, change: &mut ApplyContext, cluster: Uuid) {
        if self.removed_datacenters.iter().any(|it| it.cluster == Some(cluster)) {
            Arc::make_mut(&mut self.removed_datacenters).retain_mut(|it| {
                it.cluster.take_if(|id| *id == cluster).is_none() || matches!(it.decision, RemovalDecision::Revoked(_))
            });
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Returns the removed datacenters in the form that other datacenters receive.
    pub(super) fn shared_removals(&self) -> Vec<RemovedDatacenter> {
        let mut all = self.removed_datacenters.to_vec();
        for removed in &mut all {
            removed.issuers.sort_by_key(|issuer| Reverse(issuer.not_after));
            removed.issuers.truncate(SHARED_ISSUERS_MAX);
        }
        all
    }

    pub(super) fn replicate_removals(&mut self, change: &ApplyContext, all: &[RemovedDatacenter]) {
        let with_own_revision = |new: &RemovedDatacenter| {
            let own = self.find_removal(new);
            RemovedDatacenter { created: own.map_or(change.revision(), |own| own.created), ..new.clone() }
        };
        self.removed_datacenters = Arc::new(all.iter().map(with_own_revision).collect());
    }

    /// Adds a removal that the secondary `sender` hands back. If a recovery has made that datacenter a member again,
    /// only a revocation removes it.
    pub(super) fn merge_removal(
        &mut self,
        change: &mut ApplyContext,
        sender: &Uuid,
        removed: &RemovedDatacenter,
    ) -> Result<(), Rejection> {
        check_shared_removal(removed)?;
        let is_member = self.datacenter(&removed.name).is_some_and(|it| Some(it.cluster) == removed.cluster);
        let is_own = self.cluster().is_some_and(|own| Some(own.id) == removed.cluster);
        if is_own || removed.cluster == Some(*sender) || removed.until < change.ended_by {
            return Ok(());
        }
        let known = self.find_removal(removed);
        let is_new = known.is_none();
        let reason = match (&removed.decision, known.map(|own| &own.decision)) {
            (_, Some(RemovalDecision::Revoked(_))) => return Ok(()),
            (RemovalDecision::Revoked(reason), _) => Some(reason),
            _ if is_member => return Ok(()),
            _ => None,
        };
        if is_new {
            self.push_removal(change, RemovedDatacenter { created: change.revision(), ..removed.clone() });
        }
        let reason = reason.filter(|_| is_member || !is_new || self.is_still_trusted(removed));
        reason.map_or(Ok(()), |reason| self.revoke_datacenter(change, &removed.name, is_member, reason).map(drop))
    }

    pub(super) fn revoke_datacenter(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
        includes_member: bool,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("the list of datacenters")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;
        if includes_member && self.datacenter(name).is_some() {
            self.remove_and_record_datacenter(change, name)?;
        }
        for removed in self.decide_removal(change, name, &RemovalDecision::Revoked(reason.to_owned()))? {
            self.remove_jwt_keys(change, |key| key.datacenter == *name && key.created <= removed.created);
            // If the table is full, the other issuers are rejected once the leader has replaced their roots.
            let capacity = REVOKED_ISSUERS_MAX.saturating_sub(self.revoked_issuers().count());
            for issuer in self.accepted_issuers_of(&removed).into_iter().take(capacity) {
                self.put_revoked_issuer(change, issuer, reason);
            }
            for root in removed.roots.iter().filter(|root| self.mesh().find(root).is_none()).collect::<Vec<_>>() {
                self.mark_root_revoked(change, root);
            }
        }
        self.report_incomplete_histories(change, Timestamp(u64::MAX));
        Ok(Outcome::Done)
    }

    /// Records a decision on every removed datacenter with this name, and returns their records. A revocation is final.
    pub(super) fn decide_removal(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
        decision: &RemovalDecision,
    ) -> Result<Vec<RemovedDatacenter>, Rejection> {
        self.require_primary("the list of datacenters")?;
        let found = Vec::from_iter(self.unexpired_removals().into_iter().filter(|removed| removed.name == *name));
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
    fn unexpired_removals(&self) -> Vec<RemovedDatacenter> {
        let cutoff = self.expiry_cutoff();
        self.removed_datacenters.iter().filter(|removed| removed.until >= cutoff).cloned().collect()
    }

    /// Returns the own record of a removal that another datacenter has sent.
    fn find_removal(&self, removal: &RemovedDatacenter) -> Option<&RemovedDatacenter> {
        self.removed_datacenters.iter().find(|own| is_same_removal(own, removal))
    }

    /// Stores the earlier removals when the datacenter is raised to feature level 4.
    pub(super) fn start_recording_removals(&mut self, change: &mut ApplyContext, removals: Vec<RemovedDatacenter>) {
        self.removed_datacenters = Arc::new(removals);
        change.touch(WatchKey::RevokedIssuers);
    }
}

fn is_same_removal(one: &RemovedDatacenter, other: &RemovedDatacenter) -> bool {
    (&one.name, one.cluster, one.until) == (&other.name, other.cluster, other.until)
}

pub(super) fn check_shared_removal(removed: &RemovedDatacenter) -> Result<(), Rejection> {
    check::at_most("issuers of a removed datacenter", removed.issuers.len(), SHARED_ISSUERS_MAX)?;
    check::at_most("roots of a removed datacenter", removed.roots.len(), CROSS_SIGNATURES_MAX + ROOTS_MAX)?;
    match &removed.decision {
        RemovalDecision::Revoked(reason) => check::text("the revocation reason", reason, REASON_BYTES_MAX),
        RemovalDecision::Pending | RemovalDecision::Dismissed => Ok(()),
    }
}
