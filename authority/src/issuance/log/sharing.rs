//! Shares the allocations of equal identities, holders and names between records.

use std::sync::Arc;

use super::{IssuanceLog, IssuanceRecord};
use crate::spiffe::Identity;

impl IssuanceLog {
    /// Replaces the identity and the holder of a new record with equal values of earlier records. `former` is the
    /// sequence number of the record that it supersedes.
    pub(super) fn share_keys(&mut self, record: &mut IssuanceRecord, former: Option<u64>) {
        let issuance = &mut record.issuance;
        if let Some(former) = former.and_then(|former| self.records.find(former)) {
            issuance.identity = former.issuance.identity.clone();
            issuance.holder = former.issuance.holder.clone();
            return;
        }

        match self.by_identity.newest(&self.records, &issuance.identity) {
            Some(earlier) => issuance.identity = earlier.issuance.identity.clone(),
            None => self.share_names(&mut issuance.identity),
        }

        match self.first_of_holder.newest(&self.records, &issuance.holder) {
            Some(earlier) => issuance.holder = earlier.issuance.holder.clone(),
            None => self.first_of_holder.insert(&self.records, record),
        }
    }

    /// Shares the trust domain and the datacenter of an identity with those of earlier identities.
    pub(super) fn share_names(&mut self, identity: &mut Arc<Identity>) {
        let Identity::Spiffe(id) = Arc::make_mut(identity) else { return };
        let shared = self.shared_names.get_or_insert_with(|| id.clone());
        id.share_names(shared);

        if id.datacenter().is_some() && id.datacenter() != shared.datacenter() {
            shared.clone_from(id);
        }
    }
}
