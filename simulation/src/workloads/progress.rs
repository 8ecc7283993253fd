//! How far a world has come: formed, alive after its faults, at rest.

use std::sync::Arc;

use carrack_authority::{
    State,
    issuer::Issuer,
    plan::compromise::{Response, Waits, respond},
    time::Timestamp,
};
use carrack_raft::Role;
use carrack_roles::server::context::Context;

use super::{agent::has_come_back, book::Book, convergence::not_converged, tokens::pods::is_orphan};
use crate::world::{
    agent::AgentHost,
    server::{Phase, Server},
    shared::Shared,
};

fn datacenters(shared: &Shared) -> std::ops::Range<usize> {
    0..shared.scenario.datacenters()
}

/// Whether the first servers of every datacenter vote and issue.
pub fn is_formed(shared: &Shared) -> bool {
    shared.book().is_formed
}

/// Whether every secondary has issued without the primary, or has given the reason why it cannot.
pub fn stand_alone(shared: &Shared) -> bool {
    datacenters(shared).skip(1).all(|secondary| shared.book().stood_alone.contains(&secondary))
}

/// Whether the healed core of every datacenter has elected a leader, and the operator has read and written there since.
pub fn is_live(shared: &Shared) -> bool {
    datacenters(shared)
        .all(|datacenter| shared.book().has_proved_life.contains(&datacenter) && leaders(shared, datacenter) == 1)
}

/// Whether nothing is left to do: every running member has applied the whole log, every job is done, certificates are renewed, no rotation is
/// under way, and every secondary has the primary's tables.
pub fn is_at_rest(shared: &Shared) -> bool {
    shared.open_jobs() == 0
        && shared.book().has_read_registers
        && datacenters(shared).all(|datacenter| rests(shared, datacenter))
        && not_converged(shared).is_empty()
        && agents(shared).all(|agent| agent_rests(shared, agent))
}

fn agents(shared: &Shared) -> impl Iterator<Item = &Arc<AgentHost>> {
    shared.agents.values().filter(|agent| agent.belongs())
}

/// Whether an agent is connected again, and its workloads have checked its answers.
fn agent_rests(shared: &Shared, agent: &AgentHost) -> bool {
    agent.phase() == Phase::Running && has_come_back(shared, agent) && agent_rests_by(&shared.book(), agent)
}

fn agent_rests_by(book: &Book, agent: &AgentHost) -> bool {
    book.rested_agents.contains(&(agent.host.clone(), agent.starts()))
}

fn rests(shared: &Shared, datacenter: usize) -> bool {
    let expected: Vec<&Arc<Server>> =
        shared.servers_of(datacenter).filter(|server| server.belongs() && server.is_core()).collect();
    let running: Vec<_> = expected.iter().filter_map(|server| server.context()).collect();
    // Rotations take longest.
    let are_rotated = running.iter().all(|context| is_rotated(&context.replica.state().state));
    if running.len() < expected.len() || !are_rotated || leaders(shared, datacenter) != 1 {
        return false;
    }
    // The leader deletes the tokens of pods whose service accounts are gone.
    let has_orphan = |context: &Arc<Context>| {
        let state = &context.replica.state().state;
        // An expired token gives no rights; the next write of a token deletes it.
        let mut tokens = state.acl().tokens().filter(|token| token.expires_at.is_none_or(|end| end > state.now()));
        tokens.any(|token| is_orphan(&shared.kubernetes, datacenter, &token.description))
    };
    if shared.scenario.has_pods() && running.iter().any(has_orphan) {
        return false;
    }
    let statuses: Vec<_> = running.iter().map(|context| context.replica.status()).collect();
    let last = statuses.iter().filter_map(|status| status.last_log).max();
    statuses.iter().all(|status| status.last_log == last && Some(status.applied) == last)
        && running.iter().all(|context| has_renewed(shared, context))
}

/// Whether every rotation has come to its end (the liveness of `rotation_resumes`). One waits while nothing may be issued. The leader is done
/// with each server in other hands too, unless it needs an operator, or the hour in which the clocks are doubted.
fn is_rotated(state: &State) -> bool {
    let mut next = state.compromised_servers().map(|server| respond(state, server));
    let has_responded = next.all(|it| matches!(it, Response::Wait(Waits::Clocks | Waits::Room)));
    state.is_halted() || (state.rotation().is_none() && state.heard_activation().is_none() && has_responded)
}

/// Whether a server's issuer and its server certificate have more than a third of their lives left: both are renewed at half life.
fn has_renewed(shared: &Shared, context: &Context) -> bool {
    let (applied, now) = (context.replica.state(), shared.clock.now());
    let issuer = context.desk.issuer().and_then(|id| applied.state.issuer(&id).cloned());
    let member = applied.state.member(context.identity.node);
    let certificate = member.and_then(|member| member.certificate.as_ref());
    let is_young = |begins: Timestamp, ends: Timestamp| ends.since(now) > ends.since(begins) / 3;
    // One that was signed while the clocks were behind the log's time begins earlier by the gap, which was no part of its life.
    let signed_at = |issuer: &Issuer| issuer.not_after.minus(applied.state.ca_config().config.intermediate_ttl);
    // A primary whose clocks are behind signs one that is old as it comes: the secondary renews it at half of what is left.
    let came_at = |issuer: &Issuer| shared.book().issuers_came_at.get(&issuer.id).copied().unwrap_or(issuer.not_before);
    let begins = |issuer: &Issuer| issuer.not_before.max(signed_at(issuer)).max(came_at(issuer));
    issuer.is_some_and(|issuer| is_young(begins(&issuer), issuer.not_after))
        && certificate.is_some_and(|certificate| is_young(certificate.not_before, certificate.not_after))
}

fn leaders(shared: &Shared, datacenter: usize) -> usize {
    let contexts =
        shared.servers_of(datacenter).filter(|server| server.is_core()).filter_map(|server| server.context());
    contexts.filter(|context| context.replica.subscribe().borrow().role == Role::Leader).count()
}

/// The state of every server and agent, to find the cause of a violation.
pub fn standing(shared: &Shared) -> String {
    let lines = shared.servers.values().filter(|server| server.belongs()).map(|server| {
        let Some(context) = server.context() else { return format!("{} is {:?}", server.host, server.phase()) };
        let status = context.replica.status();
        let leadership = &status.leadership;
        format!(
            "{} is {:?} of term {} (leader {:?}, voters {:?}, learners {:?}, log {:?}, committed {:?}, applied {}, issues {}, has renewed {}, is rotated {}, troubles {:?})",
            server.host,
            leadership.role,
            leadership.term,
            leadership.leader.map(|leader| leader.0),
            leadership.membership.voters.iter().map(|voter| voter.0).collect::<Vec<_>>(),
            leadership.membership.learners.iter().map(|voter| voter.0).collect::<Vec<_>>(),
            status.last_log,
            status.committed,
            status.applied,
            context.desk.issuer().is_some(),
            has_renewed(shared, &context),
            is_rotated(&context.replica.state().state),
            context.troubles.list(),
        )
    });
    // Before the book is locked: `has_renewed` reads it.
    let lines: Vec<String> = lines.collect();
    let book = shared.book();
    let agents = agents(shared).filter(|agent| !agent_rests_by(&book, agent)).map(|agent| {
        let reason = book.restless_agents.get(&(agent.host.clone(), agent.starts()));
        format!("the agent {} is {:?} and follows {:?}: {reason:?}", agent.host, agent.phase(), agent.connection())
    });
    let agents: Vec<String> = agents.chain(not_converged(shared)).collect();
    let open = format!("{} open jobs, registers read: {}", shared.open_jobs(), book.has_read_registers);
    lines.into_iter().chain(agents).chain(std::iter::once(open)).collect::<Vec<_>>().join("; ")
}
