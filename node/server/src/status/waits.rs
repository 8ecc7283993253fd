//! Presents the open waits as entries of `ca status`, as problems of `status`, and as warnings about a rotation.

pub(crate) mod descriptions;

use carrack_authority::{
    State,
    id::{KeyId, NodeId},
    plan::waits::{PartyKind, Wait, WaitKind, WaitState, Waits},
    time::Timestamp,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_client::{
    ca::{OpenWait, OpenWaitState},
    warning::{Warning, WarningCode},
};
use carrack_proto::server::DatacenterReport;

use self::descriptions::{command, describe};
use super::{
    lagging_parties::{self, Effect},
    pod_names::append_pod_names,
};
use crate::context::ServerContext;

/// Maximum number of problems of one code that a secondary reports.
pub(super) const REPORTED_PROBLEMS_MAX: usize = 8;

pub(crate) fn entry(state: &State, wait: &Wait, now: Timestamp) -> OpenWait {
    let rule = wait.kind.rule();
    let mut message = describe(wait, now);
    append_pod_names(state, &mut message);

    OpenWait {
        kind: rule.name.into(),
        change: rule.change.into(),
        harm: rule.harm.as_str().into(),
        state: match wait.state {
            WaitState::Blocking => OpenWaitState::Blocking,
            WaitState::NeedsDecision => OpenWaitState::NeedsDecision,
            WaitState::NotBlocking | WaitState::Harmful => OpenWaitState::NotBlocking,
        },
        harmed: wait.state == WaitState::Harmful,
        party_kind: wait.parties.kind.as_str().into(),
        party_count: wait.parties.count,
        parties: wait.parties.named.clone(),
        key: wait.key.map(|key| key.to_string()),
        since: wait.since.to_string(),
        deadline: wait.deadline.map(|deadline| deadline.to_string()),
        lease_expires_at: wait.parties.lease.map(|lease| lease.to_string()),
        message,
        command: command(wait),
    }
}

/// Returns the problems with this datacenter's parties, and those that its secondaries have reported.
pub(crate) fn problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let mut problems = local_problems(context, state);
    problems.extend(remote_problems(context, state));
    problems
}

fn remote_problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();

    // An unreachable secondary is reported separately, and its last report may never be replaced.
    for secondary in state.federation().datacenters() {
        let Some(report) = context.status.reports.current(secondary, context.now()) else { continue };
        let locate =
            |message: &String| format!("in datacenter {0}, {message} (run the commands in {0})", secondary.name);

        let lagging = lagging_parties::from_report(&secondary.name, &report);
        let kinds = [
            (Code::PartyAcceptsRevoked, Effect::AcceptsRevoked, &report.parties_accepting_revoked),
            (Code::PartyRejectsValid, Effect::FailsHandshakes, &report.parties_rejecting_valid),
        ];

        for (code, effect, messages) in kinds {
            let affected = lagging.parties.iter().filter(|party| party.effects.contains(&effect));
            let subjects: Vec<_> = affected.map(|party| party.party.clone()).collect();

            problems.extend(messages.iter().map(|message| code.with(locate(message)).about(subjects.clone())));
        }
    }
    problems
}

/// Adds this secondary's harmed parties to its report for the primary.
pub(super) fn add_to_report(context: &ServerContext, state: &State, report: &mut DatacenterReport) {
    for Problem { code, mut message, .. } in local_problems(context, state) {
        append_pod_names(state, &mut message);

        match code {
            Code::PartyAcceptsRevoked => report.parties_accepting_revoked.push(super::reports::shorten(&message)),
            Code::PartyRejectsValid => report.parties_rejecting_valid.push(super::reports::shorten(&message)),
            // The primary derives the other problems from its own state.
            _ => {}
        }
    }
}

fn local_problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let now = context.now();
    let waits = Waits::new(state, now, &context.wait_presence()).of_outdated_parties();

    let harmful = waits.iter().filter(|wait| wait.state == WaitState::Harmful);
    let problem =
        |wait: &Wait| Some(problem_code(wait)?.with(describe(wait, now)).about(wait.parties.owners.iter().cloned()));
    harmful.filter_map(problem).collect()
}

/// Adds the CRL subscribers that keep a server's new issuer from signing to that server's problem.
pub(super) fn with_awaited_subscribers(
    context: &ServerContext,
    state: &State,
    node: NodeId,
    problem: Problem,
) -> Problem {
    let now = context.now();
    let waits = Waits::new(state, now, &context.wait_presence()).of_new_issuers_on(node);
    let Some(wait) = waits.iter().find(|wait| wait.parties.count > 0) else { return problem };

    let message = format!("{}: {}", problem.message, describe(wait, now));
    problem.code.with(message).about(wait.parties.owners.iter().cloned())
}

fn problem_code(wait: &Wait) -> Option<Code> {
    match wait.kind {
        // `meshes::problems` reports these with the steps for each mesh.
        _ if wait.parties.kind == PartyKind::Mesh => None,
        WaitKind::CrlMissing | WaitKind::CrlLate => Some(Code::CrlSubscribersLate),
        WaitKind::JwtKey | WaitKind::JwtKeyRenewal => Some(Code::JwtKeyUnpublished),
        WaitKind::RevokedRoot | WaitKind::MissedRevocation => Some(Code::PartyAcceptsRevoked),
        _ => Some(Code::PartyRejectsValid),
    }
}

/// Returns the waits of a rotation that has not started. `anchors` holds the roots that would verify its chains.
pub(crate) fn planned(context: &ServerContext, state: &State, anchors: &[KeyId]) -> Vec<Wait> {
    Waits::new(state, context.now(), &context.wait_presence()).of_planned_rotation(anchors)
}

/// Returns a warning for each group of parties that a planned rotation would cut off.
pub(crate) fn warnings(planned: &[Wait], now: Timestamp) -> Vec<Warning> {
    let cut_off = planned.iter().filter(|wait| !wait.is_blocking());
    cut_off.map(|wait| Warning::new(WarningCode::DisconnectedParties, describe(wait, now))).collect()
}
