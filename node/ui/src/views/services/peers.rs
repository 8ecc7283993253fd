//! The services that may call a service, and those that it may call. A matching intention may be overridden by
//! another, so the API decides each pair.

use std::collections::BTreeMap;

use carrack_authority::spiffe::Name;
use carrack_client::{
    endpoints::{EXPLAIN_INTENTION, MATCH_INTENTIONS},
    intention::{IntentionEntry, TrafficEdge},
};
use serde_json::{Value, json};

use super::{display_name, full_name};
use crate::{
    api::Failure,
    views::intentions::{UNNAMED, check_destinations, qualified},
    visit::Visit,
};

#[derive(Clone, Copy)]
pub(super) enum Direction {
    Inbound,
    Outbound,
}

impl Direction {
    /// Converts `[service, peer]` to `[source, destination]`, or the reverse.
    pub(super) fn orient<T>(self, [first, second]: [T; 2]) -> [T; 2] {
        match self {
            Self::Inbound => [second, first],
            Self::Outbound => [first, second],
        }
    }
}

/// The records that connect a service to one peer, which may be a wildcard.
#[derive(Default)]
pub(super) struct Peer {
    /// The matching intention with the highest precedence that names the peer.
    intention: Option<IntentionEntry>,
    /// The port of the service, if this is a caller whose intention names one.
    port: Option<String>,
    /// Whether a connection is allowed, if the pair has observed traffic.
    allowed_now: Option<bool>,
    allowed: u64,
    denied: u64,
}

impl Peer {
    fn may_be_allowed(&self) -> bool {
        self.allowed_now == Some(true) || self.has_allowing_intention()
    }

    /// HTTP rules count as allowing. Another intention may still override this one.
    pub(super) fn has_allowing_intention(&self) -> bool {
        self.intention.as_ref().is_some_and(|intention| intention.action.as_deref() != Some("deny"))
    }

    /// Returns the service's name, with the port that this peer's intention names.
    pub(super) fn own_end(&self, service: &str) -> String {
        match &self.port {
            Some(port) => format!("{service}:{port}"),
            None => service.into(),
        }
    }
}

fn ends(visit: &Visit<'_>, intention: &IntentionEntry) -> [String; 2] {
    [
        qualified(visit, &intention.source_namespace, &intention.source_name),
        qualified(visit, &intention.destination_namespace, &intention.destination_name),
    ]
}

/// Returns the peers that the service's intentions and traffic name.
pub(super) async fn find(
    visit: &Visit<'_>,
    service: &Name,
    direction: Direction,
    edges: &[TrafficEdge],
) -> Result<Vec<(String, Peer)>, Failure> {
    let others = match direction {
        Direction::Inbound => "*/*".into(),
        Direction::Outbound => qualified(visit, service.namespace(), "*"),
    };
    let mut peers = BTreeMap::from([((others, None), Peer::default())]);

    let [own_end, _] = direction.orient(["source", "destination"]);
    let query = [("by", own_end), ("name", &full_name(service)), ("all-ports", "true")];
    let matching = visit.api.get(&MATCH_INTENTIONS, &query).await?;
    for intention in matching.into_values().flatten() {
        let [own, name] = direction.orient(ends(visit, &intention));
        let port = own.split_once(':').map(|(_, port)| port.to_owned());
        peers.entry((name, port)).or_default().intention.get_or_insert(intention);
    }

    let own_name = display_name(visit, service);
    for edge in edges {
        let [own, name] = direction.orient([&edge.source, &edge.destination]);
        if *own == own_name {
            let peer = peers.entry((name.clone(), None)).or_default();
            peer.allowed_now = Some(edge.allowed_now);
            peer.allowed = peer.allowed.saturating_add(edge.allowed);
            peer.denied = peer.denied.saturating_add(edge.denied);
        }
    }

    // Wildcards come first, so that a shortened table never hides the widest permissions.
    let mut peers = Vec::from_iter(peers.into_iter().map(|((name, port), peer)| (name, Peer { port, ..peer })));
    peers.sort_by_key(|(name, peer)| (!name.contains('*'), !peer.may_be_allowed()));
    Ok(peers)
}

/// Returns a table row for each peer.
pub(super) async fn decide(
    visit: &Visit<'_>,
    service: &Name,
    direction: Direction,
    peers: &[(String, Peer)],
) -> Result<Vec<Value>, Failure> {
    let own_name = display_name(visit, service);
    let pairs = Vec::from_iter(
        peers.iter().map(|(name, peer)| direction.orient([peer.own_end(&own_name), name.replace('*', UNNAMED)])),
    );
    let destinations = Vec::from_iter(pairs.iter().map(|[_, destination]| &**destination));
    let readable = check_destinations(visit, "read", &destinations).await?;

    let mut rows = Vec::new();
    for (((name, peer), [source, destination]), is_readable) in peers.iter().zip(&pairs).zip(readable) {
        // No single service can stand for a wildcard in a SPIFFE ID.
        let is_explainable = is_readable && !(name.contains(':') && name.contains('*'));
        let query = [("source", &**source), ("destination", destination), ("ns", visit.namespace())];
        let explanation = if is_explainable { Some(visit.api.get(&EXPLAIN_INTENTION, &query).await) } else { None };

        let mut row = match explanation {
            Some(Ok(decision)) => verdict(visit, Some(decision.allowed), decision.intention.as_ref()),
            Some(Err(failure)) => json!({ "is_allowed": peer.allowed_now, "error": failure.message }),
            None => verdict(visit, peer.allowed_now, peer.intention.as_ref()),
        };
        row["peer"] = json!({ "name": name, "port": peer.port, "allowed": peer.allowed, "denied": peer.denied });
        row["pair"] = json!(is_explainable.then_some([source, destination]));
        rows.push(row);
    }
    Ok(rows)
}

fn verdict(visit: &Visit<'_>, is_allowed: Option<bool>, intention: Option<&IntentionEntry>) -> Value {
    let decider = intention.map(|intention| ends(visit, intention));
    json!({ "is_allowed": is_allowed, "intention": intention, "decider": decider })
}
