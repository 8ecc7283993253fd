//! The token routes that the Vault CLI uses to look up and revoke its own token.

use axum::http::StatusCode;
use carrack_authority::{State, access::acl::Token};
use carrack_client::{
    cluster::EmptyRequest,
    vault::{VaultResponse, VaultTokenLookup},
};
use carrack_http::{
    request::parameters::PresentedSecret,
    response::{Reply, ResponseBuilder},
};
use carrack_server::service::{acl::entries::granted_names, login::log_out};

use super::respond;
use crate::http::request::context::RequestContext;

fn describe(token: &Token, state: &State, request: &RequestContext) -> VaultTokenLookup {
    let remaining = |since| token.expires_at.map_or(0, |expiry| expiry.since(since).as_secs());
    let method = token.auth_method.as_ref();
    let secret = request.parameters.secret.as_ref().and_then(PresentedSecret::as_uuid);

    VaultTokenLookup {
        id: secret.map(|secret| secret.to_string().into()),
        accessor: token.accessor.to_string(),
        creation_time: token.created_at.seconds(),
        creation_ttl: remaining(token.created_at),
        display_name: token.description.clone(),
        expire_time: token.expires_at.map(|expiry| expiry.to_string()),
        issue_time: token.created_at.to_string(),
        orphan: true,
        path: method.map_or_else(|| "auth/token/create".into(), |method| format!("auth/{method}/login")),
        policies: granted_names(token, state),
        ttl: remaining(request.now()),
        kind: "service".into(),
        ..VaultTokenLookup::default()
    }
}

/// `GET /v1/auth/token/lookup-self`: describes the caller's token. As in Vault, the response echoes the secret that the
/// caller presented. No other route does that.
pub(crate) async fn look_up(request: RequestContext) -> Reply<VaultResponse<VaultTokenLookup, ()>> {
    let view = request.view().await?;
    respond(&request, describe(view.token()?, view.state(), &request), (), Vec::new())
}

/// `POST /v1/auth/token/revoke-self`
pub(crate) async fn revoke(request: RequestContext, _: EmptyRequest) -> Reply<()> {
    log_out(&request).await?;
    Ok(ResponseBuilder::empty().with_status(StatusCode::NO_CONTENT))
}
