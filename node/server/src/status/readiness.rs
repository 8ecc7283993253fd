//! Decides whether this server can issue certificates.

use std::time::Duration;

use carrack_authority::{State, recovery::switchover::SwitchoverPhase, spiffe::Name, time::format_short_duration};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};

use super::replica::ReplicaSummary;
use crate::{
    cluster::clock_problems,
    context::ServerContext,
    issuance::service::{halt_unknown_reason, missing_issuer_reason},
    service::switchover,
};

/// A write to the Raft log that takes this long counts as hung. Clients have timed out by then.
const WRITE_STALLED_AFTER: Duration = Duration::from_secs(10);

/// The conditions that stop every server of a datacenter from issuing. The operator needs the API to end them.
const SHARED_CONDITIONS: [Code; 6] = [
    Code::IssuingHalted,
    Code::HaltUnknown,
    Code::PrimarySuperseded,
    Code::RecoveryHold,
    Code::NotYetValid,
    Code::DiskFull,
];

/// Returns whether no other server of the datacenter can be ready either.
pub fn is_shared(code: Code, state: &State) -> bool {
    let active = state.roots().mesh().active();
    let has_issuer =
        |node| active.is_some_and(|root| state.issuance().has_issuer(state.cluster(), node, &root.material.id));
    let can_any_server_sign = state.cluster().members().any(|member| has_issuer(member.node));

    SHARED_CONDITIONS.contains(&code) || (code == Code::NoIssuer && !can_any_server_sign)
}

/// Returns the reasons why this server cannot issue certificates now. The list is empty if it can.
pub fn not_ready_reasons(context: &ServerContext, state: &State) -> Vec<Problem> {
    let summary = ReplicaSummary::capture(&context.replica);

    // Any other problem would be a consequence of this one, so report it alone.
    if let Some(refusal) = context.replica.exclusion_reason() {
        return vec![Code::ServerExcluded.with(refusal)];
    }
    if let Some(removal) = context.removal_reason() {
        return vec![Code::ServerRemoved.with(removal)];
    }
    if let Some(promoted) = state.cluster().superseded_by() {
        return vec![Code::PrimarySuperseded.with(superseded_problem(state, promoted))];
    }

    let mut reasons = Vec::new();
    if state.cluster().identity().is_none() {
        reasons.push(Code::NotInitialized.with("the datacenter is not initialized yet: this server has no state"));
    }
    if summary.leader.is_none() {
        reasons.push(Code::NoLeader.with("no leader is known: a majority of the servers must be reachable"));
    }
    if state.cluster().identity().is_some() && state.cluster().member(context.identity.node).is_none() {
        reasons.push(Code::NotInitialized.with("this server is not a member of the datacenter"));
    }
    reasons.extend(Code::RecoveryHold.each(context.hold_reason(state)));

    let now = context.replica.cluster_time();
    let staleness_max = context.settings.halt_staleness_max;
    if let Some(since) = context.issuance.halt_timer.observe(state.cluster().is_halted(), now) {
        let primary = state.cluster().primary().filter(|_| state.cluster().is_primary_halted());
        let location = primary.map_or_else(String::new, |primary| {
            format!(" in the primary datacenter, {primary}, where issuance was halted")
        });
        reasons.push(Code::IssuingHalted.with(format!(
            "issuing is halted (since {since} or earlier); an operator can resume it with `carrack ca unhalt`{location}"
        )));
    }

    reasons.extend(
        Code::HaltUnknown.each(
            halt_unknown_reason(state, now, staleness_max)
                .filter(|_| state.cluster().identity().is_some() && !state.cluster().is_halted()),
        ),
    );
    reasons.extend(Code::NotYetValid.each(clock_problems::not_yet_valid_problem(
        state,
        now,
        &context.replica.status(),
    )));
    reasons.extend(Code::DiskFull.each(context.replica.disk_shortage_error()));
    reasons.extend(Code::DiskStalled.each(stalled_disk_problem(context)));

    if state.roots().mesh().active().is_none() {
        reasons.push(Code::NotInitialized.with("the CA has no active root yet"));
    } else if context.issuance.service.issuer().is_none() {
        reasons.push(
            Code::NoIssuer.with(format!("this server has {}", missing_issuer_reason(state, context.identity.node))),
        );
    }

    reasons
}

/// Returns a problem if a write to this server's Raft log hangs. A leader keeps sending heartbeats meanwhile, so the
/// other servers do not replace it.
pub(super) fn stalled_disk_problem(context: &ServerContext) -> Option<String> {
    let duration = context.replica.pending_write_duration();
    if duration < WRITE_STALLED_AFTER {
        return None;
    }

    Some(format!("a write to the data directory has not finished after {}", format_short_duration(duration)))
}

/// Describes a primary that the datacenter `promoted` has superseded.
pub fn superseded_problem(state: &State, promoted: &Name) -> String {
    if state.recovery().switchover_in(SwitchoverPhase::Fenced).is_some()
        && let Some(problem) = switchover::problems::unfinished(state, state.now())
    {
        return problem;
    }

    let own = state.cluster().identity().map_or("", |own| own.datacenter.as_str());
    format!(
        "this datacenter is fenced and accepts no changes or certificate requests, because `{promoted}` was promoted to \
         primary. If no operator promoted `{promoted}` or switched over to it, treat it as compromised, and run `carrack \
         federation remove {promoted}` here. Otherwise run `carrack federation token --datacenter {own}` in the \
         primary, and restart one server here with `--join-primary TOKEN` (docs/runbooks/reattach.md). Do not wipe \
         these servers first: they may have revocations that only a reattachment passes on. But if `{own}` has already \
         reattached with other servers, these are a stale copy: stop them, and delete their data directories"
    )
}
