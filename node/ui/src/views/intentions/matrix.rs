//! The matrix of who may reach whom. It has room for only some services, so it also counts the sources that it omits.

use carrack_client::{endpoints::EXPLAIN_INTENTION, intention::TrafficEdge};
use serde_json::{Value, json};

use super::{Row, UNNAMED, check_destinations, qualified, without_port};
use crate::{api::Failure, visit::Visit};

/// Maximum number of rows and of columns in the matrix.
const MATRIX_SERVICES_MAX: usize = 12;

/// Returns the first distinct names, sorted with the wildcards last, and whether there are more.
fn first_names<'a>(names: impl Iterator<Item = &'a str>) -> (Vec<&'a str>, bool) {
    let mut found = Vec::new();
    let mut is_truncated = false;
    // A wildcard for another trust domain is only in the list.
    for name in names.filter(|name| !(name.contains(':') && name.contains('*'))) {
        if !found.contains(&name) {
            is_truncated = found.len() == MATRIX_SERVICES_MAX;
            if is_truncated {
                break;
            }
            found.push(name);
        }
    }

    found.sort_unstable_by_key(|name| (name.matches('*').count(), *name));
    (found, is_truncated)
}

/// Returns whether the matrix can show every source and every destination.
pub(super) fn has_room_for(visit: &Visit<'_>, pairs: &[(&str, &str)]) -> bool {
    let others = qualified(visit, visit.namespace(), "*");
    let (_, has_more_sources) = first_names([&*others].into_iter().chain(pairs.iter().map(|pair| pair.0)));
    let (_, has_more_destinations) = first_names(pairs.iter().map(|pair| pair.1));
    !has_more_sources && !has_more_destinations
}

/// The API decides every cell, so the matrix cannot disagree with `authorize`.
pub(super) async fn build(
    visit: &Visit<'_>,
    pairs: Vec<(&str, &str)>,
    edges: &[TrafficEdge],
    all: &[Row],
) -> Result<Value, Failure> {
    let others = qualified(visit, visit.namespace(), "*");
    let (sources, has_more_sources) = first_names([&*others].into_iter().chain(pairs.iter().map(|pair| pair.0)));
    let (destinations, has_more_destinations) = first_names(pairs.iter().map(|pair| pair.1));

    let readable = check_destinations(visit, "read", &destinations).await?;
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
    let is_truncated = has_more_sources || has_more_destinations;
    Ok(json!({
        "destinations": destinations, "rows": rows, "omitted": omitted, "is_truncated": is_truncated,
        "hides_destinations": hides_destinations,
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
