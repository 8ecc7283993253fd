//! The traffic of the last 15 minutes, as the rows of `live_traffic.html`.

mod figures;
mod history;

use std::cmp::Reverse;

use carrack_authority::spiffe::{DEFAULT_NAMESPACE, Name};
use carrack_client::{
    endpoints::READ_LIVE_TRAFFIC,
    live_traffic::{EdgeHealth, LiveEdge, LiveTraffic, TrafficPeer},
};
use serde_json::{Value, json};

use super::{
    intentions::{explanation::is_spiffe_id, qualified},
    services::{Scope, full_name},
};
use crate::{api::Failure, browser::url, visit::Visit};

/// Returns the pairs of one service or of all, with the worst first and with their names in the user's notation.
/// Returns `None` if the user may not read them.
pub(crate) async fn read(
    visit: &Visit<'_>,
    scope: Scope<'_>,
    service: Option<&Name>,
) -> Result<Option<LiveTraffic>, Failure> {
    if matches!(scope, Scope::Nothing) {
        return Ok(None);
    }

    let service = service.map(full_name).unwrap_or_default();
    let mut traffic = visit.api.gather(&READ_LIVE_TRAFFIC, &[("service", &service), ("ns", "*")]).await?;

    for peer in traffic.edges.iter_mut().flat_map(|edge| [&mut edge.source, &mut edge.destination]) {
        if peer.is_service {
            peer.name = qualified(visit, DEFAULT_NAMESPACE, &peer.name);
        }
    }

    // Equal pairs stay sorted by name, so that a refresh moves a row only if its state has changed.
    traffic.edges.sort_by_key(rank);
    Ok(Some(traffic))
}

/// Orders pairs from worst to best.
fn rank(edge: &LiveEdge) -> u8 {
    match edge.health {
        EdgeHealth::Failing => 0,
        EdgeHealth::Degraded => 1,
        EdgeHealth::Unknown => 2,
        EdgeHealth::Healthy | EdgeHealth::Idle if !edge.failures.is_empty() => 3,
        EdgeHealth::Healthy => 4,
        EdgeHealth::Idle => 5,
    }
}

/// Returns the edges of a pair, in their order. A pair has one for each datacenter of its peer.
pub(crate) fn of_pair<'a>(
    edges: &'a [LiveEdge],
    source: &'a str,
    destination: &'a str,
) -> impl Iterator<Item = &'a LiveEdge> {
    edges.iter().filter(move |edge| edge.source.name == source && edge.destination.name == destination)
}

/// Returns the number of edges in each state that occurs, with the worst state first.
pub(crate) fn count_by_health(edges: &[&LiveEdge]) -> Vec<(EdgeHealth, usize)> {
    use EdgeHealth::{Degraded, Failing, Healthy, Idle, Unknown};

    let count = |health| (health, edges.iter().filter(|edge| edge.health == health).count());
    [Failing, Degraded, Unknown, Healthy, Idle].into_iter().map(count).filter(|(_, count)| *count > 0).collect()
}

/// Returns the template values of one pair. A figure that is unknown stays null.
pub(crate) fn row(visit: &Visit<'_>, edge: &LiveEdge) -> Value {
    let mut failures = Vec::from_iter(&edge.failures);
    failures.sort_by_key(|(_, count)| Reverse(**count));

    json!({
        "edge": edge,
        "rate": edge.rate.map(figures::rate),
        "success": edge.success_rate.map(figures::percentage),
        "median": edge.latency_p50_ms.map(figures::latency),
        "tail": edge.latency_p99_ms.map(figures::latency),
        "failures": failures,
        "history": history::chart(&edge.minutes),
        "diagnosis": diagnosis_link(visit, &edge.source, &edge.destination),
    })
}

/// Returns `None` if an end has no identity that the Explain page accepts, as a plaintext client does.
pub(crate) fn diagnosis_link(visit: &Visit<'_>, source: &TrafficPeer, destination: &TrafficPeer) -> Option<String> {
    if !destination.is_service || !(source.is_service || is_spiffe_id(&source.name)) {
        return None;
    }

    // The source's datacenter runs the diagnosis, and would otherwise choose the destination's datacenter itself.
    let source_datacenter = source.datacenter.as_deref().unwrap_or_default();
    let fallback = if source_datacenter.is_empty() { "" } else { visit.datacenter() };
    let query = [
        ("source", &*source.name),
        ("destination", &destination.name),
        ("dc", source_datacenter),
        ("destination_dc", destination.datacenter.as_deref().unwrap_or(fallback)),
        ("service", visit.field("service")),
    ];
    Some(url("/ui/intentions/explain", query))
}
