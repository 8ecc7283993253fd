//! Reads another datacenter's phase of a switchover, and completes or undoes the switchover in this datacenter.
//!
//! The old primary reattaches once the target has confirmed that the root signs. Every other secondary reattaches only
//! after its own primary has, so that a secondary cannot take over the others by claiming a switchover.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    State, WatchKey,
    federation::Datacenter,
    plan::renew::RECHECK_INTERVAL,
    recovery::{
        command::RecoveryCommand,
        switchover::{Switchover, SwitchoverCommand, SwitchoverId, SwitchoverPhase, SwitchoverReport},
    },
    spiffe::Name,
};
use carrack_base::{grpc_client::call_with_timeout, log};
use carrack_federation::{
    WanError,
    takeover::{promotion::query_role, succession::is_outdated},
};
use carrack_proto::{
    convert::wan::switchover::report_from_wire,
    wan::{DeclineSwitchoverRequest, ProbeDatacenterRequest, ReportSwitchoverRequest, calls_client::CallsClient},
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};

use crate::{
    context::ServerContext,
    federation::FederationContext,
    keys::RootKeys,
    reconciler::{Step, StepError, Task, TaskScope, propose},
    service::switchover::target::check_active_root,
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A probe can include several connection attempts of 4 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval at which a fenced primary polls the target. It issues no certificates in the meantime.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the leader leaves the confirmation to the operator's command. A provider may bill each test signature.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(5);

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
    let report = fetch_report(&context.federation, primary).await?;
    let Some((id, target)) = report.in_phase(SwitchoverPhase::Reattached).zip(report.primary.as_ref()) else {
        return Ok(());
    };
    if id.from != primary.name || state.cluster().is_own_datacenter(&target.name) {
        return Ok(());
    }

    // The primary may have been rolled back to a switchover that later ones have undone.
    if !state.recovery().history().is_empty() {
        let role = query_role(&*context.federation.forwarder, primary).await.ok_or("the primary did not respond")?;
        if role.report.is_some_and(|report| is_outdated(state, &report)) {
            return Ok(());
        }
    }
    reattach(context, id, target).await
}

/// Has the target of a switchover commit that it is never promoted in it.
pub(crate) async fn request_decline(
    federation: &FederationContext,
    target: &Datacenter,
    id: &SwitchoverId,
) -> Result<(), WanError> {
    let server = federation.wan.connect_any(target).await?;
    let mut client = CallsClient::new(server.channel.clone());

    let request = DeclineSwitchoverRequest { revision: id.revision.0 };
    let result = call_with_timeout(RESPONSE_TIMEOUT, request, |request| client.decline_switchover(request)).await;
    result.map(drop).map_err(|status| federation.wan.handle_failure(&server, &status))
}

async fn reattach(context: &ServerContext, id: &SwitchoverId, target: &Datacenter) -> Result<(), StepError> {
    let primary = Datacenter { is_primary: true, ..target.clone() };
    propose(&context.replica, SwitchoverCommand::Reattach { id: id.clone(), primary }.into()).await?;

    log::warn!(primary = %id.to, former_primary = %id.from, "this datacenter has reattached after a switchover");
    Ok(())
}

/// The leader task that ends a switchover after the fencing, in the old primary and in the target.
pub struct SwitchoverTask {
    pub context: Arc<ServerContext>,
    pub keys: RootKeys,
}

impl SwitchoverTask {
    /// Reattaches this fenced primary once the target has confirmed, or resumes once it has declined.
    async fn follow_target(&self, state: &State, id: &SwitchoverId) -> Result<Step, StepError> {
        let target = state.federation().datacenter(&id.to).ok_or("the target is not a member")?;

        // Reattaching deletes this datacenter's copy of the root key.
        let report = fetch_report(&self.context.federation, target).await?;
        if report.in_phase(SwitchoverPhase::Confirmed) == Some(id) {
            reattach(&self.context, id, target).await?;
            return Ok(Step::Acted);
        }

        // A target that declines deletes its record of the switchover.
        let is_in_progress = report.switchover.is_some_and(|switchover| switchover.id == *id);
        if is_in_progress {
            return Ok(Step::Idle(POLL_INTERVAL));
        }

        let role = query_role(&*self.context.federation.forwarder, target).await.and_then(|role| role.report);
        if role.is_none_or(|role| role.declined.as_ref() != Some(id)) {
            return Ok(Step::Idle(POLL_INTERVAL));
        }

        propose(&self.context.replica, RecoveryCommand::CancelSwitchover(id.clone()).into()).await?;
        log::warn!(target = %id.to, "the target has declined the switchover; this datacenter is the primary again");
        Ok(Step::Acted)
    }

    /// Confirms that the root of this promoted target signs, if the operator's command has not done so.
    async fn confirm(&self, state: &State, switchover: &Switchover) -> Result<Step, StepError> {
        let has_key = state.roots().mesh().active().is_some_and(|root| !root.material.is_key_lost());
        if !has_key {
            return Ok(Step::Idle(RECHECK_INTERVAL));
        }

        let remaining = switchover.since.plus(CONFIRMATION_DELAY).since(self.context.now());
        if !remaining.is_zero() {
            return Ok(Step::Idle(remaining));
        }

        check_active_root(&self.context, &self.keys, state).await?;
        propose(&self.context.replica, SwitchoverCommand::Confirm(switchover.id.clone()).into()).await?;
        Ok(Step::Acted)
    }
}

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
            let state = &observed.state;
            match state.recovery().switchover() {
                Some(switchover) if switchover.phase == SwitchoverPhase::Fenced => {
                    self.follow_target(state, &switchover.id).await
                }
                Some(switchover) if switchover.phase == SwitchoverPhase::Promoted => {
                    self.confirm(state, switchover).await
                }
                _ => Ok(Step::Idle(RECHECK_INTERVAL)),
            }
        }
        .boxed()
    }
}
