//! Decides whether to accept a datacenter's claim to be the primary.
//!
//! A revoked server has the key of its datacenter's server CA, and can therefore impersonate any server there. The
//! refusal covers the whole datacenter until that CA is replaced.

use std::collections::BTreeSet;

use crate::{
    federation::Datacenter,
    id::NodeId,
    levels::readers::Reader,
    recovery::{
        history::{PrimaryHistory, Succession},
        promotion::{ClaimRefusal, ClaimVerdict, RoleReport},
    },
    revocation::exposure::RevokedServer,
    spiffe::Name,
    state::{
        State,
        replay::{PRIMARY_HISTORY, PROMOTION_LIMITS, TAKEOVER},
    },
};

impl State {
    /// Describes this datacenter's role to another one. Returns `None` below feature level 6.
    pub fn role_report(&self) -> Option<RoleReport> {
        let primary = self.cluster.primary().and_then(|name| self.federation.datacenter(name));

        self.cluster.supports(PRIMARY_HISTORY).then(|| RoleReport {
            primary: primary.map(|primary| Datacenter::clone(primary)),
            is_fenced: self.cluster.superseded_by().is_some(),
            history: self.recovery.history().clone(),
            certificate: self.recovery.promotion_certificate().cloned(),
            switchover: self.recovery.switchover().cloned(),
            declined: self.recovery.declined_switchover().cloned(),
        })
    }

    /// Returns the records that this primary replicates with its datacenters, once it has a history.
    pub(crate) fn succession(&self) -> Option<Succession> {
        let history = self.recovery.history();
        let key = self.roots.succession_key().map(|key| key.certificate.clone());
        let rolled_back_at = self.recovery.rollback().map(|rollback| rollback.at);
        let restored = self.restored_position();

        (!history.is_empty()).then(|| Succession { history: history.clone(), key, rolled_back_at, restored })
    }

    /// Decides how this primary responds to the claim of `claimant`. `is_promotion` is true if the claimant states that
    /// it was promoted to replace this very primary.
    pub fn judge_claim(&self, claimant: &Datacenter, claimed: &PrimaryHistory, is_promotion: bool) -> ClaimVerdict {
        if let Some(refusal) = self.claim_refusal(&claimant.name) {
            return ClaimVerdict::Refused(refusal);
        }

        // The history of another primary does not support the claim.
        let missing = PrimaryHistory::default();
        let claimed = if claimed.ends_with(claimant.cluster) { claimed } else { &missing };

        if self.has_succeeded(claimant, claimed) {
            return ClaimVerdict::Outdated;
        }

        // A primary without a history that another history names has returned to a state from before the first epoch.
        let own = self.recovery.history();
        let is_named = own.is_empty() && self.cluster.identity().is_some_and(|identity| claimed.names(identity.id));
        if is_promotion || is_named || claimed.outranks(own) {
            ClaimVerdict::Accepted
        } else {
            ClaimVerdict::Conflicting
        }
    }

    /// Returns whether this primary is later than the state from which `claimant` makes its claim.
    fn has_succeeded(&self, claimant: &Datacenter, claimed: &PrimaryHistory) -> bool {
        let own = self.recovery.history();
        if !claimed.is_empty() {
            return own.outranks(claimed);
        }

        // A datacenter that has had this history can lack it only after a rollback.
        let level = self.cluster.level_of(&Reader::Datacenter(claimant.name.clone(), claimant.cluster));
        let was_reattached = own.reattachments_of(claimant.cluster).next().is_some();
        own.names(claimant.cluster) || (was_reattached && level >= PRIMARY_HISTORY)
    }

    /// Returns why the claim of this or another datacenter to be the primary is refused, or `None` if it is accepted.
    pub fn claim_refusal(&self, datacenter: &Name) -> Option<ClaimRefusal> {
        if self.federation.forbidden_promotions().contains(datacenter) {
            return Some(ClaimRefusal::Forbidden);
        }

        let mut revoked = self.revoked_servers_of(datacenter).into_iter();
        revoked.find(|node| self.may_have_server_ca_key(datacenter, *node)).map(ClaimRefusal::ExposedServerCa)
    }

    /// Returns this datacenter's revoked servers that never had a key of its current server CA. A secondary reports
    /// them to the primary.
    pub fn revoked_servers_without_ca_key(&self) -> BTreeSet<NodeId> {
        let Some(own) = self.cluster.identity() else {
            return BTreeSet::new();
        };

        let mut revoked = self.revoked_servers_of(&own.datacenter);
        revoked.retain(|node| !self.may_have_server_ca_key(&own.datacenter, *node));
        revoked
    }

    /// Returns the revoked servers that a secondary has removed, but for which it has not confirmed a new server CA.
    pub fn servers_awaiting_new_ca(&self, datacenter: &Name) -> BTreeSet<NodeId> {
        let cluster = self.cluster_of(datacenter).filter(|_| self.cluster.supports(PROMOTION_LIMITS));

        let awaiting = self.revocation.revoked_servers().iter().filter(|server| {
            Some(server.cluster) == cluster
                && !self.federation.has_reported_server(datacenter, server.node)
                && !self.federation.has_replaced_server_ca(server)
        });
        awaiting.map(|server| server.node).collect()
    }

    fn may_have_server_ca_key(&self, datacenter: &Name, node: NodeId) -> bool {
        if self.cluster.is_own_datacenter(datacenter) {
            // Other datacenters also trust a retired root, until it is pruned.
            return self.roots.server().bundle().iter().any(|root| self.cluster.had_root_key(node, root));
        }
        if self.federation.has_reported_server(datacenter, node) {
            return true;
        }

        // Only the primary receives confirmations.
        let Some(cluster) = self.cluster_of(datacenter).filter(|_| self.cluster.primary().is_none()) else {
            return false;
        };

        // A datacenter below `TAKEOVER` cannot be promoted, so a claim at such a level means that the level is unknown.
        let level = self.cluster.level_of(&Reader::Datacenter(datacenter.clone(), cluster));
        if self.cluster.supports(PROMOTION_LIMITS) && !(TAKEOVER..PROMOTION_LIMITS).contains(&level) {
            return !self.federation.has_replaced_server_ca(&RevokedServer { cluster, node });
        }

        // Without confirmations, the end of the primary's response is the best available evidence.
        self.revocation.compromised_server(datacenter, node).is_some()
    }
}
