//! Revokes leaves and issuers, and applies the consequences to the other parts.

use std::sync::Arc;

use crate::{
    cluster::join_secret::Retirement,
    id::{KeyId, Serial},
    outcome::{Outcome, Rejection},
    revocation::{REASON_BYTES_MAX, REVOKED_ISSUERS_MAX, Revocation, RevokedIssuer, exposure::IssuerSummary},
    roots::party::RemovedTrust,
    spiffe::Name,
    state::{ApplyContext, State, check},
    time::Timestamp,
};

impl State {
    pub(super) fn revoke_issuer(
        &mut self,
        change: &mut ApplyContext,
        issuer: &KeyId,
        reason: &str,
        is_forced: bool,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the revocation of an issuer")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;
        if self.revocation.revoked_issuers().find(issuer).is_some() {
            return Ok(Outcome::Done);
        }

        let found = self.trusted_issuers().into_iter().find(|found| found.id == *issuer);
        let found = found.ok_or_else(|| check::not_found(format!("issuer {issuer}")))?;
        if !is_forced {
            self.issuance
                .check_issuer_unused(issuer, self.issuance.remote_issuer(issuer).map(|remote| &remote.datacenter))?;
        }
        check::has_capacity("revoked issuers", self.revocation.revoked_issuers().count(), REVOKED_ISSUERS_MAX)?;

        self.put_revoked_issuer(change, &found, reason);
        Ok(Outcome::Done)
    }

    pub(super) fn put_revoked_issuer(&mut self, change: &mut ApplyContext, issuer: &IssuerSummary, reason: &str) {
        let revoked = RevokedIssuer {
            issuer: issuer.id,
            root: issuer.root,
            until: issuer.not_after,
            reason: reason.to_owned(),
            revoked_at: change.now,
        };
        self.put_revoked(change, revoked);
    }

    fn put_revoked(&mut self, change: &mut ApplyContext, revoked: RevokedIssuer) {
        // Below feature level 4, this is the only report of a compromised server that a secondary receives.
        if self.cluster.primary().is_some() && self.issuance.issuer(&revoked.issuer).is_some() {
            self.cluster.retire_join_secret(change, Retirement::Compromised);
        }

        self.issuance.retire_issuer(change, &revoked.issuer);
        if self.cluster.primary().is_none() && self.roots.mesh().find(&revoked.root).is_none() {
            self.roots.mark_root_revoked(change, &revoked.root);
        }
        self.roots.record_trust_removal(change, &self.cluster, RemovedTrust::Issuer);
        self.revocation.add_revoked_issuer(change, revoked);
    }

    /// Adds replicated issuer revocations. A revocation is never undone: one that the primary no longer lists has
    /// expired there and will expire here too.
    pub(super) fn replicate_revoked_issuers(&mut self, change: &mut ApplyContext, issuers: &[RevokedIssuer]) {
        for received in issuers {
            let has_expired = received.until < change.expiry_cutoff;
            if !has_expired
                && self.revocation.revoked_issuers().find(&received.issuer).map(|known| &**known) != Some(received)
            {
                self.put_revoked(change, received.clone());
            }
        }

        self.revocation.remove_orphaned_revoked_issuers(change, &self.cluster, &self.roots, issuers);
    }

    pub(super) fn revoke_leaf(
        &mut self,
        change: &mut ApplyContext,
        serial: &Serial,
        until: Timestamp,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        let written = self.revocation.add_revocation(change, &self.cluster, serial, until, reason)?;
        self.note_revoked_leaves(change, written.as_slice());
        Ok(Outcome::Done)
    }

    pub(super) fn revoke_leaves(
        &mut self,
        change: &mut ApplyContext,
        revocations: &[Revocation],
    ) -> Result<Outcome, Rejection> {
        let written = self.revocation.add_revocations(change, &self.cluster, revocations)?;
        self.note_revoked_leaves(change, &written);
        Ok(Outcome::Done)
    }

    /// Revokes leaves for a secondary or, with this datacenter's own name, for an ACME client.
    pub(super) fn revoke_within_share(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
        revocations: &[Revocation],
    ) -> Result<Outcome, Rejection> {
        let charged = self.revocation.check_share(&self.federation, datacenter, revocations)?;

        self.revoke_leaves(change, revocations)?;
        self.revocation.charge(datacenter, &charged);
        Ok(Outcome::Done)
    }

    pub(super) fn replicate_revocations(&mut self, change: &mut ApplyContext, revocations: &[Revocation]) {
        let mut written = self.revocation.add_replicated_revocations(change, revocations);

        // Only the issuing datacenter knows when a leaf expires.
        for received in revocations {
            if let Some(record) = self.issuance.log().find(&received.serial) {
                let not_after = record.issuance.not_after;
                written.extend(self.revocation.extend_revocation(change, &self.cluster, received, not_after));
            }
        }

        self.note_revoked_leaves(change, &written);
    }

    /// A revoked leaf is no longer in use, does not delay the pruning of its root, and may have a compromised key.
    fn note_revoked_leaves(&mut self, change: &mut ApplyContext, revocations: &[Arc<Revocation>]) {
        for revocation in revocations {
            if let Some(root) = self.issuance.note_revoked(&revocation.serial) {
                self.roots
                    .release_fences(change, &self.cluster, &self.issuance, Timestamp::EPOCH, |fenced| *fenced == root);
            }
            self.access.ban_compromised_acme_key(&self.cluster, &self.issuance, &revocation.serial, &revocation.reason);
        }
    }
}
