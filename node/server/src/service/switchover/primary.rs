//! The steps of a switchover that the old primary performs.

use carrack_authority::{
    Rejection, State, WatchKey,
    recovery::{
        command::RecoveryCommand,
        switchover::{SwitchoverCommand, SwitchoverId, SwitchoverPhase},
    },
    spiffe::Name,
};
use carrack_client::{
    switchover::{PrimaryStep, PrimaryStepRequest, SwitchoverStepResponse},
    warning::{Warning, WarningCode},
};
use futures::future::join_all;

use super::{problems, read_report};
use crate::{
    federation::switchover::{request_decline, request_probe},
    service::{ServiceError, Session, promotion::losses},
};

pub async fn perform(
    session: &dyn Session,
    request: PrimaryStepRequest,
) -> Result<SwitchoverStepResponse, ServiceError> {
    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the primary role")?;

    let target = || Name::parse("To", &request.to).map_err(|error| ServiceError::Invalid(error.to_string()));
    let command = match request.step {
        PrimaryStep::Plan => return plan(session, state, &target()?, &request).await,
        PrimaryStep::Freeze => {
            let to = target()?;
            check_preconditions(session, state, &to, request.backup_index)?;
            SwitchoverCommand::Freeze { to }
        }
        PrimaryStep::Fence => fence_command(session, state, &target()?, request.backup_index).await?,
        PrimaryStep::Abandon => return abandon(session, state).await.map(|()| SwitchoverStepResponse::default()),
    };

    session.propose(command.into()).await?;
    Ok(SwitchoverStepResponse::default())
}

/// Ends this primary's switchover, so that it keeps its role. After the fencing, the target must decline first.
pub async fn abandon(session: &dyn Session, state: &State) -> Result<(), ServiceError> {
    let fenced = state.recovery().switchover_in(SwitchoverPhase::Fenced);
    let Some((id, target)) = fenced.and_then(|id| Some((id, state.federation().datacenter(&id.to)?))) else {
        return session.propose(SwitchoverCommand::Abandon.into()).await.map(drop);
    };

    if let Err(error) = request_decline(&session.server().federation, target, id).await {
        let SwitchoverId { from, to, .. } = id;
        return Err(ServiceError::Invalid(format!(
            "`{from}` is already fenced, and `{to}` has not confirmed that it will not become the primary: {error}. \
             Complete the switchover in `{to}`, or see docs/runbooks/switchover.md if `{to}` is lost"
        )));
    }
    session.propose(RecoveryCommand::CancelSwitchover(id.clone()).into()).await.map(drop)
}

async fn plan(
    session: &dyn Session,
    state: &State,
    to: &Name,
    request: &PrimaryStepRequest,
) -> Result<SwitchoverStepResponse, ServiceError> {
    check_preconditions(session, state, to, request.backup_index)?;

    // An outdated backup would bring back deleted binding rules. They share their revision with policies and roles.
    if request.copies_auth_methods && state.modified(&WatchKey::Policies).0 > request.backup_index {
        let text = "auth methods, binding rules, roles or policies have changed since the backup; use a newer backup";
        return Err(ServiceError::Conflict(text.into()));
    }
    read_report(session, state, to).await?;

    let own = &session.server().identity.datacenter;
    let others: Vec<_> = state.federation().datacenters().filter(|other| other.name != *to).collect();
    let probes = join_all(others.iter().map(|other| request_probe(&session.server().federation, other, to))).await;

    let mut warnings = Vec::new();
    for (other, probe) in others.iter().zip(probes) {
        let name = &other.name;
        let message = match probe {
            Ok(None) => continue,
            Ok(Some(error)) if state.recovery().frozen_by().is_none() => {
                let text = format!("`{name}` cannot reach the WAN port of `{to}`, and would lose its primary: {error}");
                return Err(ServiceError::Conflict(text));
            }
            Ok(Some(error)) => format!("{name} cannot reach {to}: {error}"),
            Err(error) => format!("{name} was not checked. Keep {own} running until it has reattached: {error}"),
        };
        warnings.push(Warning::new(WarningCode::DisconnectedParties, message));
    }

    if !request.copies_auth_methods {
        warnings.extend(stranded_methods_warning(state, to));
    }

    Ok(SwitchoverStepResponse {
        lost: losses::of_primary(state, request.copies_auth_methods),
        warnings: warnings.into(),
    })
}

fn stranded_methods_warning(state: &State, to: &Name) -> Option<Warning> {
    let methods = state.access().logins().methods().filter(|method| method.is_global);
    let names: Vec<&str> = methods.map(|method| method.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }

    let message = format!(
        "logins with `{}` will fail in every datacenter, unless {to} has its own method; add --auth-methods to copy \
         the auth methods and their binding rules",
        names.join("`, `")
    );
    Some(Warning::new(WarningCode::StrandedAuthMethod, message))
}

fn check_preconditions(session: &dyn Session, state: &State, to: &Name, backup_index: u64) -> Result<(), ServiceError> {
    if state.roots().external_providers().any(|provider| provider.modified.0 > backup_index) {
        let text = "the settings of a CA provider have changed since the backup; use a newer backup";
        return Err(ServiceError::Conflict(text.into()));
    }

    // After the fencing, only the promotion restores a primary.
    if state.recovery().switchover_in(SwitchoverPhase::Fenced).is_some_and(|switchover| switchover.to == *to) {
        return Ok(());
    }

    state.check_may_switch_over(to).map_err(as_conflict)?;
    match problems::unreplicated_problem(session.server(), state) {
        Some(problem) => Err(ServiceError::Conflict(format!("resolve this problem in the primary first: {problem}"))),
        None => Ok(()),
    }
}

async fn fence_command(
    session: &dyn Session,
    state: &State,
    to: &Name,
    backup_index: u64,
) -> Result<SwitchoverCommand, ServiceError> {
    let Some(id) = state.recovery().frozen_by().filter(|switchover| switchover.to == *to) else {
        return Err(ServiceError::Conflict(format!(
            "no switchover to `{to}` is in progress; it may have been abandoned"
        )));
    };
    check_preconditions(session, state, to, backup_index)?;

    let report = read_report(session, state, to).await?;
    if state.recovery().switchover_in(SwitchoverPhase::Frozen).is_some() {
        if report.in_phase(SwitchoverPhase::Verified) != Some(id) {
            return Err(ServiceError::Conflict(format!("`{to}` has not verified the root key for this switchover")));
        }
        if let Some(table) = state.unreplicated_table(&report.cursors) {
            return Err(ServiceError::Unavailable(format!("`{to}` has not replicated the table `{table}` yet")));
        }
    }

    Ok(SwitchoverCommand::Fence { id: id.clone(), cursors: report.cursors })
}

/// Refuses to remove a running target, because the removal makes a fenced primary the primary again.
pub async fn check_removal(session: &dyn Session, state: &State, name: &Name) -> Result<(), ServiceError> {
    let switchover =
        state.recovery().switchover_in(SwitchoverPhase::Fenced).filter(|switchover| switchover.to == *name);
    let Some(target) = switchover.and_then(|_| state.federation().datacenter(name)) else { return Ok(()) };

    if session.server().federation.forwarder.is_reachable(target).await {
        return Err(ServiceError::Conflict(format!(
            "`{name}` is running and may already be the primary; complete the switchover there, or stop its \
             servers first"
        )));
    }
    Ok(())
}

/// An obstacle in the state is not a mistake in the request.
fn as_conflict(rejection: Rejection) -> ServiceError {
    match rejection {
        Rejection::Invalid { reason, .. } => ServiceError::Conflict(format!("cannot switch over: {reason}")),
        other => other.into(),
    }
}
