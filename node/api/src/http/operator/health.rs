//! Monitoring endpoints for liveness, readiness and metrics. None of them needs a quorum, and only the Consul-format
//! metrics need a token.

use std::{sync::PoisonError, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    http::{Method, StatusCode},
    response::Response,
};
use carrack_authority::{State, root::Ca, spiffe::Name, time::Timestamp};
use carrack_base::telemetry::{
    labels::Queue,
    metrics::{AlertReading, Metrics},
    problems::{Problem, ProblemCode as Code},
    prometheus_text::MetricsFormat,
};
use carrack_daemon::server::{
    cluster::clock_problems,
    context::ServerContext,
    issuance::service::{halt_unknown_reason, missing_issuer_reason},
    monitoring::{alerts, reports::settings},
};
use tokio::time::Instant;

use super::{consul_metrics, federation::time_since_last_reports, problems, replica_status::ReplicaSummary};
use crate::http::{error::HttpError, request::context::RequestContext, response::ResponseBuilder};

/// The media type of plain-text responses.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// How long scrapes reuse the problem counts. Finding problems scans several tables, and a scrape needs no token.
const PROBLEM_COUNT_TTL: Duration = Duration::from_secs(2);

/// The paths that the monitoring listener serves.
pub(crate) const PATHS: [&str; 3] = ["/metrics", "/livez", "/readyz"];

/// The conditions that stop every server of a datacenter from issuing. The operator needs the API to end them.
const SHARED_CONDITIONS: [Code; 6] = [
    Code::IssuingHalted,
    Code::HaltUnknown,
    Code::PrimarySuperseded,
    Code::RecoveryHold,
    Code::NotYetValid,
    Code::DiskFull,
];

/// Handles `HEAD` on a monitoring route as `GET`, for load balancers. The router removes the response body.
pub(crate) fn accept_head(request: &mut Request) {
    let path = request.uri().path();
    if request.method() == Method::HEAD && (PATHS.contains(&path) || path == "/v1/sys/health") {
        *request.method_mut() = Method::GET;
    }
}

/// `GET /livez`: succeeds whenever the process can respond.
pub(crate) async fn live(_call: RequestContext) -> Result<Response, HttpError> {
    Ok(ResponseBuilder::new(TEXT, Body::from("ok\n")).into_response())
}

/// `GET /readyz`: returns 503 with the reasons if this server cannot issue certificates. With `?api`, it ignores the
/// conditions that all servers share. Older releases ignore that parameter, so a probe can use it with any of them.
pub(crate) async fn ready(call: RequestContext) -> Result<Response, HttpError> {
    let (context, applied) = (&call.api_state.context, call.api_state.context.replica.state());
    let mut reasons = not_ready_reasons(context, &applied.state);
    if call.parameters.has("api") {
        reasons.retain(|reason| !is_shared(reason.code, &applied.state));
    }
    if reasons.is_empty() {
        return Ok(ResponseBuilder::new(TEXT, Body::from("ok\n")).into_response());
    }
    let text = Body::from(reasons.into_iter().map(|reason| reason.message + "\n").collect::<String>());
    Ok(ResponseBuilder::new(TEXT, text).with_status(StatusCode::SERVICE_UNAVAILABLE).into_response())
}

/// Returns whether no other server of the datacenter can be ready either.
fn is_shared(code: Code, state: &State) -> bool {
    let active = state.roots(Ca::Mesh).active();
    let has_issuer = |node| active.is_some_and(|root| state.has_issuer(node, &root.made.id));
    let can_any_server_sign = state.members().any(|member| has_issuer(member.node));
    SHARED_CONDITIONS.contains(&code) || (code == Code::NoIssuer && !can_any_server_sign)
}

/// `GET /metrics`
pub(crate) async fn metrics(call: RequestContext) -> Result<Response, HttpError> {
    update_gauges(&call);
    metrics_response(&call.api_state.context.metrics, call.now(), call.parameters.metrics_form)
}

/// `GET /v1/agent/metrics`
pub(crate) async fn agent_metrics(call: RequestContext) -> Result<Response, HttpError> {
    update_gauges(&call);
    consul_metrics::respond(&call.api_state.context.metrics, call.now(), &call.parameters)
}

/// Updates the gauges that are computed only when metrics are scraped.
fn update_gauges(call: &RequestContext) {
    let api_state = &call.api_state;
    let agents = &api_state.context.agents;
    let (context, metrics) = (&api_state.context, &api_state.context.metrics);
    metrics.set_agent_streams(agents.stream_count(), agents.topic_count());
    metrics.set_queue_depth(Queue::Signing, context.issuance_service.pool.waiting());
    let applied = context.replica.state();
    metrics.set_halted(applied.state.is_halted());
    let unheard = time_since_last_reports(&applied.state, context.replica.cluster_time());
    metrics.set_datacenter_report_ages(unheard.map(|(name, silence)| (name.to_string(), silence)));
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
    let mut counted_at = api_state.problems_counted_at.lock().unwrap_or_else(PoisonError::into_inner);
    if counted_at.is_none_or(|time| time.elapsed() >= PROBLEM_COUNT_TTL) {
        metrics.set_problems(context.identity.datacenter.as_str(), &problems::list(call, &applied.state));
        *counted_at = Some(Instant::now());
    }
}

/// Builds the metrics response in the requested exposition format.
pub(crate) fn metrics_response(metrics: &Metrics, now: Timestamp, form: MetricsFormat) -> Result<Response, HttpError> {
    let (media_type, text) = form.render(metrics_text(metrics, now)?);
    Ok(ResponseBuilder::new(media_type, text).into_response())
}

pub(crate) fn metrics_text(metrics: &Metrics, now: Timestamp) -> Result<String, HttpError> {
    metrics.encode(now).map_err(|error| HttpError::Internal(format!("cannot encode the metrics: {error}")))
}

/// Returns the reasons why this server cannot issue certificates now. The list is empty if it can.
pub(crate) fn not_ready_reasons(context: &ServerContext, state: &State) -> Vec<Problem> {
    let standing = ReplicaSummary::capture(&context.replica);
    // Any other problem would be a consequence of this one, so report it alone.
    if let Some(refusal) = context.replica.exclusion_reason() {
        return vec![Code::ServerExcluded.with(refusal)];
    }
    if let Some(removal) = context.removal_reason() {
        return vec![Code::ServerRemoved.with(removal)];
    }
    if let Some(promoted) = state.superseded_by() {
        return vec![Code::PrimarySuperseded.with(superseded_problem(promoted))];
    }
    let mut reasons = Vec::new();
    if state.cluster().is_none() {
        reasons.push(Code::NotInitialized.with("the datacenter is not initialized yet: this server has no state"));
    }
    if standing.leader.is_none() {
        reasons.push(Code::NoLeader.with("no leader is known: a majority of the servers must be reachable"));
    }
    if state.cluster().is_some() && state.member(context.identity.node).is_none() {
        reasons.push(Code::NotInitialized.with("this server is not a member of the datacenter"));
    }
    reasons.extend(Code::RecoveryHold.each(state.handback_hold()));
    let (now, most) = (context.replica.cluster_time(), context.halt_staleness_max);
    if let Some(since) = context.halt_seen.observe(state.is_halted(), now) {
        let primary = state.primary().filter(|_| state.is_primary_halted());
        let there = primary.map_or_else(String::new, |primary| {
            format!(" in the primary datacenter, {primary}, where issuance was halted")
        });
        reasons.push(Code::IssuingHalted.with(format!(
            "issuing is halted (since {since} or earlier); an operator can resume it with `carrack ca unhalt`{there}"
        )));
    }
    reasons.extend(
        Code::HaltUnknown
            .each(halt_unknown_reason(state, now, most).filter(|_| state.cluster().is_some() && !state.is_halted())),
    );
    reasons.extend(Code::NotYetValid.each(clock_problems::not_yet_valid_problem(
        state,
        now,
        &context.replica.status(),
    )));
    reasons.extend(Code::DiskFull.each(context.replica.disk_shortage_error()));
    if state.roots(Ca::Mesh).active().is_none() {
        reasons.push(Code::NotInitialized.with("the CA has no active root yet"));
    } else if context.issuance_service.issuer().is_none() {
        reasons.push(Code::NoIssuer.with(format!("this server has {}", missing_issuer_reason(state))));
    }
    reasons
}

/// Describes a primary that the datacenter `promoted` has superseded.
pub(crate) fn superseded_problem(promoted: &Name) -> String {
    format!(
        "this datacenter is fenced and accepts no changes or certificate requests, because `{promoted}` was \
             promoted to primary. Reattach it to `{promoted}` or stop its servers (docs/operations/recovery.md). If no \
             operator promoted `{promoted}`, treat it as compromised and run `carrack federation remove {promoted}` \
             here"
    )
}
