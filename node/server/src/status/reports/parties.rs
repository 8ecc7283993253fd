//! The part of a datacenter's report that names its agents, programs and CRL subscribers.

use std::collections::BTreeMap;

use carrack_authority::{
    State,
    revocation::crl::subscriber::{SUBSCRIBER_ID_BYTES_MAX, SubscriberList},
    roots::{
        party::PartyId,
        root::{ROOTS_MAX, RootPhase},
    },
    spiffe::Name,
    time::Timestamp,
};
use carrack_proto::server::{DatacenterReport, GoneHolder};

use super::Reports;
use crate::{
    context::ServerContext,
    service::compromise::root_removal::GONE_HOLDERS_MAX,
    status::lagging_parties::{self, LISTED_MAX},
};

/// Limits on the effects of one party in a received report. They leave room for those of later releases.
const EFFECTS_MAX: usize = 32;
const EFFECT_BYTES_MAX: usize = 64;

impl Reports {
    /// Returns the CRL subscribers that each other datacenter has recently reported as not up to date.
    pub(crate) fn pending_subscribers(&self, state: &State, now: Timestamp) -> BTreeMap<Name, SubscriberList> {
        let subscribed = state.revocation().subscribed_datacenters(state.cluster());

        let lists = subscribed.filter_map(|(name, _)| {
            let report = self.current(state.federation().datacenter(name)?, now)?;
            let ids = report.pending_subscribers.iter().filter_map(|id| match id.parse() {
                Ok(PartyId::Program(subscriber)) => Some(subscriber),
                _ => None,
            });

            Some((name.clone(), SubscriberList { count: report.pending_subscriber_count, named: ids.collect() }))
        });
        lists.collect()
    }
}

pub(super) fn add_to_report(context: &ServerContext, state: &State, report: &mut DatacenterReport) {
    lagging_parties::add_to_report(context, state, report);

    let subscribers = state.revocation().crls().subscribers();
    let pending: SubscriberList = subscribers.behind(state.revisions().crl_revision()).collect();
    report.pending_subscribers = pending.named.iter().map(ToString::to_string).collect();
    report.pending_subscriber_count = pending.count;

    // Only the primary removes roots.
    if state.cluster().primary().is_none() {
        return;
    }

    for root in state.roots().mesh().bundle().iter().filter(|root| root.phase == RootPhase::Retired) {
        let id = root.material.id;
        let holders = state.issuance().gone_holders(|issuer| issuer.root == id).into_iter().take(GONE_HOLDERS_MAX);

        report
            .gone_holders
            .extend(holders.map(|holder| GoneHolder { id: holder.to_string(), root: id.0.to_vec().into() }));
    }
}

/// Drops the entries of a received report that exceed its limits or have an invalid ID.
pub(super) fn bound(report: &mut DatacenterReport) {
    let is_valid = |id: &str| id.len() <= SUBSCRIBER_ID_BYTES_MAX && id.parse::<PartyId>().is_ok();

    report.lagging_parties.retain(|party| is_valid(&party.id));
    report.lagging_parties.truncate(LISTED_MAX);
    for party in &mut report.lagging_parties {
        party.effects.retain(|effect| effect.len() <= EFFECT_BYTES_MAX);
        party.effects.truncate(EFFECTS_MAX);
    }

    report.pending_subscribers.retain(|id| is_valid(id));
    report.pending_subscribers.truncate(LISTED_MAX);

    report.gone_holders.retain(|holder| is_valid(&holder.id));
    report.gone_holders.truncate(GONE_HOLDERS_MAX * ROOTS_MAX);
}
