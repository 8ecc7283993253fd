//! Detects the milestones of a simulation run: the cluster has formed, has recovered from its faults, and has become
//! idle.

use std::sync::Arc;

use carrack_authority::{
    State,
    issuance::issuer::Issuer,
    plan::compromise::{CompromiseBlocker, CompromiseStep, respond},
    time::Timestamp,
};
use carrack_raft::Role;
use carrack_server::context::ServerContext;

use super::{agent::has_reconnected, convergence::not_converged, record::WorkloadRecord, tokens::pods::is_orphan};
use crate::world::{
    agent::AgentHost,
    datacenter_name,
    server::{Phase, Server},
    shared::RunContext,
};

fn datacenters(shared: &RunContext) -> std::ops::Range<usize> {
    0..shared.scenario.datacenters()
}

/// Returns whether the initial servers of every datacenter are voters and can issue certificates.
pub fn is_formed(shared: &RunContext) -> bool {
    shared.workload_record().is_formed
}

/// Fails with `unmet` unless the condition holds.
fn require(holds: bool, unmet: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(unmet()) }
}

/// Checks that every secondary has issued a leaf while the primary is down, or has refused for a valid reason.
pub fn check_stands_alone(shared: &RunContext) -> Result<(), String> {
    let unchecked = datacenters(shared)
        .skip(1)
        .find(|secondary| !shared.workload_record().checked_without_primary.contains(secondary));
    unchecked.map_or(Ok(()), |secondary| {
        Err(format!("{} has neither issued a leaf nor refused for a valid reason", datacenter_name(secondary)))
    })
}

/// Checks that every datacenter has exactly one leader among its healed servers, and that the operator has written and
/// read a policy there since the faults were healed.
pub fn check_live(shared: &RunContext) -> Result<(), String> {
    datacenters(shared).try_for_each(|datacenter| {
        check_one_leader(shared, datacenter)?;
        let workload_record = shared.workload_record();
        require(workload_record.live_datacenters.contains(&datacenter), || {
            let error =
                workload_record.liveness_errors.get(&datacenter).map_or("no request has completed", String::as_str);
            format!("the operator has not written and read a policy in {}: {error}", datacenter_name(datacenter))
        })
    })
}

/// Checks that nothing is left to do: every running member has applied the whole log, every job is done, certificates
/// are renewed, no rotation is in progress, and every secondary has the primary's tables.
pub fn check_at_rest(shared: &RunContext) -> Result<(), String> {
    require(shared.open_jobs() == 0, || "the operator has unfinished jobs".into())?;
    require(shared.workload_record().has_read_registers, || "the clients have not read the registers".into())?;
    datacenters(shared).try_for_each(|datacenter| check_datacenter_is_idle(shared, datacenter))?;
    not_converged(shared).into_iter().next().map_or(Ok(()), Err)?;

    let unconverged = agents(shared).find(|agent| !has_agent_converged(shared, agent));
    unconverged
        .map_or(Ok(()), |agent| Err(format!("the agent {} has not reconnected and passed its checks", agent.host)))
}

fn agents(shared: &RunContext) -> impl Iterator<Item = &Arc<AgentHost>> {
    shared.agents.values().filter(|agent| agent.belongs())
}

/// Returns whether an agent has reconnected and passed its convergence check.
fn has_agent_converged(shared: &RunContext, agent: &AgentHost) -> bool {
    agent.phase() == Phase::Running
        && has_reconnected(shared, agent)
        && has_agent_passed_check(&shared.workload_record(), agent)
}

fn has_agent_passed_check(workload_record: &WorkloadRecord, agent: &AgentHost) -> bool {
    workload_record.converged_agents.contains(&(agent.host.clone(), agent.starts()))
}

fn check_datacenter_is_idle(shared: &RunContext, datacenter: usize) -> Result<(), String> {
    let require = |holds, unmet: &str| require(holds, || format!("in {}, {unmet}", datacenter_name(datacenter)));
    let expected: Vec<&Arc<Server>> =
        shared.servers_of(datacenter).filter(|server| server.belongs() && server.is_core()).collect();
    let running: Vec<_> = expected.iter().filter_map(|server| server.context()).collect();

    // Check root rotations first, because they take the longest to finish.
    let are_rotated = running.iter().all(|context| are_rotations_done(&context.replica.state().state));
    require(running.len() == expected.len(), "a server is not running")?;
    require(are_rotated, "a rotation or the response to a compromise is unfinished")?;

    let has_forwarded = |context: &Arc<ServerContext>| {
        context.replica.state().state.revocation().unforwarded_revocations().count() == 0
    };
    require(running.iter().all(has_forwarded), "a revocation has not been forwarded to the primary")?;
    check_one_leader(shared, datacenter)?;

    // The leader deletes the tokens of pods whose service accounts have been deleted.
    let has_orphan = |context: &Arc<ServerContext>| {
        let state = &context.replica.state().state;
        // An expired token grants no permissions, and the next token write deletes it.
        let mut tokens =
            state.access().acl().tokens().filter(|token| token.expires_at.is_none_or(|end| end > state.now()));
        tokens.any(|token| is_orphan(&shared.kubernetes, datacenter, &token.description))
    };
    require(
        !(shared.scenario.has_pods() && running.iter().any(has_orphan)),
        "a deleted service account still has a token",
    )?;

    let statuses: Vec<_> = running.iter().map(|context| context.replica.status()).collect();
    let last = statuses.iter().filter_map(|status| status.last_log).max();
    let is_applied = statuses.iter().all(|status| status.last_log == last && Some(status.applied) == last);
    require(is_applied, "a server has not applied the whole log")?;

    require(
        running.iter().all(|context| has_renewed(shared, context)),
        "a server has not renewed its issuer or its certificate",
    )
}

/// Returns whether every root rotation has finished, which is the liveness part of `rotation_resumes`. A halted
/// datacenter is exempt, because rotations wait during a halt. The response to each compromised server must also be
/// complete, unless it is waiting for an operator or for the one-hour period in which the servers' clocks are
/// distrusted.
fn are_rotations_done(state: &State) -> bool {
    let mut next = state.revocation().compromised_servers().map(|server| respond(state, server));
    let has_responded = next
        .all(|step| matches!(step, CompromiseStep::Wait(CompromiseBlocker::Clocks | CompromiseBlocker::BundleFull)));
    state.cluster().is_halted()
        || (state.roots().rotation().is_none() && state.roots().pending_activation().is_none() && has_responded)
}

/// Returns whether a server's issuer and server certificate have more than a third of their lifetimes left. Both are
/// renewed halfway through their lifetimes.
fn has_renewed(shared: &RunContext, context: &ServerContext) -> bool {
    let applied = context.replica.state();
    let now = shared.clock.now();
    let issuer = context.issuance.service.issuer().and_then(|id| applied.state.issuance().issuer(&id).cloned());
    let member = applied.state.cluster().member(context.identity.node);
    let certificate = member.and_then(|member| member.certificate.as_ref());

    let has_third_left =
        |valid_from: Timestamp, expires_at: Timestamp| expires_at.since(now) > expires_at.since(valid_from) / 3;
    // An issuer that was signed while the clocks were behind cluster time is backdated by the difference, which does
    // not count as part of its lifetime.
    let signed_at = |issuer: &Issuer| issuer.not_after.minus(applied.state.roots().ca_config().config.intermediate_ttl);
    // If the primary's clocks are behind, an issuer has used part of its lifetime when it arrives. The secondary renews
    // it after half of the remainder.
    let received_at = |issuer: &Issuer| {
        shared.workload_record().issuers_received_at.get(&issuer.id).copied().unwrap_or(issuer.not_before)
    };
    let valid_from = |issuer: &Issuer| issuer.not_before.max(signed_at(issuer)).max(received_at(issuer));

    issuer.is_some_and(|issuer| has_third_left(valid_from(&issuer), issuer.not_after))
        && certificate.is_some_and(|certificate| has_third_left(certificate.not_before, certificate.not_after))
}

fn check_one_leader(shared: &RunContext, datacenter: usize) -> Result<(), String> {
    let contexts =
        shared.servers_of(datacenter).filter(|server| server.is_core()).filter_map(|server| server.context());
    let leaders = contexts.filter(|context| context.replica.subscribe().borrow().role == Role::Leader).count();
    require(leaders == 1, || format!("{} has {leaders} leaders", datacenter_name(datacenter)))
}

/// Describes the state of every server and agent, to help diagnose a violation.
pub fn describe_hosts(shared: &RunContext) -> String {
    let lines = shared.servers.values().filter(|server| server.belongs()).map(|server| {
        let Some(context) = server.context() else { return format!("{} is {:?}", server.host, server.phase()) };
        let status = context.replica.status();
        let leadership = &status.leadership;
        format!(
            "{} is {:?} of term {} (leader {:?}, voters {:?}, learners {:?}, log {:?}, committed {:?}, applied {}, \
             has issuer {}, has renewed {}, rotations done {}, problems {:?})",
            server.host,
            leadership.role,
            leadership.term,
            leadership.leader.map(|leader| leader.0),
            leadership.membership.voters.iter().map(|voter| voter.0).collect::<Vec<_>>(),
            leadership.membership.learners.iter().map(|voter| voter.0).collect::<Vec<_>>(),
            status.last_log,
            status.committed,
            status.applied,
            context.issuance.service.issuer().is_some(),
            has_renewed(shared, &context),
            are_rotations_done(&context.replica.state().state),
            context.status.task_errors.list(),
        )
    });
    // Collect the lines before locking the workload record, because `has_renewed` locks it too.
    let lines: Vec<String> = lines.collect();

    let workload_record = shared.workload_record();
    let agents = agents(shared).filter(|agent| !has_agent_passed_check(&workload_record, agent)).map(|agent| {
        let reason = workload_record.agent_convergence_errors.get(&(agent.host.clone(), agent.starts()));
        format!("the agent {} is {:?} with connection {:?}: {reason:?}", agent.host, agent.phase(), agent.connection())
    });
    let agents: Vec<String> = agents.chain(not_converged(shared)).collect();

    let open = format!("{} open jobs, registers read: {}", shared.open_jobs(), workload_record.has_read_registers);
    lines.into_iter().chain(agents).chain(std::iter::once(open)).collect::<Vec<_>>().join("; ")
}
