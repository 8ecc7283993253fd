//! The leader task that lets pending issuers sign, and records the CRL report that other datacenters receive.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::{KeyId, Revision},
    plan::{
        crl::own_report,
        renew::RECHECK_INTERVAL,
        waits::{Release, Waits, time_to_next_deadline},
    },
    revocation::crl::{CrlCommand, DatacenterCrlReport},
    roots::root::Ca,
};
use carrack_base::log;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::sleep;

use super::commit;
use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope},
};

/// Thousands of subscribers acknowledge a change at about the same time, so one step handles many of them.
const STEP_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Interval between checks of the deadlines and of the unreachable servers, which no event signals.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct DeliveryTask(pub(super) Arc<ServerContext>);

impl Task for DeliveryTask {
    fn name(&self) -> &'static str {
        "track the delivery of CRLs"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[
            WatchKey::Crls,
            WatchKey::CrlReports,
            WatchKey::CrlSubscribers,
            WatchKey::Issuers,
            WatchKey::Roots(Ca::Mesh),
            WatchKey::Datacenters,
            WatchKey::Cluster,
        ]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let replica = &self.0.replica;
            let now = self.0.now();
            let presence = self.0.wait_presence();
            let waits = Waits::new(state, now, &presence);

            let released = waits.releases();
            if !released.is_empty() {
                let issuers = released.iter().map(|(issuer, _)| *issuer).collect();
                commit(replica, Command::Crl(CrlCommand::ReleaseIssuers(issuers))).await?;
                released.iter().for_each(|(issuer, release)| log_release(state, &waits, issuer, *release));
                return Ok(Step::Acted);
            }

            // Only other datacenters need the report, which scans every revoked leaf.
            if state.federation().datacenters().next().is_some() {
                let datacenter = self.0.identity.datacenter.clone();
                let report = own_report(state, now, &presence.absent_servers);
                if state.revocation().crls().report_of(&datacenter) != Some(&report) {
                    let report = DatacenterCrlReport { datacenter, revision: Revision(state.index()), report };
                    commit(replica, Command::Crl(CrlCommand::Report(report.into()))).await?;
                }
            }

            sleep(STEP_INTERVAL_MIN).await;
            Ok(Step::Idle(if state.revocation().has_crl_subscribers(state.cluster()) {
                time_to_next_deadline(&waits.of_new_issuers(), now, POLL_INTERVAL)
            } else {
                RECHECK_INTERVAL
            }))
        }
        .boxed()
    }
}

fn log_release(state: &State, waits: &Waits<'_>, issuer: &KeyId, release: Release) {
    let reason = match release {
        Release::Delivered => return,
        Release::NoOtherIssuer => "no other issuer can sign",
        Release::DeadlinePassed => "the deadline has passed",
    };

    let late = state.issuance().issuer(issuer).map(|issuer| waits.subscribers_without_root(&issuer.root));
    let late = late.filter(|late| late.count > 0).map(|late| late.to_string());
    log::warn!(%issuer, reason, late, "a new issuer signs without waiting; CRL subscribers reject its certificates \
        until they have loaded its CRL");
}
