//! Applies issuer revocations. They are written in the primary and replicated to all datacenters. A revoked issuer
//! stops signing, and its leaves are rejected wherever the full certificate is presented. Each datacenter drops expired
//! revocations according to its own cluster time.

use std::sync::Arc;

use super::{ApplyContext, State, check};
use crate::{
    error_text::counted,
    id::KeyId,
    join_secret::Retirement,
    levels::COMPROMISE,
    outcome::{Outcome, Rejection, WatchKey},
    revocation::{REASON_BYTES_MAX, REVOKED_ISSUERS_MAX, RevokedIssuer, RevokedIssuers},
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of example identities in an error message.
const EXAMPLE_IDENTITIES_MAX: usize = 3;

/// The root, expiry and owning datacenter of an issuer (a server's intermediate CA certificate).
struct KnownIssuer {
    root: KeyId,
    not_after: Timestamp,
    /// The datacenter that owns the issuer, or `None` for this datacenter.
    of: Option<Name>,
}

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
        if self.revoked_issuers.find(issuer).is_some() {
            return Ok(Outcome::Done);
        }
        let found = self.known_issuer(issuer).ok_or_else(|| check::not_found(format!("issuer {issuer}")))?;
        if !is_forced {
            self.check_issuer_unused(issuer, found.of.as_ref())?;
        }
        check::has_capacity("revoked issuers", self.revoked_issuers.count(), REVOKED_ISSUERS_MAX)?;
        let (issuer, root, until, reason) = (*issuer, found.root, found.not_after, reason.to_owned());
        self.put_revoked(change, RevokedIssuer { issuer, root, until, reason, revoked_at: change.now });
        Ok(Outcome::Done)
    }

    fn known_issuer(&self, id: &KeyId) -> Option<KnownIssuer> {
        let own = self.issuers.get(id).map(|it| KnownIssuer { root: it.root, not_after: it.not_after, of: None });
        own.or_else(|| {
            let remote = self.remote_issuers.get(id)?;
            Some(KnownIssuer { root: remote.root, not_after: remote.not_after, of: Some(remote.datacenter.clone()) })
        })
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
        // The revocation of its issuers is the only report of a compromised server that a secondary receives.
        if self.primary.is_some() && self.issuers.contains_key(&revoked.issuer) {
            self.retire_join_secret(change, Retirement::Compromised);
        }
        self.retire_issuer(change, &revoked.issuer);
        self.revoked_issuers.put(Arc::new(revoked));
        change.touch(WatchKey::RevokedIssuers);
    }

    /// Drops expired issuer revocations. This is not replicated, because each datacenter expires them according to its
    /// own cluster time.
    pub(super) fn expire_revoked_issuers(&mut self, change: &mut ApplyContext) {
        let now = change.ended_by;
        if self.revoked_issuers.remove_where(|revoked| revoked.until < now) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Removes the issuer revocations under a root that has left the trust bundle. Nothing under that root is trusted
    /// anymore.
    pub(super) fn remove_revoked_issuers_under(&mut self, change: &mut ApplyContext, root: &KeyId) {
        if self.revoked_issuers.remove_where(|revoked| revoked.root == *root) {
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
            if !is_over && self.revoked_issuers.find(&heard.issuer).map(|known| &**known) != Some(heard) {
                self.put_revoked(change, heard.clone());
            }
        }
        // Roots are replicated in a separate table, so a revocation can arrive after its root was removed. Nothing else
        // would clean it up.
        let is_orphan = |it: &RevokedIssuer| {
            self.mesh.find(&it.root).is_none() && all.iter().all(|heard| heard.issuer != it.issuer)
        };
        if self.supports(COMPROMISE) && self.revoked_issuers.remove_where(is_orphan) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }
}
