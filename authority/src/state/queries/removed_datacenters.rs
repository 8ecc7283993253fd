//! Determines what a removed datacenter can still sign.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::{
    id::Revision,
    issuance::trust::JWT_SVID_TTL_MAX,
    revocation::exposure::{IssuerSummary, REMOVED_DATACENTERS_MAX, RemovalDecision, RemovedDatacenter},
    spiffe::Name,
    state::State,
    time::Timestamp,
};

impl State {
    /// Returns the removed datacenters that may still have unexpired issuers, oldest first. A secondary returns none,
    /// because it keeps its copies only for a takeover.
    pub fn removed_datacenters(&self) -> Vec<RemovedDatacenter> {
        if self.cluster.primary().is_some() {
            return Vec::new();
        }
        self.revocation.unexpired_removals(&self.cluster)
    }

    /// Returns the issuers of a removed datacenter that are still trusted and not revoked.
    pub fn accepted_issuers_of<'a>(&self, removed: &'a RemovedDatacenter) -> Vec<&'a IssuerSummary> {
        let roots = self.roots.trusted_roots(&self.cluster);
        let cutoff = self.cluster.expiry_cutoff();
        let trusted =
            removed.issuers.iter().filter(|issuer| roots.contains(&issuer.root) && issuer.not_after >= cutoff);
        trusted.filter(|issuer| self.revocation.revoked_issuers().find(&issuer.id).is_none()).collect()
    }

    /// Derives the datacenters that were removed below feature level 4 from the issuers that they left behind.
    pub(in crate::state) fn unrecorded_removals(&self) -> Vec<RemovedDatacenter> {
        let names = self.issuance.remote_issuers().map(|issuer| &issuer.datacenter);
        let names = BTreeSet::from_iter(names.filter(|name| self.federation.datacenter(name).is_none()));
        names.into_iter().take(REMOVED_DATACENTERS_MAX).map(|name| self.describe_removal(name, None)).collect()
    }

    pub(in crate::state) fn describe_removal(&self, name: &Name, cluster: Option<Uuid>) -> RemovedDatacenter {
        let issuers = Vec::from_iter(self.trusted_issuers().into_iter().filter(|issuer| issuer.datacenter == *name));

        // Before its handback, a datacenter may have issuers under inherited roots that this primary has no record of.
        let inherited =
            self.recovery.roots_of_lost_servers(&self.roots).filter(|_| self.recovery.awaits_handback(name));
        let inherited = inherited.map(|root| (root.material.id, root.material.not_after));

        let (roots, expiries): (_, Vec<Timestamp>) =
            issuers.iter().map(|issuer| (issuer.root, issuer.not_after)).chain(inherited).unzip();
        let until = expiries.into_iter().fold(self.now().plus(JWT_SVID_TTL_MAX), Timestamp::max);

        RemovedDatacenter {
            name: name.clone(),
            cluster,
            created: Revision(self.index),
            issuers,
            roots,
            until,
            decision: RemovalDecision::Pending,
        }
    }
}
