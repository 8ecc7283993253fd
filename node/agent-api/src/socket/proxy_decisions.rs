//! The authorization calls of `carrack proxy`. The agent decides once per connection. If HTTP rules apply, it sends
//! them to the proxy, which evaluates each request itself and reports only the counts.

use std::num::NonZeroU16;

use carrack_authority::{
    access::{
        intention::{AuthorizationResult, ClientId, Decider, DecisionBasis, L7Verdict, Party, ServicePort},
        traffic::TrafficObservation,
    },
    key::Der,
    spiffe::Name,
};
use carrack_http::authorize::AuthorizeRequest;
use carrack_proto::{
    convert::socket::rules_to_wire,
    socket::{
        self, ReportRequestsRequest, RequestCounts,
        authorize_response::{Allowed, Decision},
    },
};
use tonic::Status;

use super::calling_proxy::{CallingProxy, missing_roots};
use crate::http::{AgentApiState, authorize::AuthorizationData};

pub(super) fn parse_service(text: &str) -> Result<Name, Status> {
    Name::parse_service("service", text).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Zero means that the port is unknown.
fn parse_port(number: u32) -> Result<Option<NonZeroU16>, Status> {
    u16::try_from(number).map(NonZeroU16::new).map_err(|_| Status::invalid_argument("the port is above 65535"))
}

pub(super) async fn authorize(
    api_state: &AgentApiState,
    proxy: &CallingProxy<'_>,
    request: socket::AuthorizeRequest,
) -> Result<Decision, Status> {
    let service = parse_service(&request.service)?;
    proxy.require_service(&service)?;

    let client = match ClientId::parse(&request.client_id, &api_state.identity.trust_domain) {
        Ok(client) => client,
        Err(error) => {
            return Ok(Decision::Denial(format!("the client's certificate contains no valid mesh identity: {error}")));
        }
    };
    let chain = request.chain.iter().map(|certificate| Der::from(&**certificate)).collect();
    let query = AuthorizeRequest::for_chain(service, client, chain);
    let query = query.ok_or_else(|| Status::invalid_argument("the chain does not begin with a certificate"))?;
    let query = query.on_port(parse_port(request.port)?);

    let data = proxy.authorization_data(&query.target).await?;
    let result = api_state.evaluate(&query, &data, None).ok_or_else(missing_roots)?;

    // HTTP rules can contain secrets, such as the value of a header.
    let may_read_rules = proxy.permissions.authorizer.intention_read(&Party::Service(query.target.clone()));
    let http_port = query.port.filter(|_| request.enforces_http_rules);
    if result.basis == DecisionBasis::L7Intention
        && may_read_rules
        && let Some(port) = http_port
    {
        let rules = api_state.request_rules(&query.client, &ServicePort::new(&query.target, port), &data);
        return Ok(Decision::HttpRules(rules_to_wire(&rules.ok_or_else(missing_roots)?)));
    }

    let result = if request.is_permissive { without_enforcement(result) } else { result };
    api_state.metrics.count_decisions(result.is_allowed, result.basis, 1);
    if !request.is_recheck {
        api_state.record_traffic(&query, &result);
    }

    // The proxy reports the outcome of an allowed connection, but only the agent knows the kind of a denial.
    let result = with_advice(result, http_port.is_some());
    if !request.is_recheck && !result.is_allowed {
        api_state.record_live_decision(&query, &result, false);
    }
    Ok(if result.is_allowed { Decision::Allowed(Allowed {}) } else { Decision::Denial(result.reason) })
}

/// Lifts a denial by the intentions, but never one that concerns the client's certificate.
fn without_enforcement(result: AuthorizationResult) -> AuthorizationResult {
    let is_by_intentions =
        matches!(result.basis, DecisionBasis::L4Intention | DecisionBasis::L7Intention | DecisionBasis::Default);
    if result.is_allowed || !is_by_intentions {
        return result;
    }

    let reason = format!("Permissive mode; strict mode would deny it: {}", result.reason);
    AuthorizationResult { is_allowed: true, reason, ..result }
}

/// Explains why HTTP rules deny a whole connection.
fn with_advice(result: AuthorizationResult, enforces_http_rules: bool) -> AuthorizationResult {
    if result.is_allowed || result.basis != DecisionBasis::L7Intention {
        return result;
    }

    let advice = if enforces_http_rules {
        "the proxy needs intention:read on its service to receive them"
    } else {
        "the proxy enforces them only on a port that --http-port or the annotation carrack.internal/http-ports declares"
    };
    let reason = format!("{}; the intention has HTTP rules or a JWT requirement, and {advice}", result.reason);
    AuthorizationResult { reason, ..result }
}

pub(super) async fn record_requests(
    api_state: &AgentApiState,
    proxy: &CallingProxy<'_>,
    report: ReportRequestsRequest,
) -> Result<(), Status> {
    let service = parse_service(&report.service)?;
    proxy.require_service(&service)?;

    // The proxy repeats a failed report, so an error must not follow a recorded count.
    let parse_client = |counts: &RequestCounts| ClientId::parse(&counts.client_id, &api_state.identity.trust_domain);
    let clients = report.clients.iter().map(parse_client).collect::<Result<Vec<_>, _>>();
    let clients = clients.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let port = parse_port(report.port)?.ok_or_else(|| Status::invalid_argument("the report has no port"))?;
    let data = proxy.authorization_data(&service).await?;

    for (client, counts) in clients.iter().zip(&report.clients) {
        record_counts(api_state, &data, client, &service, port, counts);
    }
    if report.has_dropped_clients {
        api_state.traffic.note_dropped(service.namespace());
    }
    Ok(())
}

fn record_counts(
    api_state: &AgentApiState,
    data: &AuthorizationData,
    client: &ClientId,
    service: &Name,
    port: NonZeroU16,
    counts: &RequestCounts,
) {
    let (allowed, denied) = (u64::from(counts.allowed), u64::from(counts.denied));
    for (is_allowed, count) in [(true, allowed), (false, denied)].into_iter().filter(|(_, count)| *count > 0) {
        api_state.metrics.count_decisions(is_allowed, DecisionBasis::L7Intention, count);
        api_state.metrics.count_flow(client, service, is_allowed, count);
    }

    // The servers store the description, so the agent does not take it from the proxy.
    let rules = api_state.request_rules(client, &ServicePort::new(service, port), data);
    let decider = match rules.as_ref().and_then(|rules| rules.intentions().first()) {
        Some(intention) => Decider::L7(intention, L7Verdict::NoRequest).to_string(),
        None => "Matched an L7 intention that has since been deleted".into(),
    };

    let Some(source) = client.to_spiffe_id() else { return };
    let destination = service.clone();
    let is_allowed = counts.was_last_allowed;
    api_state.traffic.add(TrafficObservation { source, destination, allowed, denied, is_allowed, decider });
}
