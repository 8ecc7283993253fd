//! Applies leaf certificate revocations. The primary replicates them to all datacenters. A secondary commits the
//! revocations of its own leaves first, and forwards them. Each datacenter drops expired revocations according to its
//! own cluster time.

use std::sync::Arc;

use super::{ApplyContext, State, check};
use crate::{
    ca_config::LEAF_TTL_MAX,
    federation::Table,
    id::{Revision, Serial},
    issuance::BACKDATING,
    outcome::{Outcome, Rejection, WatchKey},
    revocation::{REASON_BYTES_MAX, REVOCATIONS_MAX, REVOCATIONS_PER_BATCH_MAX, Revocation, Revocations},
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
        self.put_revocation(change, serial, until, reason);
        Ok(Outcome::Done)
    }

    /// Revokes leaves. It skips those that have expired or are already revoked, so a batch can be sent again.
    pub(super) fn revoke_leaves(
        &mut self,
        change: &mut ApplyContext,
        all: &[Revocation],
    ) -> Result<Outcome, Rejection> {
        check::at_most("revocations in one command", all.len(), REVOCATIONS_PER_BATCH_MAX)?;
        all.iter().try_for_each(|it| check::text("the revocation reason", &it.reason, REASON_BYTES_MAX))?;
        let new = all.iter().filter(|it| self.revocations.find_by_serial(&it.serial).is_none()).count();
        if new > 0 {
            check::has_capacity("revoked certificates", self.revocations.count() + new - 1, REVOCATIONS_MAX)?;
        }
        for Revocation { serial, until, reason, .. } in all {
            let until = change.now.plus(LEAF_TTL_MAX + BACKDATING).min(*until);
            if until < change.ended_by || self.revocations.find_by_serial(serial).is_some_and(|it| it.until >= until) {
                continue;
            }
            self.put_revocation(change, serial, until, reason);
            if self.primary.is_some() {
                Arc::make_mut(&mut self.unforwarded_revocations).insert(*serial);
            }
        }
        Ok(Outcome::Done)
    }

    /// Returns the revocations that this secondary has committed and that the primary has not replicated back yet.
    pub fn unforwarded_revocations(&self) -> impl Iterator<Item = &Arc<Revocation>> {
        self.unforwarded_revocations.iter().filter_map(|serial| self.revocations.find_by_serial(serial))
    }

    pub fn is_unforwarded(&self, serial: &Serial) -> bool {
        self.unforwarded_revocations.contains(serial)
    }

    /// Removes a revocation from the unforwarded ones, and returns whether it was one of them.
    fn stop_forwarding(&mut self, serial: &Serial) -> bool {
        self.is_unforwarded(serial) && Arc::make_mut(&mut self.unforwarded_revocations).remove(serial)
    }

    fn put_revocation(&mut self, change: &mut ApplyContext, serial: &Serial, until: Timestamp, reason: &str) {
        let found = self.revocations.find_by_serial(serial).cloned();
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
        if self.primary.is_none() {
            self.record_for_replication(change, Table::Revocations, revocation.key().0);
        }
        self.note_revoked_leaf(change, serial);
        self.ban_compromised_acme_key(serial, reason);
        self.revocations.put(Arc::new(revocation));
        change.touch(WatchKey::Revocations);
    }

    fn note_revoked_leaf(&mut self, change: &mut ApplyContext, serial: &Serial) {
        let issuer = self.issuances.note_revoked(serial).and_then(|issuer| self.issuers.get(&issuer));
        if let Some(root) = issuer.map(|issuer| issuer.root) {
            self.release_fences(change, Timestamp::EPOCH, |fenced| *fenced == root);
        }
    }

    /// Drops expired revocations. This is not replicated, because each datacenter expires them according to its own
    /// cluster time.
    pub(super) fn expire_revocations(&mut self, change: &mut ApplyContext) {
        for serial in self.revocations.expire(change.ended_by) {
            self.issuances.note_revocation_ended(&serial);
            self.stop_forwarding(&serial);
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
            if self.is_unforwarded(&heard.serial) && found.as_ref().is_some_and(|own| own.until > heard.until) {
                continue;
            }
            if self.stop_forwarding(&heard.serial) {
                change.touch(WatchKey::Revocations);
            }
            let (created, modified) = found
                .as_ref()
                .map_or((change.revision(), Revision::default()), |found| (found.created, found.modified));
            let mut revocation = Revocation { created, modified, ..heard.clone() };
            if found.as_deref() == Some(&revocation) {
                continue;
            }
            revocation.modified = change.revision();
            self.note_revoked_leaf(change, &revocation.serial);
            self.ban_compromised_acme_key(&revocation.serial, &revocation.reason);
            self.revocations.put(Arc::new(revocation));
            change.touch(WatchKey::Revocations);
        }
    }
}
