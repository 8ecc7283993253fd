//! The token routes that the Vault CLI uses to look up and revoke its own token.

use axum::{http::StatusCode, response::Response};
use carrack_authority::{State, acl::Token};
use serde::Serialize;

use super::{
    super::{
        acl::json::{NewSecret, granted_names},
        error::HttpError,
        login::delete_login_token,
        request::{context::RequestContext, parameters::PresentedSecret},
        response::ResponseBuilder,
    },
    data,
};

#[derive(Serialize)]
struct TokenLookup {
    /// The token's secret. `vault login` stores the value of this field.
    id: Option<NewSecret>,
    accessor: String,
    creation_time: u64,
    creation_ttl: u64,
    display_name: String,
    entity_id: &'static str,
    expire_time: Option<String>,
    explicit_max_ttl: u64,
    issue_time: String,
    meta: Option<()>,
    num_uses: u64,
    orphan: bool,
    path: String,
    policies: Vec<String>,
    renewable: bool,
    ttl: u64,
    #[serde(rename = "type")]
    kind: &'static str,
}

impl TokenLookup {
    fn new(token: &Token, state: &State, call: &RequestContext) -> Self {
        let life = |since| token.expires_at.map_or(0, |end| end.since(since).as_secs());
        let method = token.auth_method.as_ref();
        let secret = call.parameters.secret.as_ref().and_then(PresentedSecret::as_uuid);
        Self {
            id: secret.as_ref().map(NewSecret::new),
            accessor: token.accessor.to_string(),
            creation_time: token.created_at.seconds(),
            creation_ttl: life(token.created_at),
            display_name: token.description.clone(),
            entity_id: "",
            expire_time: token.expires_at.map(|end| end.to_string()),
            explicit_max_ttl: 0,
            issue_time: token.created_at.to_string(),
            meta: None,
            num_uses: 0,
            orphan: true,
            path: method.map_or_else(|| "auth/token/create".into(), |method| format!("auth/{method}/login")),
            policies: granted_names(token, state),
            renewable: false,
            ttl: life(call.now()),
            kind: "service",
        }
    }
}

/// `GET /v1/auth/token/lookup-self`: describes the caller's token. As in Vault, the response echoes the secret that the
/// caller presented. No other route does that.
pub(crate) async fn look_up(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.view().await?;
    data(&call, TokenLookup::new(view.token()?, view.state(), &call), Vec::new())
}

/// `POST /v1/auth/token/revoke-self`
pub(crate) async fn revoke(call: RequestContext) -> Result<Response, HttpError> {
    delete_login_token(&call).await?;
    Ok(ResponseBuilder::empty().with_status(StatusCode::NO_CONTENT).into_response())
}
