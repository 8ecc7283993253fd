//! Serves leaf certificates with their private keys. The agent generates the keys, and they never leave this host.

use axum::response::Response;
use carrack_authority::{acl::AccessorId, spiffe::Name};
use tokio::time::Instant;

use super::AgentRequestContext;
use crate::http::{
    embedded_agent::{LeafResponse, map_issue_error},
    error::HttpError,
    request::{authorization, authorization::RequiredPermission},
    response::ResponseBuilder,
};

/// `GET /v1/agent/connect/ca/leaf/<service>`
pub(super) async fn read(call: AgentRequestContext) -> Result<Response, HttpError> {
    let service = authorization::parse_path_service(call.variable.as_deref().unwrap_or_default())?;
    let service = service.within(&call.namespace().await?);
    let deadline = Instant::now() + call.wait_time();
    loop {
        let token = authorize_service(&call, &service).await?;
        let served = call.api_state.leaves.leaf(token, &service).await.map_err(map_issue_error)?;
        let leaf = LeafResponse::new(&service, &served.leaf);
        if leaf.has_changed(&call.parameters) || Instant::now() >= deadline {
            // Authorize again before returning the key, because the token may have changed during issuance.
            authorize_service(&call, &service).await?;
            return leaf
                .respond(&call.parameters, served.is_hit.then(|| call.age()))
                .map(ResponseBuilder::into_response);
        }
        tokio::select! {
            () = call.api_state.leaves.wait_newer(token, &service, served.leaf.index, deadline) => {}
            () = call.permissions_changed() => {}
        }
    }
}

/// Checks that the caller's token has `service:write` on `service`, and returns its accessor id.
async fn authorize_service(call: &AgentRequestContext, service: &Name) -> Result<AccessorId, HttpError> {
    call.require(&[RequiredPermission::ServiceWrite(service)]).await.map(|rights| rights.accessor)
}
