//! Reads another datacenter's phase of a switchover, and reattaches this datacenter to the new primary.
//!
//! The old primary reattaches once the target has confirmed that the root signs. Every other secondary reattaches only
//! after its own primary has, so that a secondary cannot take over the others by claiming a switchover.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    State, WatchKey,
    federation::Datacenter,
    levels::SWITCHOVER,
    plan::renew::RECHECK_INTERVAL,
    recovery::switchover::{SwitchoverCommand, SwitchoverId, SwitchoverPhase, SwitchoverReport},
    spiffe::Name,
};
use carrack_base::{grpc_client::call_with_timeout, log};
use carrack_federation::WanError;
use carrack_proto::{
    convert::wan::switchover::report_from_wire,
    wan::{ProbeDatacenterRequest, ReportSwitchoverRequest, calls_client::CallsClient},
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use crate::{
    context::ServerContext,
    federation::FederationContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A probe can include several connection attempts of 4 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval at which a fenced primary polls the target. It issues no certificates in the meantime.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn fetch_report(
    federation: &FederationContext,
    datacenter: &Datacenter,
) -> Result<SwitchoverReport, WanError> {
    let server = federation.wan.connect_any(datacenter).await?;
    let mut client = CallsClient::new(server.channel.clone());

    let result =
        call_with_timeout(RESPONSE_TIMEOUT, ReportSwitchoverRequest {}, |request| client.report_switchover(request))
            .await;
    let response = result.map_err(|status| federation.wan.handle_failure(&server, &status))?;

    report_from_wire(response)
        .map_err(|error| WanError::Unreadable { datacenter: datacenter.name.clone(), reason: error.to_string() })
}

/// Has `secondary` connect to `target`, and returns that attempt's error. Replication does not use this path, so a
/// firewall may block it unnoticed.
pub(crate) async fn request_probe(
    federation: &FederationContext,
    secondary: &Datacenter,
    target: &Name,
) -> Result<Option<String>, WanError> {
    let server = federation.wan.connect_any(secondary).await?;
    let mut client = CallsClient::new(server.channel.clone());

    let request = ProbeDatacenterRequest { datacenter: target.to_string() };
    let result = call_with_timeout(PROBE_TIMEOUT, request, |request| client.probe_datacenter(request)).await;
    result.map(|response| response.error).map_err(|status| federation.wan.handle_failure(&server, &status))
}

/// Returns why this server cannot connect to the datacenter, or `None` if it can.
pub async fn connection_error(federation: &FederationContext, datacenter: &Datacenter) -> Option<String> {
    fetch_report(federation, datacenter).await.err().map(|error| error.to_string())
}

/// Reattaches this secondary if its `primary` has completed a switchover.
pub(crate) async fn reattach_if_primary_moved(
    context: &ServerContext,
    state: &State,
    primary: &Datacenter,
) -> Result<(), StepError> {
    if !state.cluster().supports(SWITCHOVER) {
        return Ok(());
    }

    let report = fetch_report(&context.federation, primary).await?;
    match report.in_phase(SwitchoverPhase::Reattached).zip(report.primary.as_ref()) {
        Some((id, target)) => reattach(context, id, target).await,
        None => Ok(()),
    }
}

async fn reattach(context: &ServerContext, id: &SwitchoverId, target: &Datacenter) -> Result<(), StepError> {
    let primary = Datacenter { is_primary: true, ..target.clone() };
    propose(&context.replica, SwitchoverCommand::Reattach { id: id.clone(), primary }.into()).await?;

    log::warn!(primary = %id.to, former_primary = %id.from, "this datacenter has reattached after a switchover");
    Ok(())
}

/// The leader task that reattaches a fenced primary.
pub struct SwitchoverTask(pub Arc<ServerContext>);

impl Task for SwitchoverTask {
    fn name(&self) -> &'static str {
        "reattach after a switchover"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let Some(id) = observed.state.recovery().switchover_in(SwitchoverPhase::Fenced) else {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            };
            let target = observed.state.federation().datacenter(&id.to).ok_or("the target is not a member")?;

            // Reattaching deletes this datacenter's copy of the root key.
            let report = fetch_report(&self.0.federation, target).await?;
            if report.in_phase(SwitchoverPhase::Confirmed) != Some(id) {
                return Ok(Step::Idle(POLL_INTERVAL));
            }

            reattach(&self.0, id, target).await?;
            Ok(Step::Acted)
        }
        .boxed()
    }
}
