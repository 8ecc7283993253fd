//! The overview: whether issuing works, the problems, the servers, and the activity of the last hour.

use axum::response::Response;
use carrack_base::telemetry::problems::{ProblemCode, Severity};
use futures::future::join_all;
use serde_json::{Value, json};

use super::datacenters::{self, Datacenter};
use crate::{
    api::{Failure, items, text},
    visit::Visit,
};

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
        let mut codes = items(&datacenter.status["ProblemDetails"]).iter().map(|problem| &problem["Code"]);
        datacenter.status["Halted"] == true || codes.any(|code| STOPS_ISSUING.iter().any(|it| *code == it.as_str()))
    };
    let stopped = Vec::from_iter(datacenters.iter().filter(is_stopped).map(|datacenter| &datacenter.name));
    let local = datacenters.iter().find(|it| it.name == visit.datacenter()).map_or(&Value::Null, |it| &it.status);
    let activity = activity(visit, local).await;
    let values = json!({
        "datacenters": datacenters, "local": local, "stopped": stopped, "problems": problems, "activity": activity,
    });
    visit.render("overview.html", values)
}

/// Returns the leader's problems, and those of another server that have a different code.
fn problems(datacenter: &Datacenter) -> Vec<Value> {
    let [first, other] = [&datacenter.status, &datacenter.follower_status].map(|it| items(&it["ProblemDetails"]));
    let other = other.iter().filter(|problem| first.iter().all(|known| known["Code"] != problem["Code"]));
    let describe = |problem: &Value| {
        let code = ProblemCode::ALL.iter().find(|code| problem["Code"] == code.as_str());
        let definition = code.map(|code| code.definition());
        json!({
            "datacenter": datacenter.name,
            "code": problem["Code"],
            "message": problem["Message"],
            "is_critical": definition.is_some_and(|it| it.severity == Severity::Critical),
            "remedy": definition.map(|it| without_links(it.remedy)),
        })
    };
    first.iter().chain(other).map(describe).collect()
}

/// Replaces each Markdown link to the manual with its text.
fn without_links(markdown: &str) -> String {
    let mut text = markdown.to_owned();
    while let Some(middle) = text.find("](") {
        let (start, end) = (text[..middle].rfind('['), text[middle..].find(')'));
        let Some((start, length)) = start.zip(end) else { break };
        text.replace_range(middle..=middle + length, "");
        text.remove(start);
    }
    text
}

/// Returns the counts per minute. Each server knows only its own denials, so they are added up.
async fn activity(visit: &Visit<'_>, status: &Value) -> Value {
    let members = items(&status["Members"]);
    let reachable = members.iter().filter(|member| member["Reachable"] != false);
    let read =
        async |member: &Value| visit.api.get("/v1/carrack/activity", &[("server", text(&member["NodeName"]))]).await;
    let servers = Vec::from_iter(join_all(reachable.map(read)).await.into_iter().flatten());
    let series = |name: &str, combine: fn(u64, u64) -> u64| {
        let count = |minute: usize| servers.iter().filter_map(|it| it[name][minute].as_u64()).fold(0, combine);
        Vec::from_iter((0..60).map(count))
    };
    json!({
        "issued": series("Issued", u64::max),
        "denied_connections": series("DeniedConnections", u64::saturating_add),
        "denied_requests": series("DeniedRequests", u64::saturating_add),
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
