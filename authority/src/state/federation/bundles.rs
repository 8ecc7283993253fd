//! Stores the bundles of federated trust domains. They are written in the primary, and secondaries replicate them as
//! part of the policies table.

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use super::FederationState;
use crate::{
    access::acl::PolicyId,
    federation::{Page, Table},
    id::Revision,
    issuance::trust::{
        ALL_BUNDLES_BYTES_MAX, BUNDLE_BYTES_MAX, BUNDLES_MAX, BundleProfile, FederatedBundle,
        LEVEL_2_ALL_BUNDLES_BYTES_MAX, LEVEL_2_BUNDLE_BYTES_MAX, ReplicatedRecord, URL_BYTES_MAX,
    },
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::{SPIFFE_ID_BYTES_MAX, TrustDomain},
    state::{ApplyContext, ClusterState, check, replay::POST_QUANTUM, replicated_records::replicate_records},
};

impl FederationState {
    /// Returns the bundles of federated trust domains.
    pub fn federated_bundles(&self) -> impl Iterator<Item = &Arc<FederatedBundle>> {
        self.federated_bundles.values()
    }

    pub fn federated_bundle(&self, trust_domain: &TrustDomain) -> Option<&Arc<FederatedBundle>> {
        self.federated_bundles.get(&FederatedBundle::key_of(trust_domain))
    }

    pub(crate) const fn federated_bundles_by_key(&self) -> &OrdMap<Uuid, Arc<FederatedBundle>> {
        &self.federated_bundles
    }

    pub(in crate::state) fn put_federated_bundle(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        bundle: &FederatedBundle,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("the bundle of the trust domain `{}`", bundle.trust_domain);
        cluster.require_primary("a bundle of another trust domain")?;

        let former = self.federated_bundle(&bundle.trust_domain).cloned();
        let mut bundle = bundle.clone();
        bundle.created = former.as_ref().map_or(change.revision(), |former| former.created);
        (bundle.modified, bundle.received_at) =
            former.as_ref().map_or_else(Default::default, |former| (former.modified, former.received_at));
        if former.as_deref() == Some(&bundle) {
            return Ok(Outcome::Done);
        }

        check::unchanged(what(), expected, bundle.modified)?;
        if former.as_ref().is_some_and(|former| former.modified == change.revision()) {
            return Err(change.same_entry_conflict(what()));
        }
        if cluster.identity().is_some_and(|identity| identity.trust_domain == bundle.trust_domain) {
            return Err(check::invalid(
                what(),
                "the trust domain is the local one, whose bundle is built from this CA's roots",
            ));
        }
        if former.is_none() {
            change.check_not_recreated(&what(), bundle.key())?;
            check::has_capacity("bundles of other trust domains", self.federated_bundles.len(), BUNDLES_MAX)?;
        }

        let (bytes_max, total_max) = self.bundle_limits(cluster);
        check_bundle(&bundle, bytes_max)?;
        // A secondary below feature level 3 would stop replicating at such a record.
        if bundle.document.len() > LEVEL_2_BUNDLE_BYTES_MAX {
            cluster.require_readers(self, POST_QUANTUM)?;
        }
        let others = self.federated_bundles().filter(|other| other.trust_domain != bundle.trust_domain);
        let bytes = others.map(|other| other.document.len()).sum::<usize>() + bundle.document.len();
        check::at_most("bytes in the bundles of other trust domains", bytes, total_max)?;

        if former.is_none_or(|former| former.document != bundle.document) {
            bundle.received_at = change.now;
        }
        bundle.modified = change.revision();
        change.record_for_replication(Table::Policies, bundle.key());
        self.federated_bundles.insert(bundle.key(), Arc::new(bundle));
        change.touch(WatchKey::FederatedBundles);
        Ok(Outcome::Done)
    }

    /// Returns the size limits of one federated bundle and of all of them.
    pub(in crate::state) fn bundle_limits(&self, cluster: &ClusterState) -> (usize, usize) {
        if cluster.supports(POST_QUANTUM) {
            (BUNDLE_BYTES_MAX, ALL_BUNDLES_BYTES_MAX)
        } else {
            (LEVEL_2_BUNDLE_BYTES_MAX, LEVEL_2_ALL_BUNDLES_BYTES_MAX)
        }
    }

    pub(in crate::state) fn delete_federated_bundle(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        trust_domain: &TrustDomain,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("a bundle of another trust domain")?;

        let key = FederatedBundle::key_of(trust_domain);
        if let Some(deleted) = self.federated_bundles.remove(&key) {
            change.note_deletion(key, deleted.modified);
            change.add_tombstone((&*deleted).into());
            change.record_for_replication(Table::Policies, key);
            change.touch(WatchKey::FederatedBundles);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn replicate_federated_bundles(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[FederatedBundle],
        deleted: &[PolicyId],
    ) {
        if replicate_records(&mut self.federated_bundles, change.revision(), page, put, deleted) {
            change.touch(WatchKey::FederatedBundles);
        }
    }
}

pub(in crate::state) fn check_bundle(bundle: &FederatedBundle, bytes_max: usize) -> Result<(), Rejection> {
    check::text("the bundle", &bundle.document, bytes_max)?;

    let Some(endpoint) = &bundle.endpoint else { return Ok(()) };
    check::text("the bundle endpoint URL", &endpoint.url, URL_BYTES_MAX)?;
    match &endpoint.profile {
        BundleProfile::Web => Ok(()),
        BundleProfile::Spiffe(id) => check::text("the SPIFFE ID of the bundle endpoint", id, SPIFFE_ID_BYTES_MAX),
    }
}
