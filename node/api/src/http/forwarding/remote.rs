//! Decides how a request with `?dc=` reaches that datacenter, so that a compromised secondary learns no token secret.
//!
//! The primary sends a secondary only a token's digest, and executes global writes itself. A status query that the user
//! has not addressed to one datacenter carries no token at all.

use std::sync::Arc;

use axum::{
    http::{Method, StatusCode},
    response::Response,
};
use carrack_authority::{State, access::acl::token::secret_digest, federation::Table};
use carrack_base::{json_body, log};
use carrack_http::{
    error::HttpError,
    request::{
        parameters::{Parameters, PresentedSecret},
        permission::RequiredPermission,
    },
};
use carrack_server::{issuance::service::TOKEN_IS_STALE, service::acl::tokens::TokenDraft};

use super::outbound::{ForwardableRequest, REPLICATION_TIMEOUT, forwards_digest};
use crate::http::{
    request::{
        authorization::Caller,
        context::{Route, ServerRead},
    },
    state::ApiState,
};

/// The status with which a secondary returns a request with a digest that only the primary can execute.
pub(crate) const RUN_IN_PRIMARY: StatusCode = StatusCode::MISDIRECTED_REQUEST;

/// Forwards a request to `datacenter`. Returns `None` if this server must execute the request itself.
pub(crate) async fn forward(
    api_state: &Arc<ApiState>,
    route: &Route,
    parameters: &Parameters,
    request: ForwardableRequest,
    datacenter: &str,
) -> Result<Option<Response>, HttpError> {
    if route.server_read != ServerRead::Never {
        return read_as_server(api_state, route, parameters, request, datacenter).await.map(Some);
    }

    let applied = api_state.context.replica.state();
    let may_run_here = route.falls_back_to_primary && forwards_digest(&applied.state, datacenter);
    if may_run_here && has_global_secret(route, request.body(), &applied.state) {
        return Ok(None);
    }
    drop(applied);

    let response = request.forward_to(api_state, route, parameters, datacenter).await?;
    Ok(Some(response).filter(|response| !may_run_here || response.status() != RUN_IN_PRIMARY))
}

/// Returns whether a request body may contain the secret of a global token.
fn has_global_secret(route: &Route, body: &[u8], state: &State) -> bool {
    if route.method != Method::PUT || !route.path.starts_with("/v1/acl/token") {
        return false;
    }

    // An invalid body gets the same error here as in the secondary.
    let Ok(Ok(draft)) = json_body::decode(body).map(TokenDraft::new) else { return true };
    draft.secret.is_some_and(|secret| match route.path {
        "/v1/acl/token" => draft.is_local != Some(true),
        _ => state
            .access()
            .acl()
            .token_by_secret(&secret_digest(&secret), state.now())
            .is_some_and(|token| !token.is_local),
    })
}

/// Waits until `datacenter` has replicated the primary's `table`, so that the client can read its own write there.
pub(crate) async fn wait_for_secondary(api_state: &ApiState, datacenter: &str, table: Table) {
    let revision = api_state.context.replica.state().state.revisions().table_revision(table);
    let waited =
        api_state.context.federation.forwarder.await_replication(datacenter, table, revision, 2 * REPLICATION_TIMEOUT);
    if let Err(error) = waited.await {
        log::debug!(%error, "cannot wait for a secondary to replicate a write");
    }
}

/// Checks that the caller has `operator:read` in `datacenter`, and then reads the route there without the caller's
/// token.
async fn read_as_server(
    api_state: &Arc<ApiState>,
    route: &Route,
    parameters: &Parameters,
    request: ForwardableRequest,
    datacenter: &str,
) -> Result<Response, HttpError> {
    let state = api_state.context.replica.state().state.clone();
    let context = api_state.authorization_context(route);
    let caller = Caller::identify(parameters.secret.as_ref(), &state, context.now)?;
    let token = caller.token()?;
    if token.is_local {
        return Err(HttpError::PermissionDenied("a local token is valid only in its own datacenter".into()));
    }
    if state.is_stale(token, context.now, context.token_staleness_max) {
        return Err(HttpError::PermissionDenied(TOKEN_IS_STALE.into()));
    }
    RequiredPermission::OperatorRead
        .check(token.accessor, &state.access().authorizer_in(state.cluster(), token, datacenter))?;

    let is_for_primary = |name: &&str| *name == datacenter || route.server_read == ServerRead::ByPrimary;
    match state.cluster().primary().map(|primary| primary.as_str()).filter(is_for_primary) {
        // The primary trusts no secondary, so it checks the token itself.
        Some(primary) => request.forward_via(api_state, route, parameters, primary, datacenter).await,
        None => {
            let mut parameters = parameters.clone();
            parameters.secret = Some(PresentedSecret::Server);
            request.forward_to(api_state, route, &parameters, datacenter).await
        }
    }
}
