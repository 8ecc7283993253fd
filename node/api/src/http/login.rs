//! Handlers for logins, auth methods and binding rules.

pub(crate) mod auth_methods;
pub(crate) mod binding_rules;
pub(crate) mod oidc;
pub(crate) mod vault;

use std::{sync::Arc, time::Duration};

use axum::body::Bytes;
use carrack_authority::{WatchKey, access::acl::Token};
use carrack_client::{
    acl::{LoginRequest, TokenEntry, UncheckedLogin, UncheckedLogins},
    cluster::{EmptyRequest, JoinToken},
    endpoints,
};
use carrack_http::{request::parameters::Parameters, response::Reply};
use carrack_server::{
    audit::trail::RequestTrail,
    enroll::agent_token::AgentProof,
    service::login::{self, LoginResult, LoginScope},
};

use super::{
    ApiState, acl::tokens::new_token_response, operator::agents::agent_token, request::authorization::PathVariable,
    routes::ROUTES,
};
use crate::http::request::context::RequestContext;

/// TTL of the one-time join token that an agent gets for its platform credential.
const JOIN_TOKEN_TTL: Duration = Duration::from_secs(600);
/// Maximum number of tokens in the response of [`unchecked`].
const LISTED_MAX: usize = 1000;

/// `POST /v1/acl/login`
pub(crate) async fn login(request: RequestContext, body: LoginRequest) -> Reply<TokenEntry> {
    let scope = LoginScope { namespace: request.parameters.explicit_namespace.as_ref(), role: None };
    let LoginResult { token, secret, index, note } = login::log_in(&request, &body, scope).await?;
    Ok(new_token_response(&request, token, &secret, index).await?.with_note(note))
}

/// `POST /v1/carrack/agent-login`
pub(crate) async fn agent_login(request: RequestContext, body: LoginRequest) -> Reply<JoinToken> {
    let (name, proven) = login::agent::bound_node(&request, &body).await?;
    agent_token(&request, name, proven.map(AgentProof::Node), JOIN_TOKEN_TTL).await
}

/// `POST /v1/carrack/pod-agent-login`
pub(crate) async fn pod_agent_login(request: RequestContext, body: LoginRequest) -> Reply<JoinToken> {
    let (name, pod) = login::pod_agent::bound_pod(&request, &body).await?;
    agent_token(&request, name, Some(AgentProof::Pod(pod)), JOIN_TOKEN_TTL).await
}

/// `POST /v1/acl/logout`
pub(crate) async fn logout(request: RequestContext, _: EmptyRequest) -> Reply<bool> {
    login::log_out(&request).await?;
    request.respond_true()
}

/// `GET /v1/carrack/acl/unchecked-logins/<method>`: lists the tokens of an auth method that are extended regardless of
/// its binding rules, because the attributes of their logins are not recorded.
pub(crate) async fn unchecked(request: RequestContext) -> Reply<UncheckedLogins> {
    let method = request.name("auth method")?;
    request
        .read(WatchKey::Tokens, |view| {
            let mut tokens = view.state().access().unchecked_logins(view.state().cluster(), &method);
            let count = tokens.len();
            tokens.retain(|token| view.has_acl_access(view.state().access().namespace_of(token).as_str(), false));

            let entry = |token: &Arc<Token>| UncheckedLogin {
                accessor_id: token.accessor.to_string(),
                description: token.description.clone(),
            };
            Ok(UncheckedLogins { count, tokens: tokens.into_iter().take(LISTED_MAX).map(entry).collect() })
        })
        .await
}

/// Returns the session for the agent's `LogIn` RPC. Like a login over HTTP, it needs no token.
pub(crate) fn rpc_session(api_state: Arc<ApiState>, trail: Arc<RequestTrail>) -> RequestContext {
    let route =
        ROUTES.iter().find(|route| route.path == endpoints::LOG_IN.operation.path).expect("the table has the route");
    RequestContext {
        api_state,
        route,
        peer: None,
        parameters: Parameters::default(),
        variable: PathVariable::None,
        body: Bytes::new(),
        trail,
    }
}
