//! Tracks the verifiers that enforce CRLs, and the new issuers that wait for them.

use std::sync::Arc;

use super::RevocationState;
use crate::{
    id::KeyId,
    issuance::issuer::IssuerPhase,
    outcome::{Rejection, WatchKey},
    revocation::crl::{
        CrlReport, LATE_AFTER,
        subscriber::{SUBSCRIBER_ID_BYTES_MAX, Subscriber, SubscriberId},
    },
    roots::party::ProgramToken,
    spiffe::Name,
    state::{ApplyContext, ClusterState, IssuanceState, check},
    text::redacted::Redacted,
};

impl RevocationState {
    /// Returns the reports of the other datacenters that have CRL subscribers.
    pub fn subscribed_datacenters(&self, cluster: &ClusterState) -> impl Iterator<Item = (&Name, &CrlReport)> {
        let reports = self.crls.reports.iter().map(|(name, (recorded, _))| (name, &recorded.report));
        reports.filter(|(name, report)| report.subscribed_since.is_some() && !cluster.is_own_datacenter(name))
    }

    /// Returns whether any datacenter is known to have CRL subscribers.
    pub fn has_crl_subscribers(&self, cluster: &ClusterState) -> bool {
        self.crls.subscribers.count() > 0 || self.subscribed_datacenters(cluster).next().is_some()
    }

    pub(in crate::state) fn remove_crl_subscribers_of(&mut self, change: &mut ApplyContext, agent: &Name) {
        for id in Vec::from_iter(self.crls.subscribers.with_owner_of(&SubscriberId::for_agent(agent, "")).cloned()) {
            self.crls.subscribers.remove(&id);
            change.touch(WatchKey::CrlSubscribers);
        }
    }

    pub(in crate::state) fn update_crl_delivery(&mut self, change: &mut ApplyContext) {
        if self.crls.subscribers.expire(change.expiry_cutoff) {
            change.touch(WatchKey::CrlSubscribers);
        }

        let has_subscribers = self.crls.subscribers.count() > 0;
        if has_subscribers != self.crls.delivery.subscribed_since.is_some() {
            let delivery = Arc::make_mut(&mut self.crls.delivery);
            delivery.subscribed_since = has_subscribers.then_some(change.revision());
            delivery.is_started = false;
        }
    }

    pub(in crate::state) fn put_crl_subscriber(
        &mut self,
        change: &mut ApplyContext,
        subscriber: Subscriber,
        token: Option<ProgramToken>,
    ) {
        self.crls.subscribers.put(subscriber, token);
        change.touch(WatchKey::CrlSubscribers);
    }

    pub(in crate::state) fn rename_crl_subscriber(
        &mut self,
        change: &mut ApplyContext,
        from: &SubscriberId,
        to: &SubscriberId,
    ) {
        let token = self.crls.subscribers.token_of(from).copied();

        if let Some(subscriber) = self.crls.subscribers.remove(from) {
            self.put_crl_subscriber(change, Subscriber { id: to.clone(), ..subscriber }, token);
        }
    }

    pub(in crate::state) fn remove_crl_subscriber(
        &mut self,
        change: &mut ApplyContext,
        id: &SubscriberId,
    ) -> Result<(), Rejection> {
        let removed = self.crls.subscribers.remove(id);
        removed.ok_or_else(|| check::not_found(format!("the CRL subscriber `{}`", Redacted::new(&id.0))))?;

        change.touch(WatchKey::CrlSubscribers);
        Ok(())
    }

    pub(in crate::state) fn start_crl_enforcement(&mut self, change: &mut ApplyContext) {
        Arc::make_mut(&mut self.crls.delivery).is_started = true;
        change.touch(WatchKey::CrlSubscribers);
    }

    /// Records when the CRLs changed, which determines when a subscriber counts as late.
    pub(in crate::state) fn record_crl_change(&mut self, change: &ApplyContext) {
        let changes = &mut Arc::make_mut(&mut self.crls.delivery).changes;
        let oldest = changes.range(..=change.now.minus(LATE_AFTER)).next_back().map(|(at, _)| *at);

        changes.retain(|at, _| (oldest.unwrap_or_default()..=change.now).contains(at));
        changes.insert(change.now.floor_to_second(), change.revision());
    }

    /// Keeps a new issuer from signing until the subscribers have its CRL. Does nothing without subscribers.
    pub(in crate::state) fn begin_wait_for_crl(
        &mut self,
        change: &ApplyContext,
        cluster: &ClusterState,
        issuer: KeyId,
    ) {
        if self.has_crl_subscribers(cluster) {
            Arc::make_mut(&mut self.crls.delivery).pending_issuers.insert(issuer, change.now);
        }
    }

    /// Returns whether the issuer was waiting.
    pub(in crate::state) fn end_wait_for_crl(&mut self, issuer: &KeyId) -> bool {
        Arc::make_mut(&mut self.crls.delivery).pending_issuers.remove(issuer).is_some()
    }

    pub(in crate::state) fn end_waits_of_retired_issuers(&mut self, issuance: &IssuanceState) {
        let mut pending = self.crls.delivery.pending_issuers.clone();
        pending.retain(|id, _| issuance.issuer(id).is_some_and(|issuer| issuer.phase == IssuerPhase::Live));
        Arc::make_mut(&mut self.crls.delivery).pending_issuers = pending;
    }
}

/// Operators copy an ID from a status message into a command, so it must contain no shell syntax.
pub(in crate::state) fn check_subscriber_id(id: &SubscriberId) -> Result<(), Rejection> {
    check::text("the ID of a CRL subscriber", &id.0, SUBSCRIBER_ID_BYTES_MAX)?;
    if id.0.bytes().all(SubscriberId::is_allowed_byte) {
        return Ok(());
    }
    Err(check::invalid("the name of a CRL subscriber", "it may contain only ASCII letters, digits and / : . _ - %"))
}
