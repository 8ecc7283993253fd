//! Groups the problems by cause, for `carrack status`, `carrack ca status` and the web UI.
//!
//! A problem joins another entry only if that entry explains all of it. Any other problem is a separate entry, so
//! the grouping never hides a cause.

mod hosts;
mod roots;
mod switchover;

use carrack_authority::{State, roots::party::LocatedParty};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code, Severity};
use carrack_client::status::{Cause, Priority, ProblemEntry};

pub(super) use self::switchover::target_in_progress;
use super::{lagging_parties, pod_names::append_pod_names};
use crate::context::ServerContext;

/// The problems that say that a datacenter is unreachable. They explain the other problems about that datacenter.
const UNREACHABLE: [Code; 2] = [Code::SecondaryUnreachable, Code::PrimaryUnreachable];

/// A cause while its problems are being collected.
struct Group {
    cause: Cause,
    /// The parties whose problems this cause explains.
    explains: Vec<LocatedParty>,
    problems: Vec<Problem>,
}

impl Group {
    const fn new(cause: Cause, problems: Vec<Problem>) -> Self {
        Self { cause, explains: Vec::new(), problems }
    }

    fn is_critical(&self) -> bool {
        self.problems.iter().any(|problem| problem.code.definition().severity == Severity::Critical)
    }

    fn into_cause(self) -> Cause {
        Cause { problems: self.problems.into_iter().map(entry).collect(), ..self.cause }
    }
}

pub(super) fn entry(problem: Problem) -> ProblemEntry {
    ProblemEntry { code: problem.code.as_str().into(), message: problem.message }
}

/// Returns the causes of `problems`, and the hosts that delay a procedure. The most urgent entry comes first.
pub(crate) fn group(context: &ServerContext, state: &State, mut problems: Vec<Problem>) -> Vec<Cause> {
    let switchover = switchover::take_problems(context, state, &mut problems);
    let root_problems: Vec<Problem> = problems.extract_if(.., |problem| roots::CODES.contains(&problem.code)).collect();

    // A removed server's or superseded primary's knowledge of the parties is out of date.
    let is_outdated = context.removal_reason().is_some() || state.cluster().superseded_by().is_some();
    let lagging = if is_outdated { Vec::new() } else { lagging_parties::in_federation(context, state) };

    // The hosts precede the roots that they hold, because an operator must deal with them first.
    let mut groups = hosts::groups(context, state, &lagging, &problems, &root_problems);
    groups.extend(roots::group(context, state, &lagging, root_problems));

    let unreachable: Vec<Problem> = problems.extract_if(.., |problem| UNREACHABLE.contains(&problem.code)).collect();
    for problem in unreachable {
        add_unreachable(&mut groups, problem);
    }
    for problem in problems {
        add(&mut groups, problem);
    }
    groups.extend(switchover);

    let sort_key = |group: &Group| (group.cause.priority, group.cause.parties.is_empty() && !group.is_critical());
    groups.sort_by_key(sort_key);

    let mut causes: Vec<Cause> = groups.into_iter().map(Group::into_cause).collect();
    for cause in causes.iter_mut().filter(|cause| !cause.parties.is_empty()) {
        append_pod_names(state, &mut cause.summary);
    }
    causes
}

/// Several problems can describe the same outage, each with its own evidence.
fn add_unreachable(groups: &mut Vec<Group>, problem: Problem) {
    let is_same_outage = |group: &&mut Group| !problem.subjects.is_empty() && group.explains == problem.subjects;

    if let Some(group) = groups.iter_mut().find(is_same_outage) {
        group.cause.summary = format!("{}; also, {}", group.cause.summary, problem.message);
        group.problems.push(problem);
        return;
    }
    groups.push(Group { explains: problem.subjects.clone(), ..own_group(problem) });
}

/// Adds a problem to the groups that explain it, or else as a separate cause.
fn add(groups: &mut Vec<Group>, problem: Problem) {
    let is_explained = |subject: &LocatedParty| groups.iter().any(|group| group.explains.contains(subject));
    if problem.subjects.is_empty() || !problem.subjects.iter().all(is_explained) {
        groups.push(own_group(problem));
        return;
    }

    let explains_problem = |group: &&mut Group| problem.subjects.iter().any(|subject| group.explains.contains(subject));
    for group in groups.iter_mut().filter(explains_problem) {
        // The entry of a host already lists what the host endangers.
        let is_new_risk =
            group.cause.parties.is_empty() && group.problems.iter().all(|known| known.code != problem.code);
        if is_new_risk {
            group.cause.risk = format!("{} {}", group.cause.risk, problem.code.definition().summary);
        }

        group.cause.priority = group.cause.priority.min(priority(problem.code));
        group.problems.push(problem.clone());
    }
}

fn own_group(problem: Problem) -> Group {
    let definition = problem.code.definition();
    // A task's error is the only advice that applies to it.
    let has_advice = problem.message.contains("`carrack ") || problem.code == Code::TaskFailing;
    let remedy = definition.plain_remedy();

    let cause = Cause {
        priority: priority(problem.code),
        summary: problem.message.clone(),
        risk: definition.summary.into(),
        advice: (!has_advice && !remedy.is_empty()).then_some(remedy),
        ..Cause::default()
    };
    Group::new(cause, vec![problem])
}

const fn priority(code: Code) -> Priority {
    match code {
        Code::RootCompromised
        | Code::RevokedIssuerTrusted
        | Code::RemovedDatacenterTrusted
        | Code::CrossSignaturesUnknown
        | Code::ProviderCredentialsExposed
        | Code::LostServersTrusted
        | Code::RevocationLost
        | Code::HandbackPending
        | Code::SecondPrimary
        | Code::PromotionRefused
        | Code::DatacenterRemoved
        | Code::WrappingKeyExposed
        | Code::KeysNotEncrypted
        | Code::AuditFailing
        | Code::AuditOverflow
        | Code::AgentCloned
        | Code::AcmeCredentialExposed
        | Code::NamespaceCertificatesUnrevoked
        | Code::CrlIncomplete
        | Code::CrlSubscribersLate
        | Code::PartyAcceptsRevoked
        | Code::AnonymousPrivileged
        | Code::AudienceUnchecked
        | Code::NamespaceReferenced
        | Code::MeshTrustsRevokedRoot => Priority::Security,
        Code::RecoveryHold | Code::RemovalPending | Code::AgentsLagging => Priority::Waiting,
        _ => Priority::Outage,
    }
}
