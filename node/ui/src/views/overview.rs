//! The overview: whether issuing works, the problems, the servers, and the activity of the last hour.

use axum::response::Response;
use carrack_base::telemetry::problems::{ProblemCode, Severity};
use carrack_client::{
    cluster::Activity,
    endpoints::READ_ACTIVITY,
    status::{MemberEntry, ProblemEntry},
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
    let mut problems = Vec::from_iter(datacenters.iter().flat_map(problems));
    problems.sort_by_key(|problem| problem["is_critical"] != true);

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

/// Returns the leader's problems, and those of another server that have a different code.
fn problems(datacenter: &Datacenter) -> Vec<Value> {
    let [first, other] = [&datacenter.status, &datacenter.follower_status]
        .map(|status| status.as_ref().map_or(&[][..], |status| &status.problem_details));
    let other = other.iter().filter(|problem| first.iter().all(|known| known.code != problem.code));

    let describe = |problem: &ProblemEntry| {
        let code = ProblemCode::ALL.iter().find(|code| problem.code == code.as_str());
        let definition = code.map(|code| code.definition());
        json!({
            "datacenter": datacenter.name,
            "code": problem.code,
            "message": problem.message,
            "is_critical": definition.is_some_and(|definition| definition.severity == Severity::Critical),
            "remedy": definition.map(|definition| without_links(definition.remedy)),
        })
    };
    first.iter().chain(other).map(describe).collect()
}

/// Replaces each Markdown link to the manual with its text.
fn without_links(markdown: &str) -> String {
    let mut text = markdown.to_owned();
    while let Some(middle) = text.find("](") {
        let start = text[..middle].rfind('[');
        let end = text[middle..].find(')');
        let Some((start, length)) = start.zip(end) else { break };
        text.replace_range(middle..=middle + length, "");
        text.remove(start);
    }
    text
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
        "missing_servers": members.len() - servers.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_keeps_the_text_of_its_links() {
        assert_eq!(without_links("Start it, or [replace it](a.md#b). See [c](d)."), "Start it, or replace it. See c.");
        assert!(ProblemCode::ALL.iter().all(|code| !without_links(code.definition().remedy).contains("](")));
    }
}
