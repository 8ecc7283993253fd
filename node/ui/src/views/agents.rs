//! The agents of this datacenter, with the server to which each is connected.

use std::collections::BTreeMap;

use axum::response::Response;
use carrack_api::http::AGENTS_LISTED_MAX;
use futures::future::join_all;
use serde_json::{Value, json};

use super::paginate;
use crate::{
    api::{Failure, items, text},
    visit::Visit,
};

const AGENTS: &str = "/v1/carrack/agents";

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let (status, listed) = (visit.api.get("/v1/carrack/status", &[]).await?, visit.api.get(AGENTS, &[]).await?);
    // Each server knows only its own connections.
    let servers = Vec::from_iter(items(&status["Members"]).iter().map(|member| text(&member["NodeName"])));
    let read = async |server: &&str| visit.api.get(AGENTS, &[("server", server)]).await;
    let lists = join_all(servers.iter().map(read)).await;
    let (mut connections, mut unreachable) = (BTreeMap::new(), Vec::new());
    for (server, list) in servers.iter().zip(&lists) {
        let Ok(list) = list else {
            unreachable.push(server);
            continue;
        };
        let connected = items(list).iter().filter(|agent| agent["ConnectedHere"] == true);
        connections.extend(connected.map(|agent| (text(&agent["NodeName"]), (server, &agent["BundleRevision"]))));
    }
    let search = visit.field("search").to_lowercase();
    let found = items(&listed).iter().filter(|agent| text(&agent["NodeName"]).to_lowercase().contains(&search));
    let found = Vec::from_iter(found);
    let (shown, pages) = paginate(visit, &found);
    let row = |agent: &&Value| {
        let (server, bundle) = connections.get(text(&agent["NodeName"])).copied().unzip();
        json!({ "agent": agent, "server": server, "bundle": bundle })
    };
    let values = json!({
        "rows": Vec::from_iter(shown.iter().map(row)), "pages": pages, "unreachable": unreachable,
        "bundle": status["Bundle"]["Revision"], "is_cut": items(&listed).len() >= AGENTS_LISTED_MAX,
    });
    visit.render("agents.html", values)
}
