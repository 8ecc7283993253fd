//! Reports the observed traffic between services, and how the current intentions would decide it.

use std::sync::Arc;

use carrack_authority::{
    State, WatchKey,
    access::{
        intention::{ClientId, Decider, DefaultPolicy, Source, decide},
        traffic::{Flow, TrafficObservation},
    },
    spiffe::TrustDomain,
};
use carrack_client::{intention::TrafficEdge, live_traffic::LiveTraffic};
use carrack_http::response::Reply;
use carrack_server::service::{
    live_traffic::{self, TrafficFilter},
    parse_service,
};

use super::authorize::partner_roots;
use crate::http::request::context::RequestContext;

fn traffic_edge(flow: &Flow, state: &State, own_domain: &TrustDomain, default: DefaultPolicy) -> TrafficEdge {
    let observation = &flow.observation;
    let client = ClientId::new(observation.source.clone(), own_domain);

    // No intention can allow a client whose trust domain has no trusted root.
    let is_trusted =
        matches!(client, ClientId::Local(_)) || !partner_roots(state, &observation.source.trust_domain).is_empty();
    let source = client.source().filter(|_| is_trusted);
    let decided = source.as_ref().map(|source| decide_flow(state, source, observation, default));
    let (allowed_now, by_default) = decided.unwrap_or((false, false));

    TrafficEdge {
        source: client.service().map_or_else(|| client.to_string(), ToString::to_string),
        destination: observation.destination.to_string(),
        source_id: observation.source.to_string(),
        allowed: observation.allowed,
        denied: observation.denied,
        last_allowed: observation.is_allowed,
        last_decider: observation.decider.clone(),
        first_seen: flow.first_at.to_string(),
        last_seen: flow.last_at.to_string(),
        allowed_now,
        by_default,
    }
}

/// Returns whether a connection would be allowed, and whether that depends on the default policy. Observations have no
/// port, so the intentions of the service come first.
fn decide_flow(
    state: &State,
    source: &Source<'_>,
    observation: &TrafficObservation,
    default: DefaultPolicy,
) -> (bool, bool) {
    let service = &observation.destination;
    let rows = Vec::from_iter(state.access().intentions().matching(source, service).map(|row| &**row));
    let of_service = rows.iter().copied().filter(|row| row.destination.port().is_none());
    let decision = decide(of_service, source, service, None, default);

    // An intention for the whole service must not be suggested for a client that is limited to some ports.
    let is_by_default = matches!(decision.decider, Decider::Default(_)) && (decision.is_allowed || rows.is_empty());
    let is_denied_by_port = !observation.is_allowed && !decide(rows, source, service, None, default).is_allowed;
    (decision.is_allowed && !is_denied_by_port, is_by_default)
}

/// The row fields that `?filter=` can select on.
pub(crate) const ROWS: &[&str] = &[
    "Source",
    "Destination",
    "SourceID",
    "Allowed",
    "Denied",
    "LastAllowed",
    "LastDecider",
    "FirstSeen",
    "LastSeen",
    "AllowedNow",
    "ByDefault",
];

/// `GET /v1/carrack/edges`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<TrafficEdge>> {
    let default = request.api_state.context.settings.default_policy;
    let own_domain = &request.api_state.context.identity.trust_domain;

    let (view, index) = request.watched(WatchKey::Flows).await?;
    let state = view.state();
    let administered = view.caller.administered_namespace(&request.parameters, state)?;
    let is_listed = |namespace: &str| match &administered {
        Some(administered) => namespace == administered.as_str(),
        None => request.parameters.covers_namespace(namespace),
    };

    // The Raft log updates a known pair only once an hour. The state is read first, so that nothing counts twice.
    let uncommitted = live_traffic::uncommitted_flows(&request.api_state.context, state, view.token()?).await;
    let describe = |flow: &Arc<Flow>| {
        let mut edge = traffic_edge(flow, state, own_domain, default);
        let pair = (flow.observation.destination.clone(), flow.observation.source.clone());

        let (allowed, denied) = uncommitted.get(&pair).copied().unwrap_or_default();
        edge.allowed = edge.allowed.saturating_add(allowed);
        edge.denied = edge.denied.saturating_add(denied);
        edge
    };

    // Omit the traffic of deleted namespaces, so that it does not produce suggested intentions.
    let flows = state.access().flows().all().filter(|flow| {
        flow.observation.namespaces(own_domain).all(|name| state.access().has_namespace(name))
            && flow.observation.namespaces(own_domain).any(is_listed)
    });
    let response = request.json(&Vec::from_iter(flows.map(describe)))?.with_index(index).with_freshness(view.freshness);
    let now = request.api_state.context.replica.cluster_time();
    response.with_warnings(live_traffic::incompleteness(state, now, is_listed).as_slice())
}

/// `GET /v1/carrack/edges/live`
pub(crate) async fn read_live(request: RequestContext) -> Reply<LiveTraffic> {
    let namespace = request.listed_namespace();
    let service = request.parameters.text("service").filter(|text| !text.is_empty());
    let service = service.map(|text| parse_service("service", text, &namespace)).transpose()?;

    // A qualified service may be outside the request's namespace.
    let selected = request.parameters.explicit_namespace.as_ref().filter(|_| service.is_none());
    let filter = TrafficFilter { service: service.as_ref(), namespace: selected };

    let view = request.view().await?;
    let traffic = live_traffic::read(&request.api_state.context, view.state(), view.token()?, filter).await?;
    Ok(request.json(&traffic)?.with_freshness(view.freshness))
}
