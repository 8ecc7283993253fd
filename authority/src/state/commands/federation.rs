//! Admits datacenters, and applies their reports about their servers.

use std::time::Duration;

use uuid::Uuid;

use crate::{
    federation::{AdmitDatacenter, KnownServers},
    levels::readers::Reader,
    outcome::{Outcome, Rejection},
    recovery::history::EpochCause,
    roots::rotation::PROGRESS_REPORT_INTERVAL,
    spiffe::Name,
    state::{ApplyContext, State, replay::PRIMARY_HISTORY},
};

/// A secondary whose latest report is older than this has missed a report, and may be following another primary.
const REPORT_OVERDUE_AFTER: Duration = PROGRESS_REPORT_INTERVAL.saturating_add(Duration::from_secs(5));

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

        // A rollback may have undone a promotion of that datacenter before this primary learned of it.
        admitted.await_possible_followers(|state, secondary| {
            let report = state.roots.progress_of(secondary);
            report.is_some_and(|report| change.now.since(report.received_at) > REPORT_OVERDUE_AFTER)
        });

        *self = admitted;
        Ok(Outcome::Done)
    }

    /// Requests the handback of each secondary that may have followed another primary without a token. Such a secondary
    /// returns without a token too, and may be the only one that has that primary's withdrawals.
    pub(super) fn await_possible_followers(&mut self, may_have_left: impl Fn(&Self, &Name) -> bool) {
        if !self.cluster.supports(PRIMARY_HISTORY) {
            return;
        }

        for secondary in self.federation.datacenters() {
            let reader = Reader::Datacenter(secondary.name.clone(), secondary.cluster);
            if self.cluster.level_of(&reader) >= PRIMARY_HISTORY && may_have_left(self, &secondary.name) {
                self.recovery.await_handback(&secondary.name);
            }
        }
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
