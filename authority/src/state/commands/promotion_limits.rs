//! Changes the primary's limits on promotions.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::{
    id::NodeId,
    levels::readers::Reader,
    outcome::{Outcome, Rejection},
    recovery::promotion::{FORBIDDEN_PROMOTIONS_MAX, PromotionLimit},
    revocation::exposure::RevokedServer,
    spiffe::Name,
    state::{ApplyContext, State, check, replay::PROMOTION_LIMITS},
};

impl State {
    /// Checks that this datacenter can forbid the promotion of `name`, and that the other secondaries can enforce that.
    pub fn check_may_forbid_promotion(&self, name: &Name) -> Result<(), Rejection> {
        self.cluster.require_primary("the promotion policy")?;
        self.cluster.require(PROMOTION_LIMITS)?;

        let forbidden = self.federation.forbidden_promotions();
        if forbidden.contains(name) {
            return Ok(());
        }
        check::has_capacity("forbidden promotions", forbidden.len(), FORBIDDEN_PROMOTIONS_MAX)?;

        // The restricted datacenter must not be able to prevent its restriction. The level of a datacenter that has
        // not reattached is unknown.
        let outdated = self.federation.datacenters().filter(|other| {
            let level = self.cluster.level_of(&Reader::Datacenter(other.name.clone(), other.cluster));
            level < PROMOTION_LIMITS && other.name != *name && !self.recovery.awaits_handback(&other.name)
        });
        let datacenters: Vec<_> = outdated.map(|other| other.name.clone()).collect();
        if datacenters.is_empty() {
            return Ok(());
        }

        Err(Rejection::ReadersTooOld { needs: PROMOTION_LIMITS, datacenters, agents: Vec::new(), more: 0 })
    }

    pub(super) fn limit_promotion(
        &mut self,
        change: &mut ApplyContext,
        limit: &PromotionLimit,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the promotion policy")?;

        let mut forbidden = self.federation.forbidden_promotions().clone();
        match limit {
            PromotionLimit::Forbid(name) => {
                self.check_may_forbid_promotion(name)?;
                forbidden.insert(name.clone());
            }
            PromotionLimit::Allow(name) => {
                forbidden.remove(name);
            }
            PromotionLimit::ConfirmServerCa { datacenter, cluster, servers } => {
                return self.confirm_server_ca(change, datacenter, cluster, servers);
            }
        }

        self.federation.set_forbidden_promotions(change, forbidden);
        Ok(Outcome::Done)
    }

    /// Forbids the promotions that a secondary hands back. This primary's own promotion is a later decision.
    pub(super) fn merge_forbidden_promotions(&mut self, change: &mut ApplyContext, names: &BTreeSet<Name>) {
        let mut forbidden = self.federation.forbidden_promotions().clone();

        for name in names.iter().filter(|name| !self.cluster.is_own_datacenter(name)) {
            if forbidden.len() < FORBIDDEN_PROMOTIONS_MAX {
                forbidden.insert(name.clone());
            }
        }
        self.federation.set_forbidden_promotions(change, forbidden);
    }

    fn confirm_server_ca(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
        cluster: &Uuid,
        servers: &BTreeSet<NodeId>,
    ) -> Result<Outcome, Rejection> {
        self.federation.announcing_datacenter(&self.cluster, datacenter, cluster)?;

        let confirmed = &self.servers_awaiting_new_ca(datacenter) & servers;
        let is_replaced = |server: &RevokedServer| {
            self.federation.has_replaced_server_ca(server)
                || (server.cluster == *cluster && confirmed.contains(&server.node))
        };

        // The table of revoked servers bounds this one.
        let replaced = self.revocation.revoked_servers().iter().copied().filter(is_replaced).collect();
        self.federation.set_replaced_server_cas(change, replaced);
        Ok(Outcome::Done)
    }
}
