//! Admits datacenters, and applies their reports about their servers.

use uuid::Uuid;

use crate::{
    federation::{AdmitDatacenter, KnownServers},
    outcome::{Outcome, Rejection},
    recovery::history::EpochCause,
    spiffe::Name,
    state::{ApplyContext, State},
};

impl State {
    /// Admits an existing datacenter, and waits for its handback. A token that was created for a member replaces that
    /// member's record.
    pub(super) fn reattach_datacenter(
        &mut self,
        change: &mut ApplyContext,
        admit: &AdmitDatacenter,
    ) -> Result<Outcome, Rejection> {
        let name = &admit.facts.name;
        let Some(token) = self.federation.federation_token(&admit.secret).filter(|token| token.consumed.is_none())
        else {
            return self.admit_datacenter(change, admit);
        };

        let known = self.federation.datacenter(name).filter(|member| self.recovery.may_reattach(member));
        let is_replaced =
            known.is_some_and(|known| known.cluster == admit.facts.cluster && known.created < token.created);

        let mut admitted = self.clone();
        if is_replaced {
            admitted.federation.forget_datacenter(name);
        }
        admitted.admit_datacenter(change, admit)?;
        admitted.recovery.await_handback(name);
        admitted.recovery.append_epoch(change, &self.cluster, EpochCause::Reattachment(admit.facts.cluster), None);
        *self = admitted;
        Ok(Outcome::Done)
    }

    pub(super) fn admit_datacenter(
        &mut self,
        change: &mut ApplyContext,
        admit: &AdmitDatacenter,
    ) -> Result<Outcome, Rejection> {
        let is_retry = self.federation.federation_token(&admit.secret).is_some_and(|token| token.consumed.is_some());
        let outcome = self.federation.redeem_federation_token(change, &self.cluster, admit)?;

        if !is_retry {
            self.revocation.forget_removal(change, admit.facts.cluster);
        }
        Ok(outcome)
    }

    pub(super) fn announce_servers_of(
        &mut self,
        change: &mut ApplyContext,
        name: &Name,
        cluster: &Uuid,
        servers: &KnownServers,
    ) -> Result<Outcome, Rejection> {
        if let Some(servers) = self.federation.record_servers_of(change, &self.cluster, name, cluster, servers)? {
            self.issuance.retire_jwt_keys(change, |key| key.datacenter == *name && servers.is_removed(key.node));
        }
        Ok(Outcome::Done)
    }
}
