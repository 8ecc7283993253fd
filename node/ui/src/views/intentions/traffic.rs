//! The observed traffic, and the table of its denials.

use std::cmp::Reverse;

use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_client::{endpoints::LIST_EDGES, intention::TrafficEdge};
use serde_json::{Value, json};

use super::{check_destinations, qualified};
use crate::{api::Failure, views::services::Scope, visit::Visit};

/// Returns the traffic with its names in the user's notation, or `None` if the user may not read it.
pub(crate) async fn read(visit: &Visit<'_>, scope: Scope<'_>) -> Result<Option<Vec<TrafficEdge>>, Failure> {
    let mut edges = scope.read(visit, &LIST_EDGES, &[]).await?;
    for name in edges.iter_mut().flatten().flat_map(|edge| [&mut edge.source, &mut edge.destination]) {
        *name = qualified(visit, DEFAULT_NAMESPACE, name);
    }
    Ok(edges)
}

/// Returns whether the pair's latest attempt was denied, and the intentions still deny its connections.
pub(crate) fn is_blocked(edge: &TrafficEdge) -> bool {
    !edge.last_allowed && !edge.allowed_now
}

/// Returns the pairs that have a denial. Blocked pairs come first, and the most recent first among them.
pub(crate) fn denials(edges: &[TrafficEdge]) -> Vec<&TrafficEdge> {
    let mut denials = Vec::from_iter(edges.iter().filter(|edge| edge.denied > 0));
    denials.sort_by_key(|&edge| Reverse((is_blocked(edge), &edge.last_seen)));
    denials
}

/// Returns the rows for `denials.html`.
pub(crate) async fn denial_rows(visit: &Visit<'_>, denials: &[&TrafficEdge]) -> Result<Vec<Value>, Failure> {
    let destinations = Vec::from_iter(denials.iter().map(|edge| &*edge.destination));
    let readable = check_destinations(visit, "read", &destinations).await?;

    let rows = denials.iter().zip(readable);
    Ok(rows.map(|(edge, is_readable)| json!({ "edge": edge, "is_explainable": is_readable })).collect())
}
