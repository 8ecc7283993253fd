//! Serves `GET /v1/agent/self` while the agent cannot check the caller's token itself, as in an outage of the quorum.
//! Prometheus reads the datacenter's name from that route before it sends any stale read.

use axum::{
    http::{HeaderName, HeaderValue, Method, StatusCode},
    response::Response,
};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_client::{
    acl::{PermissionCheck, PermissionCheckResult},
    endpoints::CHECK_PERMISSIONS,
    header,
};
use carrack_http::{
    agent_self::names_only,
    error::HttpError,
    forwarding::{buffered::response, message::ForwardedRequest},
    request::parameters::{Consistency, Parameters, PresentedSecret},
    response::ResponseBuilder,
};
use uuid::Uuid;

use super::{AgentRequestContext, forwarded_request::send_for_client};

/// Has any server check the token with a stale read. Returns `None` if no server can.
pub(super) async fn respond(request: &AgentRequestContext) -> Result<Option<Response>, HttpError> {
    let api_state = &request.api_state;
    let identity = &api_state.identity;
    let Some(secret) = request.parameters.secret.as_ref().and_then(PresentedSecret::as_uuid) else { return Ok(None) };

    let mut parameters = Parameters::default();
    parameters.consistency = Consistency::Stale;
    parameters.secret.clone_from(&request.parameters.secret);
    let _permits = api_state.forwarding.acquire(&parameters).await?;

    let check = permission_request(secret, identity.node.as_str())?;
    let checked = match send_for_client(&api_state.link, &api_state.state_cache, check, &parameters).await {
        Ok(checked) if checked.status == StatusCode::OK => checked,
        Ok(refusal) if refusal.status == StatusCode::FORBIDDEN => return Ok(Some(response(refusal))),
        // The caller reports why the agent has no server, which explains more than this failure.
        _ => return Ok(None),
    };

    let results: Vec<PermissionCheckResult> = serde_json::from_slice(&checked.body)
        .map_err(|error| HttpError::Internal(format!("the server's response cannot be read: {error}")))?;
    let node = results.iter().any(|result| result.allow).then_some(&identity.node);

    let about = names_only(&identity.datacenter, node);
    Ok(Some(ResponseBuilder::json(&about, request.parameters.is_pretty)?.into_response()))
}

/// Builds a check of two permissions, either of which discloses the node's name.
fn permission_request(secret: Uuid, node: &str) -> Result<ForwardedRequest, HttpError> {
    let checks = [
        PermissionCheck {
            resource: "agent".into(),
            segment: node.into(),
            access: "read".into(),
            namespace: Some(DEFAULT_NAMESPACE.into()),
            ..PermissionCheck::default()
        },
        PermissionCheck { resource: "service".into(), access: "write".into(), ..PermissionCheck::default() },
    ];
    let body = serde_json::to_vec(&checks).map_err(|error| HttpError::Internal(error.to_string()))?;

    let mut token = HeaderValue::from_str(&secret.to_string()).expect("a UUID is a valid header value");
    token.set_sensitive(true);

    Ok(ForwardedRequest {
        method: Method::POST,
        path_and_query: format!("{}?stale", CHECK_PERMISSIONS.operation.path),
        headers: vec![(HeaderName::from_static(header::TOKEN), token)],
        body: body.into(),
        caller: None,
    })
}
