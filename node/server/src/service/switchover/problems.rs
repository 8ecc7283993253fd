//! Finds the problems that prevent a switchover, and describes an unfinished one for `carrack status`.

use carrack_authority::{
    State,
    recovery::switchover::{SwitchoverId, SwitchoverPhase},
    time::Timestamp,
};
use carrack_base::telemetry::problems::ProblemCode as Code;

use crate::{context::ServerContext, status};

/// The problems of trust that depend on records that only the primary has. A switchover would hide them.
const UNREPLICATED_PROBLEMS: [Code; 7] = [
    Code::RootCompromised,
    Code::RevokedIssuerTrusted,
    Code::RemovedDatacenterTrusted,
    Code::ProviderCredentialsExposed,
    Code::CrossSignaturesUnknown,
    Code::CompanyRootReplaced,
    Code::LostServersTrusted,
];

pub(super) fn unreplicated_problem(context: &ServerContext, state: &State) -> Option<String> {
    let mut problems = status::problems::list(context, state).into_iter();

    problems.find(|problem| UNREPLICATED_PROBLEMS.contains(&problem.code)).map(|problem| problem.message)
}

/// Describes an unfinished switchover of this datacenter, or the one that its primary has reported.
pub fn in_federation(context: &ServerContext, state: &State) -> Option<String> {
    let Some(name) = state.cluster().primary() else { return unfinished(state, context.now()) };

    let primary = state.federation().datacenter(name)?;
    context.status.reports.current(primary, context.now())?.unfinished_switchover
}

/// Describes this primary's switchover, if it needs its operator.
pub fn unfinished(state: &State, now: Timestamp) -> Option<String> {
    let switchover = state.recovery().switchover()?;
    let SwitchoverId { from, to, .. } = &switchover.id;
    let resume = format!("If `carrack federation switchover --to {to}` was interrupted, repeat it in `{to}`");

    match switchover.phase {
        SwitchoverPhase::Frozen => {
            let deadline = switchover.freeze_deadline().filter(|deadline| *deadline > now)?.floor_to_second();
            Some(format!(
                "a switchover to `{to}` blocks writes to global data, including revocations, until {deadline} at the \
                 latest. {resume}, or run `carrack federation switchover --abandon`"
            ))
        }
        SwitchoverPhase::Fenced => Some(format!(
            "a switchover has fenced `{from}`, which issues no certificates until `{to}` is the primary. \
             {resume}. Otherwise `{from}` resumes about a minute after the fencing, or with \
             `carrack federation switchover --abandon`. If `{to}` is lost or was promoted by hand, see \
             docs/runbooks/switchover.md"
        )),
        SwitchoverPhase::Promoted if state.recovery().awaits_handback(from) => Some(format!(
            "`{to}` is the primary, but has not confirmed that the root signs, so `{from}` stays fenced. {resume}"
        )),
        _ => None,
    }
}
