//! Serves leaf certificates with their private keys. The agent generates the keys, and they never leave this host.

use axum::response::Response;
use carrack_authority::{access::acl::AccessorId, spiffe::Name};
use carrack_http::{
    error::HttpError,
    leaf::{LeafResponse, map_issue_error},
    request::{path::parse_path_service, permission::RequiredPermission},
    response::ResponseBuilder,
};
use tokio::time::Instant;

use super::AgentRequestContext;

/// `GET /v1/agent/connect/ca/leaf/<service>`
pub(super) async fn read(request: AgentRequestContext) -> Result<Response, HttpError> {
    let service = parse_path_service(request.variable.as_deref().unwrap_or_default())?;
    let service = service.within(&request.namespace().await?);
    let deadline = Instant::now() + request.wait_time();

    loop {
        let token = authorize_service(&request, &service).await?;
        let served = request.api_state.leaves.leaf(token, &service).await.map_err(map_issue_error)?;
        let leaf = LeafResponse::new(&service, &served.leaf);
        if leaf.has_changed(&request.parameters) || Instant::now() >= deadline {
            // Authorize again before returning the key, because the token may have changed during issuance.
            authorize_service(&request, &service).await?;
            return leaf
                .respond(&request.parameters, served.is_hit.then(|| request.age()))
                .map(ResponseBuilder::into_response);
        }

        tokio::select! {
            () = request.api_state.leaves.wait_newer(token, &service, served.leaf.index, deadline) => {}
            () = request.permissions_changed() => {}
        }
    }
}

/// Checks that the caller's token has `service:write` on `service`, and returns its accessor id.
async fn authorize_service(request: &AgentRequestContext, service: &Name) -> Result<AccessorId, HttpError> {
    request.require(&[RequiredPermission::ServiceWrite(service)]).await.map(|permissions| permissions.accessor)
}
