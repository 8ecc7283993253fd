//! Reads a query's instances in another datacenter. That datacenter does not have the query, so this module forwards a
//! request for the service's health, as `?dc=` does.

use std::time::Duration;

use axum::{
    body::{Bytes, to_bytes},
    http::{Request, StatusCode},
    response::Response,
};
use carrack_authority::{
    State,
    catalog::{CheckStatus, InstanceFilter, QueryTarget},
    spiffe::Name,
};
use carrack_client::{
    catalog::HealthEntry,
    endpoints::{LIST_MESH_HEALTH, LIST_SERVICE_HEALTH},
    header,
};
use carrack_http::{
    error::HttpError,
    request::{parameters::Consistency, permission::RequiredPermission},
};
use tokio::time::timeout;

use crate::http::{
    forwarding::outbound::{FORWARDED_RESPONSE_BYTES_MAX, ForwardableRequest},
    request::context::RequestContext,
};

/// The longest wait for one datacenter.
const DATACENTER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for all datacenters together. An agent gives up on a forwarded request after 40 s.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of another datacenter's error message is repeated.
const MESSAGE_BYTES_MAX: usize = 256;

/// The reason why a datacenter's instances are unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum FailoverError {
    #[error("a local token is not valid there, so use a global token")]
    LocalToken,
    #[error("it did not respond within {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("it responded with status {status}: {}", message.escape_debug())]
    Refused { status: StatusCode, message: String },
    #[error("its response is not a list of the requested service's instances")]
    InvalidResponse,
    #[error(transparent)]
    Request(#[from] HttpError),
}

impl FailoverError {
    fn is_denial(&self) -> bool {
        match self {
            Self::LocalToken => true,
            Self::Refused { status, .. } => *status == StatusCode::FORBIDDEN,
            Self::Request(error) => error.status_and_code().0 == StatusCode::FORBIDDEN,
            Self::Timeout(_) | Self::InvalidResponse => false,
        }
    }
}

/// Returns the error for a query that found no instance, and could not read these datacenters.
pub(super) fn combine_failures(failures: &[(&Name, FailoverError)]) -> HttpError {
    let reasons = failures.iter().map(|(datacenter, error)| format!("cannot fail over to `{datacenter}`: {error}"));
    let text = format!("the query found no healthy instance; {}", Vec::from_iter(reasons).join("; "));

    let is_permanent = failures.iter().all(|(_, error)| error.is_denial());
    if is_permanent { HttpError::PermissionDenied(text) } else { HttpError::Unavailable(text) }
}

/// Returns the datacenters to try. As in Consul, it omits the local one, duplicates and names outside the federation.
pub(super) fn datacenters<'a>(state: &State, target: &'a QueryTarget, local: &Name) -> Vec<&'a Name> {
    let mut datacenters = Vec::new();
    for name in &target.failover {
        if name != local && state.federation().datacenter(name).is_some() && !datacenters.contains(&name) {
            datacenters.push(name);
        }
    }
    datacenters
}

/// Returns the time limit for each datacenter, so that the last one is tried even if all others time out.
pub(super) fn time_limit(datacenter_count: usize) -> Duration {
    let divisor = u32::try_from(datacenter_count.max(1)).unwrap_or(u32::MAX);
    DATACENTER_TIMEOUT.min(TOTAL_TIMEOUT / divisor)
}

/// Requests the target's instances from `datacenter`, with the caller's token.
pub(super) async fn fetch(
    request: &RequestContext,
    target: &QueryTarget,
    datacenter: &Name,
    time_limit: Duration,
) -> Result<RemoteList, FailoverError> {
    check_token(request, &target.service, datacenter)?;

    let health = health_request(request, target)?;
    let forwarded = health.forward_to(&request.api_state, request.route, &request.parameters, datacenter.as_str());
    let response = timeout(time_limit, forwarded).await.map_err(|_| FailoverError::Timeout(time_limit))??;
    RemoteList::from_response(response).await
}

/// A local token's secret must not leave this datacenter. Without `service:read`, the remote list would look empty.
fn check_token(request: &RequestContext, service: &Name, datacenter: &Name) -> Result<(), FailoverError> {
    let view = request.local_view()?;
    let token = view.token()?;
    if token.is_local {
        return Err(FailoverError::LocalToken);
    }

    let authorizer = view.state().access().authorizer_in(view.state().cluster(), token, datacenter.as_str());
    Ok(RequiredPermission::ServiceRead(service).check(token.accessor, &authorizer)?)
}

fn health_request(request: &RequestContext, target: &QueryTarget) -> Result<ForwardableRequest, HttpError> {
    let endpoint = if target.connect { &LIST_MESH_HEALTH } else { &LIST_SERVICE_HEALTH };
    let uri = endpoint
        .request()
        .variable(target.service.local())
        .query("ns", target.service.namespace())
        .flag("passing", target.only_passing)
        .flag("stale", request.parameters.consistency == Consistency::Stale)
        .optional("max_stale", request.parameters.text("max_stale"))
        .target();

    let (parts, ()) = Request::get(uri).body(()).map_err(|error| HttpError::Internal(error.to_string()))?.into_parts();
    Ok(ForwardableRequest::new(parts, Bytes::new(), request.trail.source.clone()))
}

/// Another datacenter's list of instances, before it is decoded.
pub(super) struct RemoteList {
    json: Bytes,
    /// Whether the list omits nodes that the caller may not read.
    pub(super) is_filtered: bool,
}

impl RemoteList {
    async fn from_response(response: Response) -> Result<Self, FailoverError> {
        let (head, body) = response.into_parts();
        let body = to_bytes(body, FORWARDED_RESPONSE_BYTES_MAX).await.map_err(|_| FailoverError::InvalidResponse)?;

        if head.status != StatusCode::OK {
            let message = String::from_utf8_lossy(&body[..body.len().min(MESSAGE_BYTES_MAX)]).into_owned();
            return Err(FailoverError::Refused { status: head.status, message });
        }

        Ok(Self { json: body, is_filtered: head.headers.get(header::FILTERED).is_some_and(|value| value == "true") })
    }

    pub(super) fn healthy_entries(
        &self,
        target: &QueryTarget,
        filter: &InstanceFilter,
        datacenter: &Name,
    ) -> Result<Vec<HealthEntry>, FailoverError> {
        let mut entries: Vec<HealthEntry> =
            serde_json::from_slice(&self.json).map_err(|_| FailoverError::InvalidResponse)?;
        if !entries.iter().all(|entry| is_requested(entry, target, datacenter)) {
            return Err(FailoverError::InvalidResponse);
        }

        entries.retain(|entry| entry.checks.iter().all(|check| check.status != CheckStatus::Critical.as_str()));
        entries.retain(|entry| filter.matches(&entry.service.tags, entry.service.meta.iter()));
        Ok(entries)
    }
}

/// Consul's proxy derives the identity that it accepts from these fields, so another datacenter must not choose them.
fn is_requested(entry: &HealthEntry, target: &QueryTarget, datacenter: &Name) -> bool {
    let instance = &entry.service;
    let destination = &instance.proxy.destination_service_name;
    let is_sidecar = target.connect && !instance.connect.native && !destination.is_empty();

    let service = if is_sidecar { destination } else { &instance.service };
    service == target.service.local() && entry.node.datacenter == datacenter.as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_remote_list_loses_critical_instances_and_cannot_name_another_identity() {
        let [service, dc2] = ["web", "dc2"].map(|text| Name::parse("name", text).unwrap());
        let target = QueryTarget { service, only_passing: false, connect: true, failover: Vec::new() };

        for (destination, datacenter, status, expected) in [
            ("web", "dc2", "warning", Some(1)),
            ("web", "dc2", "critical", Some(0)),
            ("db", "dc2", "passing", None),
            ("web", "dc3", "passing", None),
        ] {
            let entries = json!([{
                "Node": { "Datacenter": datacenter },
                "Service": { "Service": "sidecar", "Proxy": { "DestinationServiceName": destination } },
                "Checks": [{ "Status": status }],
            }]);
            let list = RemoteList { json: entries.to_string().into(), is_filtered: false };

            assert_eq!(
                list.healthy_entries(&target, &Default::default(), &dc2).ok().map(|healthy| healthy.len()),
                expected,
                "{entries}"
            );
        }
    }
}
