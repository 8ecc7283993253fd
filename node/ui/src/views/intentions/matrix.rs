//! The matrix of who may reach whom. Its columns and its rows have separate pages, and it counts the sources that a
//! page omits.

use std::collections::BTreeSet;

use carrack_client::{endpoints::EXPLAIN_INTENTION, intention::TrafficEdge};
use serde_json::{Value, json};

use super::{Row, UNNAMED, check_destinations, qualified, without_port};
use crate::{api::Failure, views::paginate_by, visit::Visit};

/// The number of sources and of destinations on one page. Each cell costs one API request.
const PAGE_SERVICES: usize = 12;

/// Returns the distinct names, sorted with those in `denied` first and the wildcards last.
fn sorted_names<'a>(names: impl Iterator<Item = &'a str>, denied: &BTreeSet<&str>) -> Vec<&'a str> {
    // A wildcard for another trust domain is only in the list.
    let distinct = BTreeSet::from_iter(names.filter(|name| !(name.contains(':') && name.contains('*'))));

    let mut names = Vec::from_iter(distinct);
    names.sort_by_key(|name| (!denied.contains(name), name.matches('*').count()));
    names
}

fn list_destinations<'a>(pairs: &[(&'a str, &'a str)], edges: &[TrafficEdge]) -> Vec<&'a str> {
    let denied = edges.iter().filter(|edge| edge.denied > 0).map(|edge| &*edge.destination);
    sorted_names(pairs.iter().map(|pair| pair.1), &denied.collect())
}

/// A large mesh is sparse, so most pages would be empty if they also had the sources of other destinations.
fn list_sources<'a>(pairs: &[(&'a str, &'a str)], edges: &[TrafficEdge], destinations: &[&str]) -> Vec<&'a str> {
    let related = pairs.iter().filter(|pair| destinations.contains(&pair.1));
    let denied = edges.iter().filter(|edge| edge.denied > 0).map(|edge| &*edge.source);
    sorted_names(related.map(|pair| pair.0), &denied.collect())
}

/// Returns whether one page can show every source and every destination.
pub(super) fn has_room_for(visit: &Visit<'_>, pairs: &[(&str, &str)]) -> bool {
    let others = qualified(visit, visit.namespace(), "*");
    let sources = sorted_names(pairs.iter().map(|pair| pair.0).filter(|name| *name != others), &BTreeSet::new());
    sources.len() <= PAGE_SERVICES && list_destinations(pairs, &[]).len() <= PAGE_SERVICES
}

/// The API decides every cell, so the matrix cannot disagree with `authorize`.
pub(super) async fn build(
    visit: &Visit<'_>,
    pairs: &[(&str, &str)],
    edges: &[TrafficEdge],
    all: &[Row],
) -> Result<Value, Failure> {
    let all_destinations = list_destinations(pairs, edges);
    let (destinations, column_pages) = paginate_by(visit.field("columns"), PAGE_SERVICES, &all_destinations);

    let others = qualified(visit, visit.namespace(), "*");
    let mut all_sources = list_sources(pairs, edges, destinations);
    all_sources.retain(|name| *name != others);
    let (sources, row_pages) = paginate_by(visit.field("rows"), PAGE_SERVICES, &all_sources);

    // Every page has the row that stands for the sources without an intention.
    let mut sources = sources.to_vec();
    sources.push(&others);
    sources.sort_by_key(|name| name.matches('*').count());

    let readable = check_destinations(visit, "read", destinations).await?;
    let hides_destinations = readable.contains(&false);
    let destinations = Vec::from_iter(
        destinations.iter().zip(readable).filter_map(|(name, is_readable)| is_readable.then_some(*name)),
    );
    let edges = Vec::from_iter(edges.iter().filter(|edge| sources.contains(&&*edge.source)));
    let omitted = Vec::from_iter(destinations.iter().map(|destination| omitted(destination, &sources, all)));

    let mut rows = Vec::new();
    for source in sources {
        let mut cells = Vec::new();
        for destination in destinations.iter().copied() {
            let services = [source, destination].map(|name| name.replace('*', UNNAMED));
            let query = [("source", &*services[0]), ("destination", &*services[1]), ("ns", visit.namespace())];
            let decision = visit.api.get(&EXPLAIN_INTENTION, &query).await;
            let decision = match decision {
                Ok(decision) => json!(decision),
                Err(failure) => json!({ "Error": failure.message }),
            };

            // The same service has one edge for each of its datacenters.
            let traffic = || edges.iter().filter(|edge| (&*edge.source, &*edge.destination) == (source, destination));
            let sum = |count: fn(&&TrafficEdge) -> u64| traffic().map(count).fold(0, u64::saturating_add);
            cells.push(json!({
                "destination": destination, "ends": services, "decision": decision,
                "allowed": sum(|edge| edge.allowed), "denied": sum(|edge| edge.denied),
            }));
        }
        rows.push(json!({ "source": source, "cells": cells }));
    }

    Ok(json!({
        "destinations": destinations, "rows": rows, "omitted": omitted, "hides_destinations": hides_destinations,
        "row_pages": row_pages, "column_pages": column_pages,
    }))
}

/// Counts the intentions that apply to a column's destination, and whose sources have no row.
fn omitted(destination: &str, sources: &[&str], all: &[Row]) -> Value {
    let wildcard = destination.split_once('/').map_or("*".into(), |(namespace, _)| format!("{namespace}/*"));
    let names = [destination, without_port(destination), &wildcard, "*/*"];
    let applies = |row: &&Row| names.iter().any(|name| name.eq_ignore_ascii_case(&row.destination));

    let rows = Vec::from_iter(all.iter().filter(applies).filter(|row| !sources.contains(&&*row.source)));
    let allowing = rows.iter().filter(|row| row.intention.action.as_deref() != Some("deny")).count();
    json!({ "destination": destination, "sources": rows.len(), "allowing": allowing })
}
