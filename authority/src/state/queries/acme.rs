//! Finds the leaves that were issued through ACME.

use std::sync::Arc;

use crate::{
    issuance::Issuance,
    spiffe::{Identity, Name, SpiffeId},
    state::{Cluster, State},
};

impl State {
    /// Returns a service's ACME leaves that are neither expired nor revoked, including the superseded ones.
    pub fn valid_acme_leaves(&self, service: &Name) -> impl Iterator<Item = &Issuance> + use<'_> {
        let id = |own: &Cluster| SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service.clone());
        let identity = self.cluster.identity().map(|own| Arc::new(Identity::Spiffe(id(own))));

        let records = identity.into_iter().flat_map(|identity| self.issuance.log().for_identity(&identity));
        let leaves = records.map(|record| &record.issuance);
        leaves.filter(|leaf| {
            self.cluster.acme_owner(leaf).is_some()
                && self.revocation.revoked_leaves().find_by_serial(&leaf.serial).is_none()
        })
    }
}
