//! The agent's liveness, readiness and metrics routes. Only the Consul-format metrics route requires a token.

use axum::{body::Body, http::StatusCode, response::Response};
use carrack_authority::time::Timestamp;
use carrack_base::telemetry::metrics::AgentReading;
use carrack_http::{
    consul_metrics,
    error::HttpError,
    monitoring::{TEXT, metrics_response},
    response::ResponseBuilder,
};

use super::{AgentApiState, AgentRequestContext};

/// `GET /livez`: succeeds whenever the process responds.
pub(super) async fn live(_call: AgentRequestContext) -> Result<Response, HttpError> {
    Ok(ResponseBuilder::<()>::new(TEXT, Body::from("ok\n")).into_response())
}

/// `GET /readyz`: returns 503 with the reason while the agent is not ready to serve.
pub(super) async fn ready(request: AgentRequestContext) -> Result<Response, HttpError> {
    let state_cache = &request.api_state.state_cache;
    let https_problem = || request.api_state.https_problem.as_ref()?.borrow().clone();
    match state_cache.stale_reason().or_else(|| state_cache.clock_problem()).or_else(https_problem) {
        None => Ok(ResponseBuilder::<()>::new(TEXT, Body::from("ok\n")).into_response()),
        Some(reason) => {
            let text = Body::from(reason + "\n");
            Ok(ResponseBuilder::<()>::new(TEXT, text).with_status(StatusCode::SERVICE_UNAVAILABLE).into_response())
        }
    }
}

/// `GET /metrics`
pub(super) async fn metrics(request: AgentRequestContext) -> Result<Response, HttpError> {
    update_gauges(&request.api_state);
    metrics_response(&request.api_state.metrics, request.api_state.state_cache.now(), request.parameters.metrics_form)
        .map(ResponseBuilder::<()>::into_response)
}

/// `GET /v1/agent/metrics`
pub(super) async fn agent_metrics(request: AgentRequestContext) -> Result<Response, HttpError> {
    request.require_agent_read().await?;
    update_gauges(&request.api_state);
    consul_metrics::respond(&request.api_state.metrics, request.api_state.state_cache.now(), &request.parameters)
        .map(ResponseBuilder::into_response)
}

/// Updates the metrics that are computed only at scrape time.
fn update_gauges(api_state: &AgentApiState) {
    let contact = api_state.state_cache.last_contact();
    let bundle = api_state.state_cache.bundle();
    let servers = bundle.as_ref().map(|bundle| bundle.update.servers.as_slice()).unwrap_or_default();
    let server = contact.server.and_then(|server| servers.iter().position(|address| *address == server));
    let millis_since = |at: tokio::time::Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
    let last_contact = contact.at.map(|at| Timestamp(api_state.state_cache.now().0.saturating_sub(millis_since(at))));

    api_state.metrics.set_agent_status(&AgentReading {
        server: server.map_or(0, |position| position + 1),
        last_contact,
        subscriptions: api_state.state_cache.topic_counts(),
    });
    api_state.metrics.set_file_problems(api_state.state_cache.file_errors());
    api_state.metrics.watch_certificates(Vec::from_iter(api_state.link.certificate()));
    api_state.leaves.update_metrics();
}
