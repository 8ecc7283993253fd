//! Updates the tables after a recovery, a promotion, a reattachment, the removal of a datacenter or the deletion of a
//! namespace. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use super::IssuanceState;
use crate::{
    access::acl::Role,
    federation::Datacenter,
    state::{
        ApplyContext, ClusterState, FederationState, RevocationState, RootsState, commands::reattachment::Reattachment,
        replay::PRIMARY_HISTORY,
    },
};

impl IssuanceState {
    pub(in crate::state) fn on_recover(&mut self) {
        let Self {
            // Removing the lost servers has retired their keys. The primary retires a secondary's JWT-SVID signing keys
            // when that secondary reports its new server.
            issuers: _,
            issuer_requests: _,
            jwt_keys: _,
            // These certificates and names are still valid.
            remote_issuers: _,
            issuances: _,
            named_services: _,
        } = self;
    }

    pub(in crate::state) fn on_promote(&mut self, change: &mut ApplyContext, cluster: &ClusterState) {
        let Self {
            // The datacenter continues to issue with its own keys.
            issuers: _,
            issuer_requests: _,
            issuances: _,
            // The secondaries hand back their issuers.
            remote_issuers: _,
            // The replicas become the originals.
            named_services: _,
            jwt_keys: _,
        } = self;

        // This datacenter publishes these keys, but has no primary left to which it could confirm that.
        if let Some(own) = cluster.identity().filter(|_| cluster.supports(PRIMARY_HISTORY)) {
            for key in self.jwt_keys_to_confirm(cluster) {
                self.confirm_jwt_key(change, &key, &own.datacenter);
            }
        }
    }

    pub(in crate::state) fn on_reattach(&mut self, reattachment: &Reattachment) {
        let Self {
            remote_issuers,
            // The datacenter issues with its own keys for as long as their root stays active.
            issuers: _,
            issuer_requests: _,
            issuances: _,
            // The full resync replaces these.
            named_services: _,
            jwt_keys: _,
        } = self;

        if reattachment.was_primary {
            remote_issuers.clear();
        }
    }

    pub(in crate::state) fn on_remove_datacenter(&mut self, change: &mut ApplyContext, removed: &Datacenter) {
        let Self {
            // The call below retires the datacenter's keys.
            jwt_keys: _,
            // The datacenter's issuers stay trusted until they expire or are revoked.
            remote_issuers: _,
            // These do not refer to another datacenter.
            issuers: _,
            issuer_requests: _,
            issuances: _,
            named_services: _,
        } = self;

        self.remove_jwt_publisher(change, &removed.name);
    }

    pub(in crate::state) fn on_delete_namespace(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        roots: &RootsState,
        revocation: &RevocationState,
        record: &Role,
    ) {
        let Self {
            // The primary releases the names below, and the secondaries replicate that.
            named_services: _,
            // A leaf stays in the log until it expires.
            issuances: _,
            // All namespaces share the signing keys.
            issuers: _,
            issuer_requests: _,
            remote_issuers: _,
            jwt_keys: _,
        } = self;

        if cluster.primary().is_none() {
            let remote_expiry = federation.remote_leaf_expiry(cluster, roots);
            self.release_names_in(change, cluster, revocation, record.namespace(), remote_expiry);
        }
    }
}
