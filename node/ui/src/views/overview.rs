//! The overview: whether issuing works, the problems, the servers, and the activity of the last hour.

use axum::response::Response;
use carrack_base::telemetry::problems::ProblemCode;
use carrack_client::{
    cluster::Activity,
    endpoints::READ_ACTIVITY,
    status::{Cause, MemberEntry, ProblemEntry},
};
use futures::future::join_all;
use serde_json::{Value, json};

use super::datacenters::{self, Datacenter};
use crate::{api::Failure, visit::Visit};

/// The problems with which a server issues no certificates.
const STOPS_ISSUING: [ProblemCode; 8] = [
    ProblemCode::NoLeader,
    ProblemCode::NotInitialized,
    ProblemCode::NoIssuer,
    ProblemCode::IssuingHalted,
    ProblemCode::HaltUnknown,
    ProblemCode::NotYetValid,
    ProblemCode::DiskFull,
    ProblemCode::PrimarySuperseded,
];

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    let datacenters = datacenters::all(visit).await?;
    let problems = problems(&datacenters);

    let is_stopped = |datacenter: &&Datacenter| {
        let stops = |problem: &ProblemEntry| STOPS_ISSUING.iter().any(|code| problem.code == code.as_str());
        datacenter.status.as_ref().is_some_and(|status| status.halted || status.problem_details.iter().any(stops))
    };
    let stopped = Vec::from_iter(datacenters.iter().filter(is_stopped).map(|datacenter| &datacenter.name));

    let local = datacenters
        .iter()
        .find(|datacenter| datacenter.name == visit.datacenter())
        .and_then(|datacenter| datacenter.status.as_ref());
    let activity = activity(visit, local.map_or(&[], |status| &status.members)).await;

    // A fenced primary is halted, but only a reattachment ends that.
    let is_fence = |problem: &ProblemEntry| problem.code == ProblemCode::PrimarySuperseded.as_str();
    let is_fenced = local.is_some_and(|status| status.problem_details.iter().any(is_fence));

    let values = json!({
        "datacenters": datacenters, "local": local, "stopped": stopped, "problems": problems, "activity": activity,
        "is_fenced": is_fenced,
    });
    visit.render("overview.html", values)
}

/// Returns the leader's causes, and those of another server that have a different code.
fn causes(datacenter: &Datacenter) -> Vec<Cause> {
    let [mut causes, other] = [&datacenter.status, &datacenter.follower_status]
        .map(|status| status.as_ref().map_or_else(Vec::new, |status| status.causes.clone()));

    let known: Vec<String> = causes.iter().flat_map(Cause::codes).map(str::to_owned).collect();
    let has_new_code = |cause: &Cause| cause.codes().iter().any(|code| !known.iter().any(|known| known == code));

    causes.extend(other.into_iter().filter(has_new_code));
    causes
}

/// Returns the causes of all datacenters, most urgent first. A cause that several of them report is listed once.
fn problems(datacenters: &[Datacenter]) -> Vec<Value> {
    let mut listed: Vec<(&Datacenter, Cause)> = Vec::new();

    for datacenter in datacenters {
        for cause in causes(datacenter) {
            if !listed.iter().any(|(_, known)| is_same_cause(known, &cause)) {
                listed.push((datacenter, cause));
            }
        }
    }

    listed.sort_by_key(|(_, cause)| cause.priority);
    let describe = |(datacenter, cause): &(&Datacenter, Cause)| {
        let codes = cause.codes();
        json!({ "datacenter": datacenter.name, "codes": codes, "cause": cause })
    };
    listed.iter().map(describe).collect()
}

/// A command names its datacenter, unless it applies to the whole federation. So does the summary of a host.
fn is_same_cause(first: &Cause, second: &Cause) -> bool {
    if first.command.is_some() {
        return first.command == second.command;
    }
    !first.parties.is_empty() && first.summary == second.summary
}

/// Returns the counts per minute. Each server knows only its own denials, so they are added up.
async fn activity(visit: &Visit<'_>, members: &[MemberEntry]) -> Value {
    let reachable = members.iter().filter(|member| member.reachable != Some(false));
    let read = async |member: &MemberEntry| visit.api.get(&READ_ACTIVITY, &[("server", &member.node_name)]).await;
    let servers = Vec::from_iter(join_all(reachable.map(read)).await.into_iter().flatten());

    let series = |counts: fn(&Activity) -> &[u64], combine: fn(u64, u64) -> u64| {
        let count =
            |minute: usize| servers.iter().filter_map(|server| counts(server).get(minute).copied()).fold(0, combine);
        Vec::from_iter((0..60).map(count))
    };
    json!({
        "issued": series(|server| &server.issued, u64::max),
        "denied_connections": series(|server| &server.denied_connections, u64::saturating_add),
        "denied_requests": series(|server| &server.denied_requests, u64::saturating_add),
        "is_known": !servers.is_empty(),
        "missing_servers": members.len() - servers.len(),
    })
}
