//! Records cross-signatures, and computes which roots a verifier trusts through them. Revocation, the compromise
//! response, pruning and `status` all use `trusted_through`.

use std::{collections::BTreeSet, sync::Arc};

use super::{RootsState, banned_keys::root_key_id};
use crate::{
    id::KeyId,
    outcome::WatchKey,
    revocation::exposure::{CROSS_SIGNATURES_MAX, CrossSignature, IssuerSummary, RemovedDatacenter, RootWarning},
    roots::root::{Ca, Root},
    state::{ApplyContext, ClusterState, IssuanceState, replay::EXPOSURE},
};

impl RootsState {
    /// Returns the roots whose certificates verify against the trust bundle.
    pub fn trusted_roots(&self, cluster: &ClusterState) -> BTreeSet<KeyId> {
        self.mesh.roots.keys().flat_map(|anchor| self.trusted_through(cluster, anchor)).collect()
    }

    /// Returns a revoked or compromised root that verifiers still accept because they trust `anchor`.
    pub fn revoked_root_behind(&self, cluster: &ClusterState, anchor: &KeyId) -> Option<KeyId> {
        self.trusted_through(cluster, anchor).into_iter().skip(1).find(|id| self.is_root_revoked(id))
    }

    pub fn cross_signatures(&self) -> impl Iterator<Item = &CrossSignature> {
        self.cross_signatures.values()
    }

    /// Returns the cross-signatures of the revoked roots that have left the trust bundle.
    pub(in crate::state) fn revoked_cross_signatures(&self) -> impl Iterator<Item = &CrossSignature> {
        self.cross_signatures().filter(|signature| signature.is_revoked && self.mesh.find(&signature.root).is_none())
    }

    /// Returns whether a revoked root has left the trust bundle, but its certificates still verify against it.
    pub(in crate::state) fn trusts_removed_revoked_root(&self, cluster: &ClusterState) -> bool {
        let revoked: BTreeSet<_> = self.revoked_cross_signatures().map(|signature| signature.root).collect();
        !revoked.is_empty() && !revoked.is_disjoint(&self.trusted_roots(cluster))
    }

    /// Returns whether a removed datacenter can sign certificates that verify against the trust bundle. `authorize`
    /// rejects them if their issuer is revoked, but other verifiers do not.
    pub fn is_still_trusted(&self, cluster: &ClusterState, removed: &RemovedDatacenter) -> bool {
        !removed.roots.is_disjoint(&self.trusted_roots(cluster))
    }

    /// Returns the roots whose certificates a verifier accepts because it trusts `anchor`, starting with `anchor`.
    ///
    /// A cross-signed certificate has path length 1, so a path can skip one root that has left the trust bundle, but
    /// not two in a row.
    pub fn trusted_through(&self, cluster: &ClusterState, anchor: &KeyId) -> Vec<KeyId> {
        let recorded =
            self.cross_signatures().map(|signature| (signature.signed_by, signature.root, signature.not_after));
        // Below feature level 4, only the roots in the trust bundle show who cross-signed them.
        let current = self.mesh.roots.values().filter_map(|root| {
            root.cross_cert.as_ref().map(|cross_cert| (cross_cert.signed_by, root.material.id, cross_cert.not_after))
        });
        let cutoff = cluster.expiry_cutoff();
        let edges = Vec::from_iter(recorded.chain(current).filter(|(.., not_after)| *not_after >= cutoff));

        let mut trusted = vec![*anchor];
        let mut expanded = BTreeSet::new();
        let mut next = vec![*anchor];
        let is_present = |id: &KeyId| id == anchor || self.mesh.find(id).is_some();
        while let Some(signer) = next.pop() {
            for (_, root, _) in edges.iter().filter(|(signed_by, ..)| *signed_by == signer) {
                if !trusted.contains(root) {
                    trusted.push(*root);
                }
                if (is_present(&signer) || is_present(root)) && expanded.insert(*root) {
                    next.push(*root);
                }
            }
        }
        trusted
    }

    pub(in crate::state) fn is_root_revoked(&self, id: &KeyId) -> bool {
        self.tainted(id).is_some_and(|tainted| tainted.is_compromised)
            || self.cross_signatures().any(|signature| signature.root == *id && signature.is_revoked)
    }

    /// Returns whether a root with this public key would make verifiers accept a revoked root again.
    pub(super) fn has_signed_revoked_root(&self, cluster: &ClusterState, key: &KeyId) -> bool {
        self.cross_signatures().any(|signature| {
            signature.signer_key == *key && self.revoked_root_behind(cluster, &signature.signed_by).is_some()
        })
    }

    /// Returns the cross-signatures in the form that other datacenters receive.
    pub(crate) fn shared_cross_signatures(&self) -> Vec<CrossSignature> {
        self.cross_signatures().map(|signature| CrossSignature { issuers: Vec::new(), ..*signature }).collect()
    }

    /// Returns the issuers under cross-signed roots that have left the trust bundle.
    pub(in crate::state) fn former_issuers(&self) -> impl Iterator<Item = &IssuerSummary> {
        self.cross_signatures().flat_map(|signature| &signature.issuers)
    }

    /// Records the cross-signature of a root, if it has one.
    pub(in crate::state) fn record_cross_signature(&mut self, cluster: &ClusterState, root: &Root) {
        let Some(cross_cert) = &root.cross_cert else { return };
        let signed_by = cross_cert.signed_by;
        let not_after = cross_cert.not_after;
        let signer_key = self.mesh.find(&signed_by).map_or(signed_by, |signer| root_key_id(&signer.material));

        let signature = CrossSignature {
            root: root.material.id,
            signed_by,
            signer_key,
            not_after,
            is_revoked: false,
            issuers: Vec::new(),
        };
        self.merge_cross_signature(cluster, &signature);
    }

    /// Adds a cross-signature. The merge never shortens a record or undoes a revocation.
    pub(in crate::state) fn merge_cross_signature(&mut self, cluster: &ClusterState, new: &CrossSignature) {
        if !cluster.supports(EXPOSURE) {
            return;
        }

        let signatures = Arc::make_mut(&mut self.cross_signatures);
        let record =
            signatures.entry((new.root, new.signed_by)).or_insert(CrossSignature { issuers: Vec::new(), ..*new });
        record.not_after = record.not_after.max(new.not_after);
        record.is_revoked |= new.is_revoked;

        if signatures.len() > CROSS_SIGNATURES_MAX {
            self.evict_cross_signature(cluster);
        }
    }

    /// Evicts the least important cross-signature, and adds a warning to the roots that lead to it.
    fn evict_cross_signature(&mut self, cluster: &ClusterState) {
        let trusted = self.trusted_roots(cluster);
        let cutoff = cluster.expiry_cutoff();
        let importance = |signature: &&CrossSignature| {
            let is_trusted = signature.not_after >= cutoff && trusted.contains(&signature.root);
            let is_in_bundle = self.mesh.find(&signature.root).is_some();
            (is_trusted, is_in_bundle, signature.is_revoked, signature.not_after)
        };
        let Some(evicted) = self.cross_signatures().min_by_key(importance).cloned() else { return };

        let warning =
            if evicted.is_revoked { RootWarning::UnknownCrossSignatures } else { RootWarning::IncompleteHistory };
        self.warn_signers_of(cluster, &evicted.root, warning);
        Arc::make_mut(&mut self.cross_signatures).remove(&(evicted.root, evicted.signed_by));
    }

    /// Records that a root outside the trust bundle, or about to leave it, must no longer be accepted. The leader then
    /// replaces every root that leads to it.
    pub(in crate::state) fn mark_root_revoked(&mut self, change: &mut ApplyContext, id: &KeyId) {
        if self.cross_signatures().any(|signature| signature.root == *id && !signature.is_revoked) {
            let signatures = Arc::make_mut(&mut self.cross_signatures).values_mut();
            for signature in signatures.filter(|signature| signature.root == *id) {
                signature.is_revoked = true;
            }

            change.touch(WatchKey::Roots(Ca::Mesh));
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Keeps the facts about a root that still matter after it has left the trust bundle. The root counts as revoked
    /// if an attacker can sign under it. `is_compromised` covers the servers, datacenters and issuers under the root.
    pub(in crate::state) fn record_departure(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        root: &Root,
        is_compromised: bool,
    ) {
        let id = root.material.id;
        let is_revoked =
            self.is_root_revoked(&id) || is_compromised || self.revoked_root_behind(cluster, &id).is_some();
        if is_revoked {
            self.ban_root_key(change, cluster, &id);
            self.mark_root_revoked(change, &id);
            self.report_incomplete_histories(change, cluster, root.material.not_before);
        } else if self.tainted(&id).is_some() {
            self.warn_signers_of(cluster, &id, RootWarning::UnknownCrossSignatures);
        }
        Arc::make_mut(&mut self.root_warnings).retain(|(root, _)| *root != id);

        if cluster.primary().is_none() && self.cross_signatures().any(|signature| signature.root == id) {
            let issuers = Vec::from_iter(issuance.current_issuers(cluster).filter(|issuer| issuer.root == id));
            let cutoff = change.expiry_cutoff;
            for signature in Arc::make_mut(&mut self.cross_signatures).values_mut() {
                signature.issuers.extend(issuers.iter().filter(|issuer| issuer.root == signature.root).cloned());
                signature.issuers.retain(|issuer| issuer.not_after >= cutoff);
            }

            // A secondary that joins later cannot learn of this cross-signature from the roots.
            change.touch(WatchKey::RevokedIssuers);
        }
    }
}
