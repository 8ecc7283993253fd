//! Handlers for a person's sign-in through an OpenID provider.

use axum::http::StatusCode;
use carrack_authority::spiffe::Name;
use carrack_client::oidc::{
    AuthUrl, AuthUrlRequest, CallbackRequest, DeviceAuthorization, DevicePoll, DevicePollRequest, DeviceRequest,
    OidcMethods, SignInToken,
};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::login::{
    LoginResult,
    oidc::{
        self, CompletedSignIn, browser,
        device::{self, PollOutcome},
    },
};

use crate::http::{acl::tokens::new_token_entry, request::context::RequestContext};

/// `GET /v1/carrack/oidc/methods`
pub(crate) async fn list_methods(request: RequestContext) -> Reply<OidcMethods> {
    request.json(&oidc::list_methods(&request.api_state.context))
}

/// `POST /v1/acl/oidc/auth-url`
pub(crate) async fn auth_url(request: RequestContext, body: AuthUrlRequest) -> Reply<AuthUrl> {
    let url = browser::start(&request, body, requested_namespace(&request)?).await?;
    Ok(request.json(&url)?.with_no_store())
}

/// `POST /v1/acl/oidc/callback`
pub(crate) async fn callback(request: RequestContext, body: CallbackRequest) -> Reply<SignInToken> {
    let sign_in = browser::finish(&request, &body).await?;
    let token = sign_in_token(&request, sign_in).await;
    Ok(request.json(&token)?.with_no_store())
}

/// `POST /v1/carrack/oidc/device`
pub(crate) async fn start_device(request: RequestContext, body: DeviceRequest) -> Reply<DeviceAuthorization> {
    let authorization = device::start(&request, body, requested_namespace(&request)?).await?;
    Ok(request.json(&authorization)?.with_no_store())
}

/// `POST /v1/carrack/oidc/device/token`
pub(crate) async fn poll_device(request: RequestContext, body: DevicePollRequest) -> Reply<DevicePoll> {
    let response = match device::poll(&request, &body).await? {
        PollOutcome::Pending(pending) => request.json(&DevicePoll::Pending(pending))?.with_status(StatusCode::ACCEPTED),
        PollOutcome::Complete(sign_in) => {
            let token = sign_in_token(&request, *sign_in).await;
            request.json(&DevicePoll::Complete(Box::new(token)))?
        }
    };
    Ok(response.with_no_store())
}

/// Returns the namespace that the request names. The namespace of a presented token does not count.
fn requested_namespace(request: &RequestContext) -> Result<Option<Name>, HttpError> {
    request.parameters.single_namespace()?;
    Ok(request.parameters.explicit_namespace.clone())
}

async fn sign_in_token(request: &RequestContext, sign_in: CompletedSignIn) -> SignInToken {
    let LoginResult { token, secret, index, .. } = sign_in.login;
    SignInToken { token: new_token_entry(request, token, &secret, index).await, namespaces: sign_in.namespaces }
}
