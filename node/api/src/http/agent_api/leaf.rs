//! Serves leaf certificates with their private keys. The agent generates the keys, and they never leave this host.

use axum::response::Response;
use carrack_authority::{acl::AccessorId, spiffe::Name};
use tokio::time::Instant;

use super::HostCall;
use crate::http::{
    embedded_agent::{LeafAnswer, of_issue},
    error::HttpError,
    request::{authorization, authorization::Need},
};

/// `GET /v1/agent/connect/ca/leaf/<service>`
pub(super) async fn read(call: HostCall) -> Result<Response, HttpError> {
    let service = authorization::service_of_path(call.variable.as_deref().unwrap_or_default())?;
    let service = service.within(&call.namespace().await?);
    let deadline = Instant::now() + call.wait();
    loop {
        let token = entitled(&call, &service).await?;
        let served = call.edge.leaves.leaf(token, &service).await.map_err(of_issue)?;
        let leaf = LeafAnswer::new(&service, &served.leaf);
        if leaf.is_news(&call.parameters) || Instant::now() >= deadline {
            // Authorize again before returning the key, because the token may have changed during issuance.
            entitled(&call, &service).await?;
            return leaf.respond(&call.parameters, served.is_hit.then(|| call.age()));
        }
        tokio::select! {
            () = call.edge.leaves.wait_newer(token, &service, served.leaf.index, deadline) => {}
            () = call.rights_change() => {}
        }
    }
}

/// Checks that the caller's token has `service:write` on `service`, and returns its accessor id.
async fn entitled(call: &HostCall, service: &Name) -> Result<AccessorId, HttpError> {
    call.expect(&[Need::ServiceWrite(service)]).await.map(|rights| rights.accessor)
}
