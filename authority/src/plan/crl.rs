//! Decides when a set of CRLs is complete, and builds the CRL report for the other datacenters.

use std::collections::BTreeSet;

use super::{sign_crl::is_withdrawn, waits::Urgency};
use crate::{
    State,
    federation::Table,
    id::{KeyId, NodeId, Revision},
    issuance::issuer::{Issuer, IssuerPhase},
    revocation::crl::{CrlGap, CrlReport, WITHDRAWN_SERIALS_MAX},
    roots::{
        root::{Root, RootPhase},
        rotation::CLOCK_SKEW,
    },
    time::Timestamp,
};

/// Returns whether the list of datacenters is complete. A new or reattached secondary knows only the primary.
pub(crate) fn knows_datacenters(state: &State) -> bool {
    state.cluster().primary().is_none()
        || state.federation().replication_progress(Table::Datacenters).last_contact != Timestamp::EPOCH
}

/// Returns a reason why a verifier with this datacenter's CRLs could reject a valid certificate.
pub fn gap(state: &State) -> Option<CrlGap> {
    let roots = state.roots().mesh().bundle();
    let Some(own) = state.cluster().identity().filter(|_| !roots.is_empty() && knows_datacenters(state)) else {
        return Some(CrlGap::NotInitialized);
    };

    let crls = state.revocation().crls();
    let mut reports = Vec::new();
    for other in state.federation().datacenters() {
        let Some(report) = crls.report_of(&other.name) else { return Some(CrlGap::NoReport(other.name.clone())) };
        reports.push((&other.name, report));
    }

    if has_consul_certificates(state) || reports.iter().any(|(_, report)| report.has_consul_certificates) {
        return Some(CrlGap::Consul);
    }

    let remote = reports.iter().flat_map(|(name, report)| report.issuers.iter().map(|(id, root)| (*name, *id, *root)));
    let mut issuers = issuers_in_use(state).map(|issuer| (&own.datacenter, issuer.id, issuer.root)).chain(remote);
    let missing = issuers.find(|(_, id, root)| {
        crls.find(id).is_none() && !state.revocation().rejects_issuer(id) && !state.revocation().was_root_revoked(root)
    });
    let missing = missing.map(|(name, issuer, _)| CrlGap::Issuer { issuer, datacenter: name.clone() });

    let mut used_roots = roots.iter().filter(|root| root.phase != RootPhase::Prepared);
    used_roots.find_map(|root| root_gap(state, root)).or(missing)
}

/// Returns the reason to refuse a subscriber while no verifier in this datacenter enforces CRLs. The issuers under a
/// prepared root may not have waited for any subscriber, so that root needs its CRL too.
pub(crate) fn first_subscription_gap(state: &State) -> Option<CrlGap> {
    if state.revocation().crls().is_started() {
        return None;
    }
    gap(state).or_else(|| state.roots().mesh().bundle().iter().find_map(|root| root_gap(state, root)))
}

/// Returns the reason why this datacenter's subscribers may not enforce CRLs yet.
pub fn start_gap(state: &State) -> Option<CrlGap> {
    let own = state.cluster().identity().filter(|_| !state.revocation().crls().is_started())?;
    if let Some(gap) = first_subscription_gap(state) {
        return Some(gap);
    }

    let confirmed = |name| state.revocation().crls().report_of(name)?.confirmed.get(&own.datacenter).copied();
    let since = state.revocation().crls().delivery.subscribed_since;
    let unconfirmed = state.federation().datacenters().find(|other| since.is_none() || confirmed(&other.name) != since);
    unconfirmed.map(|other| CrlGap::Unconfirmed(other.name.clone()))
}

pub(super) fn root_gap(state: &State, root: &Root) -> Option<CrlGap> {
    let id = root.material.id;
    let Some(record) = state.revocation().crls().find(&id) else {
        return (root.material.not_after > state.now()).then_some(CrlGap::Root(id));
    };

    let until = record.crl.this_update.plus(CLOCK_SKEW);
    (until > state.cluster().clock().to_wall_time(state.now())).then_some(CrlGap::RootNotValidYet { root: id, until })
}

fn has_consul_certificates(state: &State) -> bool {
    state.roots().mesh().bundle().iter().any(|root| state.access().consul_dependency(root, state.now()).is_some())
}

pub(crate) fn may_sign(state: &State, issuer: &Issuer) -> bool {
    issuer.phase == IssuerPhase::Live && !state.revocation().crls().is_pending(&issuer.id)
}

pub(super) fn issuers_in_use(state: &State) -> impl Iterator<Item = &Issuer> {
    let is_used = |issuer: &Issuer| may_sign(state, issuer) || state.issuance().log().counts(&issuer.id).unexpired > 0;
    state
        .issuance()
        .issuers()
        .map(|issuer| &**issuer)
        .filter(move |issuer| issuer.not_after > state.now() && is_used(issuer))
}

/// Returns the latest revision of the CRLs that every awaited subscriber of this datacenter has loaded.
fn delivered_revision(state: &State, now: Timestamp) -> Revision {
    const LATEST: Revision = Revision(u64::MAX);

    let crls = state.revocation().crls();
    if !crls.is_started() {
        return LATEST;
    }

    let urgency = Urgency::new(state, now);
    let slowest =
        crls.subscribers().behind(LATEST).find(|subscriber| urgency.awaits_subscriber(state, subscriber, now));
    slowest.map_or(LATEST, |subscriber| subscriber.acknowledged)
}

/// Returns whether every reachable server has an issuer under `root` that may sign.
pub(super) fn is_ready(state: &State, root: &KeyId, absent: &BTreeSet<NodeId>) -> bool {
    let can_sign = |node| {
        state.issuance().issuers().any(|issuer| issuer.node == node && issuer.root == *root && may_sign(state, issuer))
    };
    state.cluster().members().all(|member| absent.contains(&member.node) || can_sign(member.node))
}

/// Returns this datacenter's report. `absent` holds the servers that have not responded to the leader for a while.
pub fn own_report(state: &State, now: Timestamp, absent: &BTreeSet<NodeId>) -> CrlReport {
    let subscribed_since = state.revocation().crls().delivery.subscribed_since;
    let crls = state.revocation().crls().by_signer.values().filter(|_| subscribed_since.is_some());
    let delivered = delivered_revision(state, now);
    let confirmed = state
        .revocation()
        .subscribed_datacenters(state.cluster())
        .filter_map(|(name, report)| Some((name.clone(), report.subscribed_since?)));

    let has_subscribers = state.revocation().has_crl_subscribers(state.cluster());
    let roots = state.roots().mesh().bundle();
    let prepared = roots.iter().filter(|root| root.phase == RootPhase::Prepared && has_subscribers);
    let revoked = has_subscribers.then(|| state.issuance().log().revoked().rev()).into_iter().flatten();
    let withdrawn = revoked.map(|record| &record.issuance).filter(|leaf| is_withdrawn(state, &leaf.issuer));

    CrlReport {
        subscribed_since,
        confirmed: confirmed.collect(),
        issuers: issuers_in_use(state).map(|issuer| (issuer.id, issuer.root)).collect(),
        has_consul_certificates: has_consul_certificates(state),
        delivered: crls.filter(|record| record.created <= delivered).map(|record| record.crl.signer).collect(),
        ready_roots: prepared.map(|root| root.material.id).filter(|root| is_ready(state, root, absent)).collect(),
        late: state.revocation().crls().late_subscribers(now),
        withdrawn_serials: withdrawn.map(|leaf| leaf.serial).take(WITHDRAWN_SERIALS_MAX).collect(),
    }
}
