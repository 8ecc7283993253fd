//! The operator's HTTP rules, and the requests that the clients and applications have observed.
//!
//! Version 0 allows every request. Each later version allows `/public/`, `/private/` for the role `admin`, its own path
//! `/version/N`, and the paths `/stream/N` and `/stream/N-1`. An open stream therefore survives exactly one change.

use serde_json::{Value, json};

use crate::world::shared::RunContext;

#[derive(Debug, Default)]
pub(crate) struct HttpModel {
    /// The newest version that the operator has started to write.
    pub(crate) latest: u64,
    /// The oldest version that the proxies may still use, with the incarnation of the agent that sent it.
    pub(crate) confirmed: (u64, u32),
    /// Whether the faults are healed, and the proxies have recovered from them.
    pub(crate) is_calm: bool,
    pub(crate) is_stopping: bool,
    pub(crate) observed: ObservedRequests,
    pub(crate) connections: ObservedConnections,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObservedRequests {
    /// The requests that an application has received.
    pub(crate) forwarded: u64,
    /// The requests for which a client has received status 403.
    pub(crate) denied: u64,
    /// The requests for which a client has received no response.
    pub(crate) lost: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObservedConnections {
    /// The connections that the clients have opened to their proxy.
    pub(crate) opened: u64,
    /// Those on which a client has received a response.
    pub(crate) answered: u64,
}

/// Adds up the series of a metric that have all of `labels`.
pub(crate) fn sum(metrics: &str, name: &str, labels: &[(&str, &str)]) -> u64 {
    let has_labels = |line: &str| labels.iter().all(|(label, value)| line.contains(&format!("{label}=\"{value}\"")));
    let series = metrics.lines().filter(|line| line.starts_with(name) && has_labels(line));

    series.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

/// Returns the oldest version that the proxies may use. A restarted agent can reach a lagging server, so it may send any.
pub(crate) fn oldest_version(shared: &RunContext) -> u64 {
    let (version, incarnation) = shared.workload_record().http.confirmed;
    if shared.agents.values().all(|agent| agent.starts() == incarnation) { version } else { 0 }
}

/// Returns the body of the intention for a version.
pub(crate) fn intention(version: u64) -> Value {
    let Some(previous) = version.checked_sub(1) else { return json!({ "Action": "allow" }) };

    let matchers = [
        json!({ "PathPrefix": "/public/" }),
        json!({ "PathPrefix": "/private/", "Header": [{ "Name": "x-role", "Exact": "admin" }] }),
        json!({ "PathExact": format!("/version/{version}") }),
        json!({ "PathExact": format!("/stream/{version}") }),
        json!({ "PathExact": format!("/stream/{previous}") }),
    ];
    json!({ "Permissions": matchers.map(|matcher| json!({ "Action": "allow", "HTTP": matcher })) })
}

/// Returns the last version that allows a path, or `None` if the path does not depend on the version.
pub(crate) fn last_version_allowing(path: &str) -> Option<u64> {
    if let Some(version) = path.strip_prefix("/version/") {
        return version.parse().ok();
    }
    path.strip_prefix("/stream/")?.parse::<u64>().ok().map(|version| version + 1)
}
