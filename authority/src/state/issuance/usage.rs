//! Counts the leaves that depend on a root or an issuer.

use std::collections::BTreeSet;

use super::IssuanceState;
use crate::{
    access::acme::AcmeCredential,
    id::{KeyId, Revision},
    issuance::{Grant, IssuanceRecord, issuer::Issuer},
    outcome::Rejection,
    roots::{
        mesh::{MeshKind, ProxyCount},
        party::PartyId,
    },
    spiffe::Name,
    state::{
        ClusterState, check,
        replay::{PRUNING_AFTER_REVOCATION, ROTATIONS},
    },
    text::error_text::counted,
    time::Timestamp,
};

/// Maximum number of example identities in an error message.
const EXAMPLE_IDENTITIES_MAX: usize = 3;

/// This datacenter's leaves under one root.
#[derive(Default)]
pub(in crate::state) struct RootUsage {
    pub(in crate::state) in_use: u64,
    pub(in crate::state) unexpired: u64,
    /// The expiry of the last leaf that delays the pruning of the root.
    pub(in crate::state) last_not_after: Timestamp,
}

impl IssuanceState {
    /// Returns the leaves of an ACME credential that are neither superseded nor revoked.
    pub fn acme_leaves_in_use(&self, credential: &AcmeCredential) -> impl Iterator<Item = &IssuanceRecord> + use<'_> {
        self.issuances.for_grant(&Grant::Token(credential.id)).filter(|record| self.issuances.is_in_use(record))
    }

    /// Returns the leaves under a root that are in use in this datacenter.
    pub fn in_use_under(&self, root: KeyId) -> impl Iterator<Item = &IssuanceRecord> {
        let issuers = self.issuers.values().filter(move |issuer| issuer.root == root);
        let records = issuers.flat_map(|issuer| self.issuances.for_issuer(issuer.id));
        records.filter(|record| self.issuances.is_in_use(record))
    }

    /// Returns the destroyed hosts whose last certificates come from the selected issuers.
    pub fn gone_holders(&self, is_selected: impl Fn(&Issuer) -> bool) -> BTreeSet<&PartyId> {
        let selected = self.issuers.values().filter(|issuer| is_selected(issuer));
        let issuers: BTreeSet<KeyId> =
            selected.map(|issuer| issuer.id).filter(|id| self.issuances.counts(id).gone > 0).collect();
        if issuers.is_empty() {
            return BTreeSet::new();
        }

        let leaves = self.issuances.gone_leaves().filter(|(record, _)| issuers.contains(&record.issuance.issuer));
        leaves.map(|(_, holder)| holder).collect()
    }

    /// Counts this datacenter's Istio certificates in use whose trust bundle is older than `revision`.
    pub(in crate::state) fn istio_issued_before(&self, revision: Revision, now: Timestamp) -> ProxyCount {
        let earlier = self.issuances.of_mesh(MeshKind::Istio).take_while(|record| record.index < revision.0);
        count(earlier.filter(|record| self.issuances.is_in_use(record)), now)
    }

    /// Counts this datacenter's proxy certificates that are in use under a root.
    pub fn proxies_under(&self, root: &KeyId, mesh: MeshKind) -> ProxyCount {
        let issuers =
            BTreeSet::from_iter(self.issuers.values().filter(|issuer| issuer.root == *root).map(|issuer| issuer.id));
        let under_root = self.issuances.of_mesh(mesh).filter(|record| issuers.contains(&record.issuance.issuer));
        count(under_root.filter(|record| self.issuances.is_in_use(record)), Timestamp::EPOCH)
    }

    /// Returns whether this datacenter has leaves in use under a root, other than those of mesh proxies.
    pub(crate) fn has_renewable_leaves(&self, cluster: &ClusterState, root: &KeyId) -> bool {
        self.leaves_under(cluster, root).in_use > self.proxies_in_use(root)
    }

    pub(in crate::state) fn proxies_in_use(&self, root: &KeyId) -> u64 {
        self.proxies_under(root, MeshKind::Linkerd).count + self.proxies_under(root, MeshKind::Istio).count
    }

    /// Returns the number of this datacenter's unexpired leaves under a root that do not delay its pruning.
    pub(in crate::state) fn revoked_leaves_under(&self, cluster: &ClusterState, root: &KeyId) -> u64 {
        let issuers =
            self.issuers.values().filter(|issuer| issuer.root == *root && cluster.supports(PRUNING_AFTER_REVOCATION));
        issuers.map(|issuer| self.issuances.counts(&issuer.id).unexpired_revoked).sum()
    }

    /// Formats a few identities with leaves in use under a root, as a suffix for an error message.
    pub(in crate::state) fn example_identities_under(&self, root: &KeyId) -> String {
        let examples: Vec<String> = self
            .in_use_under(*root)
            .take(EXAMPLE_IDENTITIES_MAX)
            .map(|record| record.issuance.identity.to_string())
            .collect();
        if examples.is_empty() { String::new() } else { format!(" (for example {})", examples.join(", ")) }
    }

    /// Fails if the local issuance log shows certificates in use under the issuer, or if the issuer belongs to another
    /// datacenter.
    pub(in crate::state) fn check_issuer_unused(
        &self,
        issuer: &KeyId,
        remote_datacenter: Option<&Name>,
    ) -> Result<(), Rejection> {
        let refused = |reason: String| Err(check::invalid(format!("the revocation of issuer {issuer}"), reason));
        if let Some(datacenter) = remote_datacenter {
            return refused(format!(
                "the issuer's certificates are recorded in datacenter {datacenter} and cannot be counted here; \
                 revoking the issuer makes them invalid until they are renewed; use `--force` to revoke it anyway"
            ));
        }

        let counts = self.issuances.counts(issuer);
        let count = counts.current - counts.gone;
        if count == 0 {
            return Ok(());
        }

        let current = self.issuances.for_issuer(*issuer).filter(|record| record.superseded_by.is_none());
        let examples: Vec<String> =
            current.take(EXAMPLE_IDENTITIES_MAX).map(|record| record.issuance.identity.to_string()).collect();
        refused(format!(
            "the issuer has {} in use (for example {}); once the issuer is revoked, its certificates are rejected \
             until they are renewed; use `--force` to revoke it anyway",
            counted(count, "certificate"),
            examples.join(", ")
        ))
    }

    /// Counts this datacenter's unexpired Linkerd certificates.
    pub(in crate::state) fn linkerd_proxies(&self, now: Timestamp) -> ProxyCount {
        count(self.issuances.of_mesh(MeshKind::Linkerd), now)
    }

    pub(in crate::state) fn leaves_under(&self, cluster: &ClusterState, root: &KeyId) -> RootUsage {
        let mut usage = RootUsage::default();

        for issuer in self.issuers.values().filter(|issuer| issuer.root == *root) {
            let counts = self.issuances.counts(&issuer.id);
            let revoked = if cluster.supports(ROTATIONS) { counts.revoked } else { 0 };
            usage.in_use += counts.current - revoked - counts.gone;
            usage.unexpired += counts.unexpired;

            if counts.unexpired_revoked < counts.unexpired || !cluster.supports(PRUNING_AFTER_REVOCATION) {
                usage.last_not_after = usage.last_not_after.max(counts.last_not_after);
            }
        }
        usage
    }
}

fn count<'a>(records: impl Iterator<Item = &'a IssuanceRecord>, now: Timestamp) -> ProxyCount {
    let expiries = records.map(|record| record.issuance.not_after).filter(|until| *until >= now);
    expiries.map(|until| ProxyCount { count: 1, until }).collect()
}
