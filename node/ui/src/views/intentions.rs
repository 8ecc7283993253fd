//! The list of intentions, and the pages for one pair of services.

mod matrix;

use std::{borrow::Cow, cmp::Reverse};

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};

use super::paginate;
use crate::{
    api::{Failure, parse, text},
    visit::Visit,
};

pub(crate) const EXACT: &str = "/v1/connect/intentions/exact";
const EXPLAIN: &str = "/v1/carrack/intention/explain";
/// A name that no intention is expected to have. It replaces `*`, because the API explains only single services.
const UNNAMED: &str = "any-other";

/// The fields by which intentions are searched. Only the intentions on the page are parsed completely.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ends<'a> {
    #[serde(rename = "SourceNS")]
    source_namespace: &'a str,
    #[serde(borrow)]
    source_name: Cow<'a, str>,
    #[serde(rename = "DestinationNS")]
    destination_namespace: &'a str,
    #[serde(borrow)]
    destination_name: Cow<'a, str>,
    action: Option<&'a str>,
}

/// An intention, with its source and destination in the notation of the CLI.
struct Row<'a> {
    source: String,
    destination: String,
    is_deny: bool,
    json: &'a RawValue,
}

/// The observed traffic from one client to one service.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Edge {
    source: String,
    destination: String,
    allowed: u64,
    denied: u64,
    last_seen: String,
}

/// Formats a name as the CLI does, so that it means the same service when the user enters it.
fn qualified(visit: &Visit<'_>, namespace: &str, name: &str) -> String {
    match namespace {
        _ if name.contains('/') => name.into(),
        "" | DEFAULT_NAMESPACE if visit.namespace() == DEFAULT_NAMESPACE => name.into(),
        "" => format!("{DEFAULT_NAMESPACE}/{name}"),
        _ => format!("{namespace}/{name}"),
    }
}

/// Returns whether the token has `access` to the intentions of each destination.
async fn check_destinations(visit: &Visit<'_>, access: &str, destinations: &[&str]) -> Result<Vec<bool>, Failure> {
    let checks = destinations.iter().map(|destination| {
        let destination = destination.replace('*', UNNAMED);
        let (namespace, name) = destination.rsplit_once('/').unwrap_or((visit.namespace(), &destination));
        let namespace = namespace.rsplit('/').next();
        json!({ "Resource": "intention", "Access": access, "Namespace": namespace, "Segment": name })
    });
    visit.api.check(Vec::from_iter(checks)).await
}

/// Adds the values that the table of intentions needs: the source and destination, and whether to offer editing.
async fn for_table(visit: &Visit<'_>, mut intentions: Vec<Value>) -> Result<Vec<Value>, Failure> {
    for intention in &mut intentions {
        for (field, end) in [("source", "Source"), ("destination", "Destination")] {
            let [namespace, name] = ["NS", "Name"].map(|part| text(&intention[format!("{end}{part}")]));
            intention[field] = qualified(visit, namespace, name).into();
        }
    }
    let destinations = Vec::from_iter(intentions.iter().map(|intention| text(&intention["destination"])));
    let writable = check_destinations(visit, "write", &destinations).await?;
    intentions.iter_mut().zip(writable).for_each(|(intention, may)| intention["is_writable"] = may.into());
    Ok(intentions)
}

/// Returns the query for the pair in the request.
pub(crate) fn pair<'a>(visit: &'a Visit<'_>) -> [(&'static str, &'a str); 3] {
    [("source", visit.field("source")), ("destination", visit.field("destination")), ("ns", visit.namespace())]
}

/// Returns the intention for exactly the pair in the request, or null.
pub(crate) async fn existing(visit: &Visit<'_>) -> Result<Value, Failure> {
    match visit.api.get(EXACT, &pair(visit)).await {
        Err(Failure { status: StatusCode::NOT_FOUND, .. }) => Ok(Value::Null),
        found => found,
    }
}

async fn edges(visit: &Visit<'_>) -> Result<Vec<Edge>, Failure> {
    if !visit.may_inspect {
        return Ok(Vec::new());
    }
    let mut edges: Vec<Edge> = parse(&visit.api.bytes("/v1/carrack/edges", &[]).await?)?;
    for name in edges.iter_mut().flat_map(|edge| [&mut edge.source, &mut edge.destination]) {
        *name = qualified(visit, DEFAULT_NAMESPACE, name);
    }
    Ok(edges)
}

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let search = visit.field("search").to_lowercase();
    let matches = |ends: [&str; 2]| search.is_empty() || ends.iter().any(|it| it.to_lowercase().contains(&search));
    let (listed, mut all) = (visit.api.read("/v1/connect/intentions", &[("ns", "*")]).await?, Vec::new());
    let is_filtered = listed.headers().get("x-consul-results-filtered-by-acls").is_some_and(|value| value == "true");
    for json in parse::<Vec<&RawValue>>(listed.body())? {
        let ends: Ends<'_> = parse(json.get().as_bytes())?;
        let source = qualified(visit, ends.source_namespace, &ends.source_name);
        let destination = qualified(visit, ends.destination_namespace, &ends.destination_name);
        all.push(Row { source, destination, is_deny: ends.action == Some("deny"), json });
    }
    let rows = Vec::from_iter(all.iter().filter(|row| matches([&row.source, &row.destination])));
    let mut edges = edges(visit).await?;
    edges.retain(|edge| matches([&edge.source, &edge.destination]));
    edges.sort_by_key(|edge| Reverse((edge.denied, edge.allowed)));
    let observed = edges.iter().map(|it| (&*it.source, &*it.destination));
    let pairs = observed.chain(rows.iter().map(|it| (&*it.source, &*it.destination))).collect();
    let matrix = matrix::build(visit, pairs, &edges, &all).await?;
    let (shown, pages) = paginate(visit, &rows);
    let shown = shown.iter().map(|row| parse(row.json.get().as_bytes())).collect::<Result<_, _>>()?;
    let shown = for_table(visit, shown).await?;
    visit.render(
        "intentions.html",
        json!({ "matrix": matrix, "intentions": shown, "pages": pages, "is_filtered": is_filtered }),
    )
}

pub(crate) async fn explain(visit: &Visit<'_>) -> Result<Response, Failure> {
    let [source, destination, namespace] = pair(visit);
    if source.1.is_empty() || destination.1.is_empty() {
        return visit.render("explain.html", json!({}));
    }
    let path = visit.field("path");
    let method = if path.is_empty() { "" } else { visit.field("method") };
    let query = [source, destination, namespace, ("path", path), ("method", method)];
    let mut decision = match visit.api.get(EXPLAIN, &query).await {
        Ok(decision) => decision,
        Err(failure) => return visit.render("explain.html", json!({ "error": failure.message })),
    };
    let deciding = Some(decision["Intention"].take()).filter(Value::is_object);
    let overridden = decision["Beaten"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let matching = for_table(visit, deciding.into_iter().chain(overridden).collect()).await?;
    let is_writable = check_destinations(visit, "write", &[destination.1]).await? == [true];
    let ends = [source, destination].map(|(_, name)| qualified(visit, namespace.1, name));
    let mut traffic = edges(visit).await?;
    traffic.retain(|edge| [&edge.source, &edge.destination] == ends.each_ref());
    let values = json!({ "decision": decision, "matching": matching, "traffic": traffic, "is_writable": is_writable });
    visit.render("explain.html", values)
}

pub(crate) async fn edit(visit: &Visit<'_>) -> Result<Response, Failure> {
    let is_new = visit.field("source").is_empty() || visit.field("destination").is_empty();
    let existing = if is_new { Value::Null } else { existing(visit).await? };
    let permissions = existing.get("Permissions").map(|rules| format!("{rules:#}"));
    let effect = if permissions.is_some() { "permissions" } else { existing["Action"].as_str().unwrap_or("allow") };
    let form = json!({ "effect": effect, "permissions": permissions, "description": existing["Description"] });
    visit.render("edit_intention.html", json!({ "exists": !existing.is_null(), "form": form }))
}

/// Shows the form again with the user's input.
pub(crate) fn edit_after_failure(visit: &Visit<'_>, failure: Failure) -> Result<Response, Failure> {
    let values = json!({ "form": visit.request.fields, "error": failure.message });
    Ok((failure.status, visit.render("edit_intention.html", values)?).into_response())
}
