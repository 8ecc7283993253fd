//! The agents of this datacenter, with the server to which each is connected.

use std::collections::BTreeMap;

use axum::response::Response;
use carrack_api::http::AGENTS_LISTED_MAX;
use carrack_client::{
    cluster::AgentEntry,
    endpoints::{LIST_AGENTS, READ_STATUS},
};
use futures::future::join_all;
use serde_json::json;

use super::{
    paginate,
    search::{objects::matches_agent, term::SearchTerm},
};
use crate::{api::Failure, visit::Visit};

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let status = visit.api.get(&READ_STATUS, &[]).await?;
    let agents = visit.api.get(&LIST_AGENTS, &[]).await?;

    // Each server knows only its own connections.
    let servers = Vec::from_iter(status.members.iter().map(|member| member.node_name.as_str()));
    let read = async |server: &&str| visit.api.get(&LIST_AGENTS, &[("server", server)]).await;
    let lists = join_all(servers.iter().map(read)).await;

    let mut connections = BTreeMap::new();
    let mut unreachable = Vec::new();
    for (server, list) in servers.iter().zip(&lists) {
        let Ok(list) = list else {
            unreachable.push(server);
            continue;
        };
        let connected = list.iter().filter(|agent| agent.connected_here);
        connections.extend(connected.map(|agent| (&agent.node_name, (server, agent.bundle_revision))));
    }

    let term = SearchTerm::parse(visit.field("search"));
    let matching = Vec::from_iter(agents.iter().filter(|agent| matches_agent(visit, &term, agent)));
    let (page_rows, pages) = paginate(visit, &matching);

    let row = |agent: &&AgentEntry| {
        let (server, bundle) = connections.get(&agent.node_name).copied().unzip();
        json!({ "agent": agent, "server": server, "bundle": bundle })
    };
    let values = json!({
        "rows": Vec::from_iter(page_rows.iter().map(row)), "pages": pages, "unreachable": unreachable,
        "bundle": status.bundle.as_ref().map(|bundle| bundle.revision), "is_truncated": agents.len() >= AGENTS_LISTED_MAX,
    });
    visit.render("agents.html", values)
}
