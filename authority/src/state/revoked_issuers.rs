//! Applies issuer revocations. They are written in the primary and replicated to all datacenters. A revoked issuer
//! stops signing, and its leaves are rejected wherever the full certificate is presented. Each datacenter drops expired
//! revocations according to its own cluster time.

use std::{collections::BTreeSet, sync::Arc};

use super::{ApplyContext, State, check, retired::EXAMPLE_IDENTITIES_MAX};
use crate::{
    error_text::counted,
    exposure::IssuerSummary,
    id::{KeyId, NodeId},
    join_secret::Retirement,
    levels::{COMPROMISE, EXPOSURE},
    outcome::{Outcome, Rejection, WatchKey},
    revocation::{REASON_BYTES_MAX, REVOKED_ISSUERS_MAX, RevokedIssuer, RevokedIssuers},
    spiffe::Name,
};

impl State {
    pub const fn revoked_issuers(&self) -> &RevokedIssuers {
        &self.revoked_issuers
    }

    pub(super) fn revoke_issuer(
        &mut self,
        change: &mut ApplyContext,
        issuer: &KeyId,
        reason: &str,
        is_forced: bool,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("the revocation of an issuer")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;
        if self.revoked_issuers().find(issuer).is_some() {
            return Ok(Outcome::Done);
        }
        let found = self.trusted_issuers().into_iter().find(|found| found.id == *issuer);
        let found = found.ok_or_else(|| check::not_found(format!("issuer {issuer}")))?;
        if !is_forced {
            self.check_issuer_unused(issuer, self.remote_issuer(issuer).map(|remote| &remote.datacenter))?;
        }
        check::has_capacity("revoked issuers", self.revoked_issuers().count(), REVOKED_ISSUERS_MAX)?;
        self.put_revoked_issuer(change, &found, reason);
        Ok(Outcome::Done)
    }

    /// Returns whether an issuer of this datacenter's server `node` is revoked.
    pub fn has_revoked_issuer(&self, node: NodeId) -> bool {
        self.issuers().any(|issuer| issuer.node == node && self.revoked_issuers().find(&issuer.id).is_some())
    }

    pub(super) fn put_revoked_issuer(&mut self, change: &mut ApplyContext, issuer: &IssuerSummary, reason: &str) {
        let (root, until, reason) = (issuer.root, issuer.not_after, reason.to_owned());
        self.put_revoked(change, RevokedIssuer { issuer: issuer.id, root, until, reason, revoked_at: change.now });
    }

    /// Fails if the local issuance log shows certificates in use under the issuer, or if the issuer belongs to another
    /// datacenter.
    fn check_issuer_unused(&self, issuer: &KeyId, of: Option<&Name>) -> Result<(), Rejection> {
        let refused = |reason: String| Err(check::invalid(format!("the revocation of issuer {issuer}"), reason));
        if let Some(datacenter) = of {
            return refused(format!(
                "the issuer's certificates are recorded in datacenter {datacenter} and cannot be counted here; \
                 revoking the issuer makes them invalid until they are renewed; use `--force` to revoke it anyway"
            ));
        }
        let count = self.issuances.counts(issuer).current;
        if count == 0 {
            return Ok(());
        }
        let current = self.issuances.for_issuer(*issuer).filter(|record| record.superseded_by.is_none());
        let named: Vec<String> =
            current.take(EXAMPLE_IDENTITIES_MAX).map(|it| it.issuance.identity.to_string()).collect();
        refused(format!(
            "the issuer has {} in use (for example {}); once the issuer is revoked, its certificates are rejected \
             until they are renewed; use `--force` to revoke it anyway",
            counted(count, "certificate"),
            named.join(", ")
        ))
    }

    fn put_revoked(&mut self, change: &mut ApplyContext, revoked: RevokedIssuer) {
        // Below feature level 4, this is the only report of a compromised server that a secondary receives.
        if self.primary().is_some() && self.issuer(&revoked.issuer).is_some() {
            self.retire_join_secret(change, Retirement::Compromised);
        }
        self.retire_issuer(change, &revoked.issuer);
        if self.primary().is_none() && self.mesh().find(&revoked.root).is_none() {
            self.mark_root_revoked(change, &revoked.root);
        }
        self.add_revoked_issuer(change, revoked);
    }

    /// Drops expired issuer revocations. This is not replicated, because each datacenter expires them according to its
    /// own cluster time.
    pub(super) fn expire_revoked_issuers(&mut self, change: &mut ApplyContext) {
        let now = change.ended_by;
        if self.revoked_issuers.remove_where(|revoked| revoked.until < now) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Removes the revocations of the issuers that no longer verify, after the root `dropped` has left the trust
    /// bundle.
    pub(super) fn remove_needless_revoked_issuers(
        &mut self,
        change: &mut ApplyContext,
        dropped: &KeyId,
        was_trusted: &BTreeSet<KeyId>,
    ) {
        let (trusted, is_primary) = (self.trusted_roots(), self.primary().is_none());
        let knows_signatures = self.supports(EXPOSURE);
        // A secondary can receive a revocation before its root, and must keep that one.
        let is_needless = |revoked: &RevokedIssuer| match knows_signatures {
            true => !trusted.contains(&revoked.root) && (is_primary || was_trusted.contains(&revoked.root)),
            false => revoked.root == *dropped,
        };
        if self.revoked_issuers.remove_where(is_needless) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    pub(super) fn check_replicated_revoked_issuers(&self, all: &[RevokedIssuer]) -> Result<(), Rejection> {
        // Allow twice the limit: revocations that have expired in the primary may still be present here.
        let new = all.iter().filter(|revoked| self.revoked_issuers.find(&revoked.issuer).is_none()).count();
        check::at_most("revoked issuers", self.revoked_issuers.count() + new, 2 * REVOKED_ISSUERS_MAX)?;
        all.iter().try_for_each(|revoked| check::text("the revocation reason", &revoked.reason, REASON_BYTES_MAX))
    }

    /// Adds replicated issuer revocations. A revocation is never undone: one that the primary no longer lists has
    /// expired there and will expire here too.
    pub(super) fn replicate_revoked_issuers(&mut self, change: &mut ApplyContext, all: &[RevokedIssuer]) {
        for heard in all {
            let is_over = heard.until < change.ended_by;
            if !is_over && self.revoked_issuers().find(&heard.issuer).map(|known| &**known) != Some(heard) {
                self.put_revoked(change, heard.clone());
            }
        }

        self.remove_orphaned_revoked_issuers(change, all);
    }

    fn add_revoked_issuer(&mut self, change: &mut ApplyContext, revoked: RevokedIssuer) {
        self.revoked_issuers.put(Arc::new(revoked));

        self.announce_crl_withdrawal(change);
        change.touch(WatchKey::RevokedIssuers);
    }

    /// Removes the revocations under untrusted roots that the sender no longer lists. Roots are replicated in a
    /// separate table, so a revocation can arrive after its root was removed. Nothing else would clean it up.
    fn remove_orphaned_revoked_issuers(&mut self, change: &mut ApplyContext, listed: &[RevokedIssuer]) {
        let trusted =
            if self.supports(EXPOSURE) { self.trusted_roots() } else { self.mesh().roots.keys().copied().collect() };
        let is_orphan = |revoked: &RevokedIssuer| {
            !trusted.contains(&revoked.root) && listed.iter().all(|other| other.issuer != revoked.issuer)
        };

        if self.supports(COMPROMISE) && self.revoked_issuers.remove_where(is_orphan) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }
}
