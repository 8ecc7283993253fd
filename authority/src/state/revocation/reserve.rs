//! Divides the reserve of the revocation table. Each secondary has an equal share for the revocations that it forwards,
//! and this datacenter's ACME clients have one too. The last entries are for operators. No entry is ever evicted.

use super::RevocationState;
use crate::{
    id::Serial,
    outcome::Rejection,
    revocation::{BULK_REVOCATIONS_MAX, DELEGATED_REVOCATIONS_MAX, Revocation},
    spiffe::Name,
    state::FederationState,
};

fn share_per_datacenter(federation: &FederationState) -> usize {
    (DELEGATED_REVOCATIONS_MAX - BULK_REVOCATIONS_MAX) / (federation.datacenters().count() + 1)
}

impl RevocationState {
    /// Returns the number of revocations that fit into the table without using its reserve.
    pub fn unreserved_capacity(&self) -> usize {
        BULK_REVOCATIONS_MAX.saturating_sub(self.revocations.count())
    }

    /// Returns the number of further revocations that a datacenter's share admits.
    pub fn capacity_for(&self, federation: &FederationState, datacenter: &Name) -> usize {
        let used = self.charged_revocations.values().filter(|charged| *charged == datacenter).count();
        let unused_share = share_per_datacenter(federation).saturating_sub(used);

        let delegated = DELEGATED_REVOCATIONS_MAX.saturating_sub(self.revocations.count());
        delegated.min(self.unreserved_capacity() + unused_share)
    }

    /// Checks that the revocations fit into a datacenter's share, and returns those that use the reserve.
    pub(in crate::state) fn check_share(
        &self,
        federation: &FederationState,
        datacenter: &Name,
        revocations: &[Revocation],
    ) -> Result<Vec<Serial>, Rejection> {
        let serials = revocations.iter().map(|revocation| revocation.serial);
        let new: Vec<_> = serials.filter(|serial| self.revocations.find_by_serial(serial).is_none()).collect();

        if new.len() > self.capacity_for(federation, datacenter) {
            let what = format!(
                "revoked certificates of datacenter {datacenter} in the reserve of the revocation table (an operator \
                 can still revoke single certificates, or withdraw their issuer)"
            );
            return Err(Rejection::LimitReached { what, limit: share_per_datacenter(federation) as u64 });
        }

        Ok(new.into_iter().skip(self.unreserved_capacity()).collect())
    }

    /// Charges revocations to a datacenter until they expire. Skips those that were not stored.
    pub(in crate::state) fn charge(&mut self, datacenter: &Name, serials: &[Serial]) {
        for serial in serials.iter().filter(|serial| self.revocations.find_by_serial(serial).is_some()) {
            self.charged_revocations.insert(*serial, datacenter.clone());
        }
    }
}
