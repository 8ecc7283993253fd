//! The matrix of who may reach whom, the list of intentions, and the pages for one pair of services.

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
/// Maximum number of rows and of columns in the matrix.
const MATRIX_SERVICES_MAX: usize = 12;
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

fn qualified(namespace: &str, name: &str) -> String {
    match namespace {
        "" | DEFAULT_NAMESPACE => name.into(),
        _ if name.contains('/') => name.into(),
        _ => format!("{namespace}/{name}"),
    }
}

/// Adds the source and destination in the notation of the CLI.
fn with_names(mut intention: Value) -> Value {
    for (field, end) in [("source", "Source"), ("destination", "Destination")] {
        let name = qualified(text(&intention[format!("{end}NS")]), text(&intention[format!("{end}Name")]));
        intention[field] = name.into();
    }
    intention
}

/// Returns the query for the pair in the request. A name without a namespace always means `default`.
pub(crate) fn pair<'a>(visit: &'a Visit<'_>) -> [(&'static str, &'a str); 3] {
    [("source", visit.field("source")), ("destination", visit.field("destination")), ("ns", DEFAULT_NAMESPACE)]
}

/// Returns the intention for exactly the pair in the request, or null.
pub(crate) async fn existing(visit: &Visit<'_>) -> Result<Value, Failure> {
    match visit.api.get(EXACT, &pair(visit)).await {
        Err(Failure { status: StatusCode::NOT_FOUND, .. }) => Ok(Value::Null),
        found => found,
    }
}

async fn edges(visit: &Visit<'_>) -> Result<Vec<Edge>, Failure> {
    if visit.may_inspect { parse(&visit.api.bytes("/v1/carrack/edges", &[]).await?) } else { Ok(Vec::new()) }
}

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let search = visit.field("search").to_lowercase();
    let matches = |ends: [&str; 2]| search.is_empty() || ends.iter().any(|it| it.to_lowercase().contains(&search));
    let (listed, mut rows) = (visit.api.read("/v1/connect/intentions", &[("ns", "*")]).await?, Vec::new());
    let is_filtered = listed.headers().get("x-consul-results-filtered-by-acls").is_some_and(|value| value == "true");
    for raw in parse::<Vec<&RawValue>>(listed.body())? {
        let ends: Ends<'_> = parse(raw.get().as_bytes())?;
        let source = qualified(ends.source_namespace, &ends.source_name);
        let destination = qualified(ends.destination_namespace, &ends.destination_name);
        rows.extend(matches([&source, &destination]).then_some((source, destination, raw)));
    }
    let mut edges = edges(visit).await?;
    edges.retain(|edge| matches([&edge.source, &edge.destination]));
    edges.sort_by_key(|edge| Reverse((edge.denied, edge.allowed)));
    let pairs = edges.iter().map(|it| (&*it.source, &*it.destination)).chain(rows.iter().map(|it| (&*it.0, &*it.1)));
    let matrix = matrix(visit, pairs.collect(), &edges).await?;
    let (shown, pages) = paginate(visit, &rows);
    let shown = shown.iter().map(|(.., raw)| parse(raw.get().as_bytes()).map(with_names));
    let shown = shown.collect::<Result<Vec<_>, _>>()?;
    visit.render(
        "intentions.html",
        json!({ "matrix": matrix, "intentions": shown, "pages": pages, "is_filtered": is_filtered }),
    )
}

/// Returns the first distinct names, sorted with the wildcards last, and whether there are more.
fn first_names<'a>(names: impl Iterator<Item = &'a str>) -> (Vec<&'a str>, bool) {
    let (mut found, mut is_cut) = (Vec::new(), false);
    // A wildcard for another trust domain is only in the list.
    for name in names.filter(|name| !(name.contains(':') && name.contains('*'))) {
        if !found.contains(&name) {
            is_cut = found.len() == MATRIX_SERVICES_MAX;
            if is_cut {
                break;
            }
            found.push(name);
        }
    }
    found.sort_unstable_by_key(|name| (name.matches('*').count(), *name));
    (found, is_cut)
}

/// The API decides every cell, so the matrix cannot disagree with `authorize`.
async fn matrix(visit: &Visit<'_>, pairs: Vec<(&str, &str)>, edges: &[Edge]) -> Result<Value, Failure> {
    let (sources, has_more_sources) = first_names(["*"].into_iter().chain(pairs.iter().map(|pair| pair.0)));
    let (destinations, has_more_destinations) = first_names(pairs.iter().map(|pair| pair.1));
    let checks = destinations.iter().map(|destination| {
        let destination = destination.replace('*', UNNAMED);
        let (namespace, name) = destination.split_once('/').unwrap_or((DEFAULT_NAMESPACE, &destination));
        json!({ "Resource": "intention", "Access": "read", "Namespace": namespace, "Segment": name })
    });
    let readable = visit.api.check(Vec::from_iter(checks)).await?;
    let destinations = Vec::from_iter(destinations.iter().zip(readable).filter_map(|(name, may)| may.then_some(*name)));
    let edges = Vec::from_iter(edges.iter().filter(|edge| sources.contains(&&*edge.source)));
    let mut rows = Vec::new();
    for source in sources {
        let mut cells = Vec::new();
        for destination in destinations.iter().copied() {
            let ends = [source, destination].map(|name| name.replace('*', UNNAMED));
            let query = [("source", &*ends[0]), ("destination", &*ends[1]), ("ns", DEFAULT_NAMESPACE)];
            let decision = visit.api.get(EXPLAIN, &query).await.unwrap_or_else(|it| json!({ "Error": it.message }));
            // The same service has one edge for each of its datacenters.
            let traffic = || edges.iter().filter(|edge| (&*edge.source, &*edge.destination) == (source, destination));
            let sum = |count: fn(&&Edge) -> u64| traffic().map(count).fold(0, u64::saturating_add);
            cells.push(json!({
                "destination": destination, "ends": ends, "decision": decision,
                "allowed": sum(|edge| edge.allowed), "denied": sum(|edge| edge.denied),
            }));
        }
        rows.push(json!({ "source": source, "cells": cells }));
    }
    Ok(json!({ "destinations": destinations, "rows": rows, "is_cut": has_more_sources || has_more_destinations }))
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
    let beaten = decision["Beaten"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let matching = Vec::from_iter(deciding.into_iter().chain(beaten).map(with_names));
    let mut traffic = edges(visit).await?;
    traffic.retain(|edge| (&*edge.source, &*edge.destination) == (source.1, destination.1));
    visit.render("explain.html", json!({ "decision": decision, "matching": matching, "traffic": traffic }))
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
