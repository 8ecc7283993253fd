//! Monitoring endpoints for liveness, readiness and metrics. None of them needs a quorum, and only the Consul-format
//! metrics need a token.

use std::time::Duration;

use axum::{body::Body, http::StatusCode};
use carrack_authority::plan::waits::waits;
use carrack_base::telemetry::{labels::Queue, metrics::AlertReading};
use carrack_client::{node::MetricsSummary, value::Text};
use carrack_http::{
    consul_metrics,
    monitoring::{TEXT, metrics_response},
    response::{Reply, ResponseBuilder},
};
use carrack_server::status::{
    alerts,
    federation::time_since_last_reports,
    problems,
    readiness::{is_shared, not_ready_reasons},
    reports::settings,
};
use tokio::time::Instant;

use crate::http::request::context::RequestContext;

/// How long scrapes reuse the problem counts. Finding problems scans several tables, and a scrape needs no token.
const PROBLEM_COUNT_TTL: Duration = Duration::from_secs(2);

/// `GET /livez`: succeeds whenever the process can respond.
pub(crate) async fn live(_call: RequestContext) -> Reply<Text> {
    Ok(ResponseBuilder::new(TEXT, Body::from("ok\n")))
}

/// `GET /readyz`: returns 503 with the reasons if this server cannot issue certificates. With `?api`, it ignores the
/// conditions that all servers share.
pub(crate) async fn ready(request: RequestContext) -> Reply<Text> {
    let context = &request.api_state.context;
    let applied = request.api_state.context.replica.state();
    let mut reasons = not_ready_reasons(context, &applied.state);
    if request.parameters.flag("api")? {
        reasons.retain(|reason| !is_shared(reason.code, &applied.state));
    }

    if reasons.is_empty() {
        return Ok(ResponseBuilder::new(TEXT, Body::from("ok\n")));
    }
    let text = Body::from(reasons.into_iter().map(|reason| reason.message + "\n").collect::<String>());
    Ok(ResponseBuilder::new(TEXT, text).with_status(StatusCode::SERVICE_UNAVAILABLE))
}

/// `GET /metrics`
pub(crate) async fn metrics(request: RequestContext) -> Reply<Text> {
    update_gauges(&request);
    metrics_response(&request.api_state.context.metrics, request.now(), request.parameters.metrics_form)
}

/// `GET /v1/agent/metrics`
pub(crate) async fn agent_metrics(request: RequestContext) -> Reply<MetricsSummary> {
    update_gauges(&request);
    consul_metrics::respond(&request.api_state.context.metrics, request.now(), &request.parameters)
}

/// Updates the gauges that are computed only when metrics are scraped.
fn update_gauges(request: &RequestContext) {
    let api_state = &request.api_state;
    let agents = &api_state.context.agent_feed.agents;
    let context = &api_state.context;
    let metrics = &api_state.context.metrics;

    metrics.set_agent_streams(agents.stream_count(), agents.topic_count());
    metrics.set_queue_depth(Queue::Signing, context.issuance.service.pool.waiting());

    let applied = context.replica.state();
    metrics.set_halted(applied.state.cluster().is_halted());
    let ages = time_since_last_reports(&applied.state, context.replica.cluster_time());
    metrics.set_datacenter_report_ages(ages.map(|(name, age)| (name.to_string(), age)));

    let compromised = alerts::compromised_roots(context, &applied.state);
    metrics.set_alerts(&AlertReading {
        is_backup_failing: context.backups.schedule.problem(context.replica.cluster_time()).is_some(),
        last_backup: context.backups.schedule.last_success(),
        compromised_roots: compromised.len(),
        is_active_root_compromised: compromised.iter().any(|root| root.is_active),
        is_rotation_stalled: alerts::stalled_rotation(context, &applied.state).is_some(),
        mismatched_settings: settings::mismatches(context, &applied.state).len(),
    });
    api_state.leaves.update_metrics();

    let mut counted_at = api_state.problems_counted_at.lock();
    if counted_at.is_none_or(|time| time.elapsed() >= PROBLEM_COUNT_TTL) {
        metrics.set_problems(context.identity.datacenter.as_str(), &problems::list(context, &applied.state));
        metrics.set_waits(&waits(&applied.state, context.now(), &context.wait_presence()), context.now());
        metrics.set_table_usage(&applied.state);
        *counted_at = Some(Instant::now());
    }
}
