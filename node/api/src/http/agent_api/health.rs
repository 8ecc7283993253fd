//! The agent's liveness, readiness and metrics routes. Only the Consul-format metrics route requires a token.

use axum::{body::Body, http::StatusCode, response::Response};
use carrack_authority::time::Timestamp;
use carrack_base::telemetry::metrics::AgentReading;

use super::{HostCall, HostEdge};
use crate::http::{
    error::HttpError,
    operator::{
        consul_metrics,
        health::{TEXT, metrics_answer},
    },
    response::Answer,
};

/// `GET /livez`: succeeds whenever the process responds.
pub(super) async fn live(_call: HostCall) -> Result<Response, HttpError> {
    Ok(Answer::of(TEXT, Body::from("ok\n")).into_response())
}

/// `GET /readyz`: returns 503 with the reason while the agent is not ready to serve.
pub(super) async fn ready(call: HostCall) -> Result<Response, HttpError> {
    let followed = &call.edge.followed;
    match followed.not_fresh().or_else(|| followed.clock_trouble()) {
        None => Ok(Answer::of(TEXT, Body::from("ok\n")).into_response()),
        Some(reason) => {
            let text = Body::from(reason + "\n");
            Ok(Answer::of(TEXT, text).with_status(StatusCode::SERVICE_UNAVAILABLE).into_response())
        }
    }
}

/// `GET /metrics`
pub(super) async fn metrics(call: HostCall) -> Result<Response, HttpError> {
    show(&call.edge);
    metrics_answer(&call.edge.metrics, call.edge.followed.now(), call.parameters.metrics_form)
}

/// `GET /v1/agent/metrics`
pub(super) async fn agent_metrics(call: HostCall) -> Result<Response, HttpError> {
    call.expect_agent_read().await?;
    show(&call.edge);
    consul_metrics::answer(&call.edge.metrics, call.edge.followed.now(), &call.parameters)
}

/// Updates the metrics that are computed only at scrape time.
fn show(edge: &HostEdge) {
    let (heard, bundle) = (edge.followed.heard(), edge.followed.bundle());
    let servers = bundle.as_ref().map(|bundle| bundle.told.servers.as_slice()).unwrap_or_default();
    let server = heard.server.and_then(|server| servers.iter().position(|one| *one == server));
    let since = |at: tokio::time::Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
    let heard_at = heard.at.map(|at| Timestamp(edge.followed.now().0.saturating_sub(since(at))));
    edge.metrics.show_agent(&AgentReading {
        server: server.map_or(0, |position| position + 1),
        heard_at,
        followed: edge.followed.topic_counts(),
    });
    edge.leaves.show();
}
