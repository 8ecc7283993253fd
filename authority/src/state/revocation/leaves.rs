//! Applies leaf certificate revocations. The primary replicates them to all datacenters. A secondary commits the
//! revocations of its own leaves first, and forwards them. Each datacenter drops expired revocations according to its
//! own cluster time.

use std::sync::Arc;

use super::RevocationState;
use crate::{
    federation::Table,
    id::{Revision, Serial},
    issuance::BACKDATING,
    outcome::{Rejection, WatchKey},
    revocation::{REASON_BYTES_MAX, REVOCATIONS_MAX, REVOCATIONS_PER_BATCH_MAX, Revocation, Revocations},
    roots::ca_config::LEAF_TTL_MAX,
    state::{ApplyContext, ClusterState, check, replay::EXTENDED_REVOCATIONS},
    time::Timestamp,
};

impl RevocationState {
    /// Returns the revoked leaf certificates.
    pub const fn revoked_leaves(&self) -> &Revocations {
        &self.revocations
    }

    /// Returns the revocations that this secondary has committed and that the primary has not replicated back yet.
    pub fn unforwarded_revocations(&self) -> impl Iterator<Item = &Arc<Revocation>> {
        self.unforwarded_revocations.iter().filter_map(|serial| self.revocations.find_by_serial(serial))
    }

    pub fn is_unforwarded(&self, serial: &Serial) -> bool {
        self.unforwarded_revocations.contains(serial)
    }

    /// Revokes one leaf in the primary. Returns the record if it is new or has changed.
    pub(in crate::state) fn add_revocation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        serial: &Serial,
        until: Timestamp,
        reason: &str,
    ) -> Result<Option<Arc<Revocation>>, Rejection> {
        cluster.require_primary("a revocation")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;

        let found = self.revocations.find_by_serial(serial).cloned();
        if found.as_ref().is_some_and(|found| found.until >= until && found.reason == reason) {
            return Ok(None);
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

        Ok(Some(self.put_revocation(change, cluster, serial, until, reason)))
    }

    /// Revokes leaves. It skips those that have expired or are already revoked, so a batch can be sent again.
    /// Returns the records that it has written.
    pub(in crate::state) fn add_revocations(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revocations: &[Revocation],
    ) -> Result<Vec<Arc<Revocation>>, Rejection> {
        check::at_most("revocations in one command", revocations.len(), REVOCATIONS_PER_BATCH_MAX)?;
        for revocation in revocations {
            check::text("the revocation reason", &revocation.reason, REASON_BYTES_MAX)?;
        }
        let new = revocations
            .iter()
            .filter(|revocation| self.revocations.find_by_serial(&revocation.serial).is_none())
            .count();
        if new > 0 {
            check::has_capacity("revoked certificates", self.revocations.count() + new - 1, REVOCATIONS_MAX)?;
        }

        let mut written = Vec::new();
        for Revocation { serial, until, reason, .. } in revocations {
            let until = change.now.plus(LEAF_TTL_MAX + BACKDATING).min(*until);
            if until < change.expiry_cutoff
                || self.revocations.find_by_serial(serial).is_some_and(|stored| stored.until >= until)
            {
                continue;
            }

            written.push(self.put_revocation(change, cluster, serial, until, reason));
            if cluster.primary().is_some() {
                Arc::make_mut(&mut self.unforwarded_revocations).insert(*serial);
            }
        }
        Ok(written)
    }

    /// Extends a received revocation until its leaf expires at `not_after`, and shares that with the other datacenters.
    /// Returns the record if it has changed.
    pub(in crate::state) fn extend_revocation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        received: &Revocation,
        not_after: Timestamp,
    ) -> Option<Arc<Revocation>> {
        let stored = self.revocations.find_by_serial(&received.serial);
        let is_too_short = not_after >= change.expiry_cutoff && stored.is_none_or(|stored| stored.until < not_after);
        if !cluster.supports(EXTENDED_REVOCATIONS) || !is_too_short {
            return None;
        }

        if cluster.primary().is_some() {
            Arc::make_mut(&mut self.unforwarded_revocations).insert(received.serial);
        }
        Some(self.put_revocation(change, cluster, &received.serial, not_after, &received.reason))
    }

    /// Removes a revocation from the unforwarded ones, and returns whether it was one of them.
    fn stop_forwarding(&mut self, serial: &Serial) -> bool {
        self.is_unforwarded(serial) && Arc::make_mut(&mut self.unforwarded_revocations).remove(serial)
    }

    fn put_revocation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        serial: &Serial,
        until: Timestamp,
        reason: &str,
    ) -> Arc<Revocation> {
        let found = self.revocations.find_by_serial(serial).cloned();
        let revision = change.revision();
        let now = change.now;
        let revocation = Revocation {
            serial: *serial,
            // Revoking a certificate again never shortens the revocation.
            until: found.as_ref().map_or(until, |found| found.until.max(until)),
            reason: reason.to_owned(),
            revoked_at: found.as_ref().map_or(now, |found| found.revoked_at),
            created: found.as_ref().map_or(revision, |found| found.created),
            modified: revision,
        };

        if cluster.primary().is_none() {
            change.record_for_replication(Table::Revocations, revocation.key().0);
        }
        self.store_revocation(change, revocation)
    }

    /// Drops expired revocations, and returns their serial numbers. This is not replicated, because each datacenter
    /// expires them according to its own cluster time.
    pub(in crate::state) fn expire_revocations(&mut self, change: &mut ApplyContext) -> Vec<Serial> {
        let expired = self.revocations.expire(change.expiry_cutoff);

        for serial in &expired {
            self.stop_forwarding(serial);
            self.charged_revocations.remove(serial);
            change.touch(WatchKey::Revocations);
        }
        expired
    }

    pub(in crate::state) fn check_replicated_revocations(&self, put: &[Revocation]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, revocations that have expired in the primary may still be
        // present here.
        let new = put.iter().filter(|revocation| self.revocations.find_by_key(revocation.key()).is_none()).count();
        check::at_most("revoked certificates", self.revocations.count() + new, 2 * REVOCATIONS_MAX)?;
        put.iter().try_for_each(|revocation| check::text("the revocation reason", &revocation.reason, REASON_BYTES_MAX))
    }

    /// Adds replicated revocations and never deletes any. A revocation that is missing from a resync page has expired
    /// in the primary and will expire here too. Returns the records that it has written.
    pub(in crate::state) fn add_replicated_revocations(
        &mut self,
        change: &mut ApplyContext,
        put: &[Revocation],
    ) -> Vec<Arc<Revocation>> {
        let mut written = Vec::new();
        for received in put {
            if received.until < change.expiry_cutoff {
                continue;
            }

            let found = self.revocations.find_by_key(received.key()).cloned();
            if self.is_unforwarded(&received.serial) && found.as_ref().is_some_and(|own| own.until > received.until) {
                continue;
            }
            if self.stop_forwarding(&received.serial) {
                change.touch(WatchKey::Revocations);
            }

            let created = found.as_ref().map_or(change.revision(), |found| found.created);
            let modified = found.as_ref().map_or(Revision::default(), |found| found.modified);
            let mut revocation = Revocation { created, modified, ..received.clone() };
            if found.as_deref() == Some(&revocation) {
                continue;
            }

            revocation.modified = change.revision();
            written.push(self.store_revocation(change, revocation));
        }
        written
    }

    fn store_revocation(&mut self, change: &mut ApplyContext, revocation: Revocation) -> Arc<Revocation> {
        let revocation = Arc::new(revocation);

        self.revocations.put(revocation.clone());
        change.touch(WatchKey::Revocations);
        revocation
    }
}
