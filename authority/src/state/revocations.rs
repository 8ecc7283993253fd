//! Applies leaf certificate revocations. They are written in the primary and replicated to all datacenters. Each
//! datacenter drops expired revocations according to its own cluster time.

use std::sync::Arc;

use super::{ApplyContext, State, check};
use crate::{
    ca_config::LEAF_TTL_MAX,
    federation::Table,
    id::{Revision, Serial},
    issuance::BACKDATING,
    outcome::{Outcome, Rejection, WatchKey},
    revocation::{REASON_BYTES_MAX, REVOCATIONS_MAX, Revocation, Revocations},
    time::Timestamp,
};

impl State {
    /// Returns the revoked leaf certificates.
    pub const fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    pub(super) fn revoke_leaf(
        &mut self,
        change: &mut ApplyContext,
        serial: &Serial,
        until: Timestamp,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("a revocation")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;
        let found = self.revocations.find_by_serial(serial).cloned();
        if found.as_ref().is_some_and(|found| found.until >= until && found.reason == reason) {
            return Ok(Outcome::Done);
        }
        let latest = change.now.plus(LEAF_TTL_MAX + BACKDATING);
        if until <= change.now || until > latest {
            let reason = format!(
                "the expiration time must be after {} and no later than {latest}, the latest possible expiry of a \
                 certificate",
                change.now
            );
            return Err(check::invalid(format!("the expiration time {until} of certificate {serial}"), reason));
        }
        if found.is_none() {
            check::has_capacity("revoked certificates", self.revocations.count(), REVOCATIONS_MAX)?;
        }
        let (revision, now) = (change.revision(), change.now);
        let revocation = Revocation {
            serial: *serial,
            // Revoking a certificate again never shortens the revocation.
            until: found.as_ref().map_or(until, |found| found.until.max(until)),
            reason: reason.to_owned(),
            revoked_at: found.as_ref().map_or(now, |found| found.revoked_at),
            created: found.as_ref().map_or(revision, |found| found.created),
            modified: revision,
        };
        self.record_for_replication(change, Table::Revocations, revocation.key().0);
        self.issuances.note_revoked(serial);
        self.revocations.put(Arc::new(revocation));
        change.touch(WatchKey::Revocations);
        Ok(Outcome::Done)
    }

    /// Drops expired revocations. This is not replicated, because each datacenter expires them according to its own
    /// cluster time.
    pub(super) fn expire_revocations(&mut self, change: &mut ApplyContext) {
        for serial in self.revocations.expire(change.ended_by) {
            self.issuances.note_revocation_ended(&serial);
            change.touch(WatchKey::Revocations);
        }
    }

    pub(super) fn check_replicated_revocations(&self, put: &[Revocation]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, revocations that have expired in the primary may still be
        // present here.
        let new = put.iter().filter(|revocation| self.revocations.find_by_key(revocation.key()).is_none()).count();
        check::at_most("revoked certificates", self.revocations.count() + new, 2 * REVOCATIONS_MAX)?;
        put.iter().try_for_each(|it| check::text("the revocation reason", &it.reason, REASON_BYTES_MAX))
    }

    /// Adds replicated revocations and never deletes any. A revocation that is missing from a resync page has expired
    /// in the primary and will expire here too.
    pub(super) fn replicate_revocations(&mut self, change: &mut ApplyContext, put: &[Revocation]) {
        for heard in put {
            if heard.until < change.ended_by {
                continue;
            }
            let found = self.revocations.find_by_key(heard.key()).cloned();
            let (created, modified) = found
                .as_ref()
                .map_or((change.revision(), Revision::default()), |found| (found.created, found.modified));
            let mut revocation = Revocation { created, modified, ..heard.clone() };
            if found.as_deref() == Some(&revocation) {
                continue;
            }
            revocation.modified = change.revision();
            self.issuances.note_revoked(&revocation.serial);
            self.revocations.put(Arc::new(revocation));
            change.touch(WatchKey::Revocations);
        }
    }
}
