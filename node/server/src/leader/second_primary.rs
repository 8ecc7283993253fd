//! Looks for another primary among the members that do not replicate from this one. It fences this datacenter if that
//! member has succeeded it, and the member if it is outdated. Every other conflict is reported.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey, federation::Datacenter, plan::renew::RECHECK_INTERVAL, time::Timestamp,
};
use carrack_base::{grpc_client::failure_reason, log};
use carrack_federation::takeover::{
    fencing::DIAL_INTERVAL,
    rivals::{Rival, assess, query_member},
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::time::Instant;

use crate::{
    context::ServerContext,
    federation::roles::send_claim,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// The interval between queries of members that have stopped reporting.
const QUERY_INTERVAL: Duration = Duration::from_secs(10);
/// A secondary reports every 5 s, and its report can take as long again to reach the leader.
const REPORT_AGE_MAX: Duration = Duration::from_secs(20);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The leader task that looks for a second primary.
pub struct SecondPrimaryTask(pub Arc<ServerContext>);

impl SecondPrimaryTask {
    fn needs_query(&self, state: &State, member: &Datacenter) -> bool {
        let now = self.0.now();
        let report = self.0.status.reports.latest(member, now);
        let is_reporting = report.is_some_and(|report| now.since(Timestamp(report.received_at_ms)) < REPORT_AGE_MAX);

        !is_reporting || state.recovery().awaits_handback(&member.name)
    }

    /// Queries the members that need it, and returns the evidence of other primaries.
    async fn find_rivals(&self, observed: &State) -> Result<Vec<(Arc<Datacenter>, Rival)>, StepError> {
        let port = &*self.0.federation.forwarder;
        let members = observed.federation().datacenters().filter(|member| self.needs_query(observed, member));
        let responses =
            join_all(members.map(|member| async move { (member, query_member(port, observed, member).await) })).await;
        if responses.iter().all(|(member, response)| assess(observed, member, response).is_none()) {
            return Ok(Vec::new());
        }

        // The roles may have changed during the queries.
        let state = &self.0.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await?.state;
        let mut rivals = Vec::new();
        for (member, response) in responses {
            let is_current =
                state.federation().datacenter(&member.name).is_some_and(|now| now.created == member.created);
            if is_current && state.cluster().acts_as_primary() {
                rivals.extend(assess(state, member, &response).map(|rival| (member.clone(), rival)));
            }
        }
        Ok(rivals)
    }

    /// Sends this primary's claim to an outdated one, which may be unable to connect to this datacenter.
    async fn fence_member(&self, member: &Datacenter) {
        let sent = match self.0.federation.wan.connect_any(member).await {
            Ok(server) => send_claim(&self.0, server.channel, false).await.map_err(|status| failure_reason(&status)),
            Err(error) => Err(error.to_string()),
        };

        // `carrack status` reports the second primary until it is fenced.
        match sent {
            Ok(()) => log::warn!(datacenter = %member.name, "a former primary has returned, and is now fenced"),
            Err(error) => log::debug!(datacenter = %member.name, error, "cannot fence a former primary"),
        }
    }
}

impl Task for SecondPrimaryTask {
    fn name(&self) -> &'static str {
        "look for a second primary"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster, WatchKey::Datacenters]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let reports = &self.0.status.reports;
            if !state.cluster().acts_as_primary() || state.federation().datacenters().next().is_none() {
                reports.rivals.lock().clear();
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }

            let rivals = self.find_rivals(state).await?;
            reports.rivals.lock().clone_from(&rivals);

            for (member, rival) in &rivals {
                match rival {
                    Rival::Successor => {
                        let command = Command::Supersede { datacenter: member.name.clone(), cluster: member.cluster };
                        propose(&self.0.replica, command).await?;
                        log::error!(primary = %member.name, "another datacenter has become the primary; this \
                            datacenter is fenced and issues no more certificates");
                        return Ok(Step::Acted);
                    }
                    Rival::Refused(refusal) => {
                        reports.refused_claims.record_received(state, &member.name, Some(*refusal))
                    }
                    Rival::Outdated => self.fence_member(member).await,
                    Rival::Conflicting | Rival::Follows(_) | Rival::Estranged => {}
                }
            }

            let is_urgent = !rivals.is_empty() || state.recovery().awaited_handbacks().next().is_some();
            Ok(Step::Idle(if is_urgent { DIAL_INTERVAL } else { QUERY_INTERVAL }))
        }
        .boxed()
    }
}
