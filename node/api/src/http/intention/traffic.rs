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
use carrack_client::intention::TrafficEdge;

use super::authorize::partner_roots;
use crate::http::{
    request::context::{RequestContext, StateView},
    response::Reply,
};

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

    let read = |view: &StateView| {
        let administered = view.caller.administered_namespace(&request.parameters, view.state())?;
        let is_listed = |namespace: &str| match &administered {
            Some(administered) => namespace == administered.as_str(),
            None => request.parameters.covers_namespace(namespace),
        };

        // Omit the traffic of deleted namespaces, so that it does not produce suggested intentions.
        let flows = view.state().access().flows().all().filter(|flow| {
            flow.observation.namespaces(own_domain).all(|name| view.state().access().has_namespace(name))
                && flow.observation.namespaces(own_domain).any(is_listed)
        });
        Ok(flows.map(|flow: &Arc<Flow>| traffic_edge(flow, view.state(), own_domain, default)).collect::<Vec<_>>())
    };
    request.read(WatchKey::Flows, read).await
}
