//! One entry for a switchover that makes progress. Its steps briefly raise problems that would otherwise be serious.

use std::time::Duration;

use carrack_authority::{
    State,
    recovery::switchover::{FENCE_MAX, SwitchoverPhase},
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_client::status::{Cause, Priority};

use super::Group;
use crate::{context::ServerContext, crl::SYNC_TASK_NAME};

/// The problems that the steps of a healthy switchover can raise.
const CODES: [Code; 6] = [
    Code::SwitchoverUnfinished,
    Code::PrimarySuperseded,
    Code::PrimaryUnreachable,
    Code::HandbackPending,
    Code::RecoveryHold,
    Code::JwtKeyUnpublished,
];
/// The time that the secondaries need after the last step to reattach and to hand back their records.
const REATTACHMENT_TIME: Duration = Duration::from_secs(20);

/// Returns the target of this datacenter's switchover, unless the current step has taken too long.
pub(in crate::status) fn target_in_progress(state: &State, now: Timestamp) -> Option<&Name> {
    let switchover = state.recovery().switchover()?;
    let limit = if switchover.phase >= SwitchoverPhase::Confirmed { REATTACHMENT_TIME } else { FENCE_MAX };

    (now.since(switchover.since) < limit).then_some(&switchover.id.to)
}

/// Removes the problems that a switchover in progress explains, and returns them as one entry.
pub(super) fn take_problems(context: &ServerContext, state: &State, problems: &mut Vec<Problem>) -> Option<Group> {
    let own_record = target_in_progress(state, context.now()).map(Name::to_string);
    let target = own_record.or_else(|| reported_target(context, state))?;

    let explained: Vec<Problem> = problems.extract_if(.., |problem| is_explained(problem)).collect();
    if explained.is_empty() {
        return None;
    }

    let cause = Cause {
        priority: Priority::Waiting,
        summary: format!("a switchover to `{target}` is in progress"),
        risk: "Global writes, and issuance in the old primary, pause until it is complete.".into(),
        advice: Some(format!(
            "Wait for it. If `carrack federation switchover --to {target}` was interrupted, repeat it in `{target}`."
        )),
        ..Cause::default()
    };
    Some(Group::new(cause, explained))
}

/// The fenced primary refuses a secondary's CRLs until that secondary has reattached.
fn is_explained(problem: &Problem) -> bool {
    CODES.contains(&problem.code) || (problem.code == Code::TaskFailing && problem.message.starts_with(SYNC_TASK_NAME))
}

/// A secondary that is not the target has no record of the switchover until it reattaches.
fn reported_target(context: &ServerContext, state: &State) -> Option<String> {
    let primary = state.federation().datacenter(state.cluster().primary()?)?;
    context.status.reports.current(primary, context.now())?.switchover_target
}
