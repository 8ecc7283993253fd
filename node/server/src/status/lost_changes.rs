//! Reports the changes and withdrawals that a datacenter has or had, and that its primary has lost.

use carrack_authority::{State, spiffe::Name};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_proto::server::DatacenterReport;

use crate::context::ServerContext;

/// Maximum number of records that one problem names.
const NAMED_MAX: usize = 10;

/// Returns this datacenter's lost changes. The primary adds what its secondaries have reported.
pub(super) fn problems(context: &ServerContext, state: &State) -> Vec<Problem> {
    let mut problems = Vec::from_iter(Code::ChangesLost.each(lost_changes_problem(state)));

    for (name, report) in secondary_reports(context, state) {
        let reported = |problem| format!("datacenter `{name}` reports: {problem}");
        problems.extend(Code::ChangesLost.each(report.lost_changes.map(reported)));
        problems.extend(Code::RevocationLost.each(report.lost_withdrawals.map(reported)));
    }
    problems
}

/// Returns the secondaries that have reported lost changes to this primary.
pub fn secondaries_with_lost_changes(context: &ServerContext, state: &State) -> Vec<Name> {
    let reports = secondary_reports(context, state).into_iter();
    reports.filter(|(_, report)| report.lost_changes.is_some()).map(|(name, _)| name).collect()
}

/// Returns each secondary's latest report, however old. A loss does not end when its datacenter stops reporting.
fn secondary_reports(context: &ServerContext, state: &State) -> Vec<(Name, DatacenterReport)> {
    let secondaries = state.federation().datacenters().filter(|_| state.cluster().primary().is_none());
    let reports =
        secondaries.map(|other| Some((other.name.clone(), context.status.reports.latest(other, context.now())?)));

    reports.flatten().collect()
}

/// Adds this secondary's losses to its report for the primary.
pub(super) fn add_to_report(context: &ServerContext, state: &State, report: &mut DatacenterReport) {
    report.lost_changes = lost_changes_problem(state);
    report.lost_withdrawals = lost_withdrawals_problem(context, state);
}

fn lost_changes_problem(state: &State) -> Option<String> {
    let count = state.recovery().lost_change_count();
    let own = &state.cluster().identity().filter(|_| count > 0)?.datacenter;

    let named = list(state.recovery().lost_changes().map(ToString::to_string), count);
    Some(format!(
        "a recovery or a promotion has undone these changes in `{own}`: {named}. `carrack ca dismiss --lost-changes \
         --plan` lists them, and the audit log of `{own}` has their values. Repeat those that you need, and run \
         `carrack ca dismiss --lost-changes` (docs/runbooks/lost-changes.md)"
    ))
}

/// Returns the problem that this server, as the leader of a secondary, has found in the primary's tables.
pub(super) fn lost_withdrawals_problem(context: &ServerContext, state: &State) -> Option<String> {
    let primary = state.cluster().primary()?;
    let lost = context.federation.secondary.borrow().as_ref()?.lost_withdrawals.describe(state);
    if lost.is_empty() {
        return None;
    }

    // A compromised secondary could report this to obtain a handback, so the advice requires a known restore.
    let count = lost.len() as u64;
    Some(format!(
        "the primary `{primary}` has returned to an older state, and lacks {}. Repeat each in the primary. Only if you \
         have restored the primary's disks, you can instead restart its servers once with `--all-restored` \
         (docs/runbooks/lost-changes.md)",
        list(lost.into_iter(), count)
    ))
}

/// Joins the first of `count` names.
fn list(names: impl Iterator<Item = String>, count: u64) -> String {
    let mut named = Vec::from_iter(names.take(NAMED_MAX));

    let more = count.saturating_sub(named.len() as u64);
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    named.join(", ")
}
