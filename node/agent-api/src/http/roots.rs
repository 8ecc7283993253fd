//! Serves the trust bundle that the servers sent last. The bundle is public, so no token is required.

use axum::response::Response;
use carrack_http::{error::HttpError, roots::AgentBundle};
use tokio::time::{Instant, timeout_at};

use super::AgentRequestContext;

/// `GET /v1/agent/connect/ca/roots`, `GET /v1/connect/ca/roots`
pub(super) async fn read(request: AgentRequestContext) -> Result<Response, HttpError> {
    let deadline = Instant::now() + request.wait_time();
    let mut bundles = request.api_state.state_cache.bundles();

    loop {
        request.check_fresh()?;
        let cached = bundles.borrow_and_update().clone();
        let cached = cached.ok_or_else(|| {
            HttpError::Unavailable("this agent has not received the trust bundle from a server yet".into())
        })?;

        let bundle = AgentBundle {
            trust_domain: cached.update.trust_domain.to_string(),
            cluster: cached.update.cluster.to_string(),
            roots: cached.roots().iter().collect(),
            index: cached.revision.0,
            freshness: request.freshness(),
        };
        if let Some(response) = bundle.respond(&request.parameters, Instant::now() >= deadline)? {
            return Ok(response.into_response());
        }

        // The next iteration handles both a new bundle and the timeout.
        drop(timeout_at(deadline, bundles.changed()).await);
    }
}
