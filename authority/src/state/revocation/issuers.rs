//! Applies issuer revocations. They are written in the primary and replicated to all datacenters. A revoked issuer
//! stops signing, and its leaves are rejected wherever the full certificate is presented. Each datacenter drops expired
//! revocations according to its own cluster time.

use std::{collections::BTreeSet, sync::Arc};

use super::{RevocationState, removed_datacenters::check_shared_removal};
use crate::{
    id::KeyId,
    key::Der,
    outcome::{Rejection, WatchKey},
    revocation::{
        REASON_BYTES_MAX, REVOKED_ISSUERS_MAX, RevokedIssuer, RevokedIssuers,
        exposure::{
            CROSS_SIGNATURES_MAX, ISSUER_CERTIFICATES_BYTES_MAX, REMOVED_DATACENTERS_MAX, REVOKED_SERVERS_MAX,
            Withdrawals,
        },
    },
    state::{
        ApplyContext, ClusterState, IssuanceState, RootsState, check,
        replay::{COMPROMISE, EXPOSURE, REVOKED_ROOT_ISSUERS},
    },
};

impl RevocationState {
    pub const fn revoked_issuers(&self) -> &RevokedIssuers {
        &self.revoked_issuers
    }

    /// Drops expired issuer revocations. This is not replicated, because each datacenter expires them according to its
    /// own cluster time.
    pub(in crate::state) fn expire_revoked_issuers(&mut self, change: &mut ApplyContext) {
        let cutoff = change.expiry_cutoff;
        if self.revoked_issuers.remove_where(|revoked| revoked.until < cutoff) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Removes the revocations of the issuers that no longer verify, after the root `dropped` has left the trust
    /// bundle.
    pub(in crate::state) fn remove_needless_revoked_issuers(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        dropped: &KeyId,
        was_trusted: &BTreeSet<KeyId>,
    ) {
        let trusted = roots.trusted_roots(cluster);
        let is_primary = cluster.primary().is_none();
        let knows_signatures = cluster.supports(EXPOSURE);

        // A secondary can receive a revocation before its root, and must keep that one.
        let is_needless = |revoked: &RevokedIssuer| {
            if knows_signatures {
                !trusted.contains(&revoked.root) && (is_primary || was_trusted.contains(&revoked.root))
            } else {
                revoked.root == *dropped
            }
        };
        if self.revoked_issuers.remove_where(is_needless) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    pub(in crate::state) fn check_replicated_revoked_issuers(
        &self,
        issuers: &[RevokedIssuer],
    ) -> Result<(), Rejection> {
        // Allow twice the limit: revocations that have expired in the primary may still be present here.
        let new = issuers.iter().filter(|revoked| self.revoked_issuers.find(&revoked.issuer).is_none()).count();
        check::at_most("revoked issuers", self.revoked_issuers.count() + new, 2 * REVOKED_ISSUERS_MAX)?;
        issuers.iter().try_for_each(|revoked| check::text("the revocation reason", &revoked.reason, REASON_BYTES_MAX))
    }

    pub(in crate::state) fn shares_issuer_certificates(&self, cluster: &ClusterState, roots: &RootsState) -> bool {
        let has_revoked_issuer = cluster.supports(EXPOSURE) && self.revoked_issuers.count() > 0;
        has_revoked_issuer || self.shares_issuers_for_revoked_root(cluster, roots)
    }

    fn shares_issuers_for_revoked_root(&self, cluster: &ClusterState, roots: &RootsState) -> bool {
        // A primary at a lower feature level sends none, and an incomplete list would reject valid leaves.
        let has_all_issuers = cluster.primary().is_none() || !self.replicated_issuers.is_empty();
        cluster.supports(REVOKED_ROOT_ISSUERS) && has_all_issuers && roots.trusts_removed_revoked_root(cluster)
    }

    /// Makes agents and secondaries receive the issuers that this log entry has added, and the renewal window of a
    /// drained issuer that it has retired.
    pub(in crate::state) fn publish_issuer_changes(
        &self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        issuance: &IssuanceState,
    ) {
        let causes = [WatchKey::Issuers, WatchKey::RemoteIssuers, WatchKey::FeatureLevel(REVOKED_ROOT_ISSUERS)];
        if !causes.iter().any(|key| change.has_touched(key)) {
            return;
        }

        // No log entry marks the expiry of a cross-signed certificate, so verifiers may still have an earlier list.
        let may_have_shared =
            cluster.supports(REVOKED_ROOT_ISSUERS) && roots.revoked_cross_signatures().next().is_some();
        let has_retired_drained =
            issuance.issuers().any(|issuer| issuer.modified == change.revision() && self.is_issuer_drained(&issuer.id));

        if may_have_shared || has_retired_drained || self.shares_issuer_certificates(cluster, roots) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    pub(in crate::state) fn check_withdrawals(&self, withdrawals: &Withdrawals) -> Result<(), Rejection> {
        check::at_most("cross-signatures", withdrawals.cross_signatures.len(), CROSS_SIGNATURES_MAX)?;
        check::at_most("revoked servers", withdrawals.servers.len(), REVOKED_SERVERS_MAX)?;
        check::at_most("removed datacenters", withdrawals.datacenters.len(), REMOVED_DATACENTERS_MAX)?;
        withdrawals.datacenters.iter().try_for_each(check_shared_removal)?;

        let bytes = withdrawals.issuer_certificates.iter().map(|(_, certificate)| certificate.as_bytes().len()).sum();
        check::at_most("bytes in issuer certificates", bytes, ISSUER_CERTIFICATES_BYTES_MAX)?;
        self.check_replicated_revoked_issuers(&withdrawals.issuers)
    }

    pub(in crate::state) fn add_revoked_issuer(&mut self, change: &mut ApplyContext, revoked: RevokedIssuer) {
        self.revoked_issuers.put(Arc::new(revoked));

        self.announce_crl_withdrawal(change);
        change.touch(WatchKey::RevokedIssuers);
    }

    /// Removes the revocations under untrusted roots that the sender no longer lists. Roots are replicated in a
    /// separate table, so a revocation can arrive after its root was removed. Nothing else would clean it up.
    pub(in crate::state) fn remove_orphaned_revoked_issuers(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        listed: &[RevokedIssuer],
    ) {
        let trusted = if cluster.supports(EXPOSURE) {
            roots.trusted_roots(cluster)
        } else {
            roots.mesh().roots.keys().copied().collect()
        };
        let is_orphan = |revoked: &RevokedIssuer| {
            !trusted.contains(&revoked.root) && listed.iter().all(|other| other.issuer != revoked.issuer)
        };

        if cluster.supports(COMPROMISE) && self.revoked_issuers.remove_where(is_orphan) {
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Returns the issuer certificates that this secondary has received from the primary.
    pub(in crate::state) fn replicated_issuers(&self) -> &[(KeyId, Der)] {
        &self.replicated_issuers
    }

    pub(in crate::state) fn replicate_issuer_certificates(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        certificates: &[(KeyId, Der)],
    ) {
        // The primary sends none after deleting its last revocation, which this datacenter may still need.
        let is_needed = self.revoked_issuers.count() > 0 || self.shares_issuers_for_revoked_root(cluster, roots);
        let is_outdated = certificates.is_empty() && is_needed;

        if *self.replicated_issuers != certificates && !is_outdated {
            self.replicated_issuers = Arc::new(certificates.to_vec());
            change.touch(WatchKey::RevokedIssuers);
        }
    }
}
