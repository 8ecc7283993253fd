//! Monitoring endpoints for liveness, readiness and metrics. None of them needs a quorum, and only the Consul-format
//! metrics need a token.

use axum::{body::Body, http::StatusCode, response::Response};
use carrack_authority::{State, root::Ca, time::Timestamp};
use carrack_base::telemetry::{
    labels::Queue,
    metrics::{AlertReading, Metrics},
    prometheus_text::Form,
};
use carrack_daemon::server::{
    cluster::clock_problems,
    context::Context,
    issuance::service::{halt_unknown, lacks_issuer},
    monitoring::{alerts, reports::settings},
};

use super::{consul_metrics, federation::unheard_datacenters, replica_status::Standing};
use crate::http::{error::HttpError, request::context::Call, response::Answer, state::Edge};

/// The media type of plain-text responses.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// The paths that the monitoring listener serves.
pub(crate) const PATHS: [&str; 3] = ["/metrics", "/livez", "/readyz"];

/// `GET /livez`: succeeds whenever the process can respond.
pub(crate) async fn live(_call: Call) -> Result<Response, HttpError> {
    Ok(Answer::of(TEXT, Body::from("ok\n")).into_response())
}

/// `GET /readyz`: returns 503 with the reasons if this server cannot issue certificates.
pub(crate) async fn ready(call: Call) -> Result<Response, HttpError> {
    let reasons = reasons(&call.edge.context, &call.edge.context.replica.state().state);
    if reasons.is_empty() {
        return Ok(Answer::of(TEXT, Body::from("ok\n")).into_response());
    }
    let text = Body::from(reasons.join("\n") + "\n");
    Ok(Answer::of(TEXT, text).with_status(StatusCode::SERVICE_UNAVAILABLE).into_response())
}

/// `GET /metrics`
pub(crate) async fn metrics(call: Call) -> Result<Response, HttpError> {
    show(&call.edge);
    metrics_answer(&call.edge.context.metrics, call.now(), call.parameters.metrics_form)
}

/// `GET /v1/agent/metrics`
pub(crate) async fn agent_metrics(call: Call) -> Result<Response, HttpError> {
    show(&call.edge);
    consul_metrics::answer(&call.edge.context.metrics, call.now(), &call.parameters)
}

/// Updates the gauges that are computed only when metrics are scraped.
fn show(edge: &Edge) {
    let agents = &edge.context.agents;
    let (context, metrics) = (&edge.context, &edge.context.metrics);
    metrics.show_agents(agents.stream_count(), agents.topic_count());
    metrics.show_queue(Queue::Signing, context.desk.pool.waiting());
    let applied = context.replica.state();
    metrics.show_halt(applied.state.is_halted());
    let unheard = unheard_datacenters(&applied.state, context.replica.log_time());
    metrics.show_silent_datacenters(unheard.map(|(name, silence)| (name.to_string(), silence)));
    let compromised = alerts::compromised_roots(context, &applied.state);
    metrics.show_alerts(&AlertReading {
        compromised_roots: compromised.len(),
        is_active_root_compromised: compromised.iter().any(|root| root.is_active),
        is_rotation_stalled: alerts::stalled_rotation(context, &applied.state).is_some(),
        mismatched_settings: settings::mismatches(context, &applied.state).len(),
    });
    edge.leaves.show();
}

/// Builds the metrics response in the requested exposition format.
pub(crate) fn metrics_answer(metrics: &Metrics, now: Timestamp, form: Form) -> Result<Response, HttpError> {
    let (media_type, text) = form.of(metrics_text(metrics, now)?);
    Ok(Answer::of(media_type, text).into_response())
}

pub(crate) fn metrics_text(metrics: &Metrics, now: Timestamp) -> Result<String, HttpError> {
    metrics.encode(now).map_err(|error| HttpError::Internal(format!("cannot encode the metrics: {error}")))
}

/// Returns the reasons why this server cannot issue certificates now. The list is empty if it can.
pub(crate) fn reasons(context: &Context, state: &State) -> Vec<String> {
    let standing = Standing::of(&context.replica);
    // Any other problem would be a consequence of this one, so report it alone.
    if let Some(refusal) = context.replica.refusal() {
        return vec![refusal];
    }
    if let Some(removal) = context.removal() {
        return vec![removal.to_owned()];
    }
    let mut reasons = Vec::new();
    if state.cluster().is_none() {
        reasons.push("the datacenter is not initialized yet: this server has no state".into());
    }
    if standing.leader.is_none() {
        reasons.push("no leader is known: a majority of the servers must be reachable".into());
    }
    if state.cluster().is_some() && state.member(context.identity.node).is_none() {
        reasons.push("this server is not a member of the datacenter".into());
    }
    let (now, most) = (context.replica.log_time(), context.halt_staleness_max);
    if let Some(since) = context.halt_seen.look(state.is_halted(), now) {
        let primary = state.primary().filter(|_| state.is_primary_halted());
        let there = primary.map_or_else(String::new, |primary| format!(" in the primary datacenter, {primary}, where it was halted"));
        reasons.push(format!(
            "issuing is halted (since {since} or earlier); an operator can resume it with `carrack ca unhalt`{there}"
        ));
    }
    reasons.extend(halt_unknown(state, now, most).filter(|_| state.cluster().is_some() && !state.is_halted()));
    reasons.extend(clock_problems::leaves_are_early(state, now, &context.replica.status()));
    reasons.extend(context.replica.lack());
    if state.roots(Ca::Mesh).active().is_none() {
        reasons.push("the CA has no active root yet".into());
    } else if context.desk.issuer().is_none() {
        reasons.push(format!("this server has {}", lacks_issuer(state)));
    }
    reasons
}
