//! Decides whether to accept a datacenter's claim to be the primary.
//!
//! A revoked server has the key of its datacenter's server CA, and can therefore impersonate any server there. The
//! refusal covers the whole datacenter until that CA is replaced.

use std::collections::BTreeSet;

use crate::{
    id::NodeId,
    levels::{PROMOTION_LIMITS, TAKEOVER, readers::Reader},
    recovery::promotion::ClaimRefusal,
    revocation::exposure::RevokedServer,
    spiffe::Name,
    state::State,
};

impl State {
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
        let Some(own) = self.cluster.identity().filter(|_| self.cluster.supports(PROMOTION_LIMITS)) else {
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
