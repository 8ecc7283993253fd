//! Signing in at an OpenID provider.
//!
//! `start` redirects the browser to the provider, which redirects it to `finish`. An encrypted cookie connects the two
//! requests, so different servers can handle them.

use aws_lc_rs::digest::{SHA256, digest};
use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Redirect, Response},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_base::identifiers::parse_uuid;
use carrack_client::{
    endpoints::{OIDC_AUTH_URL, OIDC_CALLBACK, SIGN_IN},
    oidc::{AuthUrl, AuthUrlRequest, CallbackRequest, SignInToken, namespace_choices},
};
use serde_json::json;

use super::{FORM, NextPage, delete_token, form, form_returning_to, random_nonce, requested_page};
use crate::{
    Ui,
    api::{Api, Failure, encode, require_success},
    browser::{BrowserRequest, url},
    cookie::Cookie,
    session::{PENDING_SIGN_IN_TTL, PendingSignIn, SessionKey, TokenSource},
    templates,
};

pub(crate) const CALLBACK_PATH: &str = "/ui/oidc/callback";
const CLIENT_NONCE_BYTES: usize = 32;
const PROVIDER_ERROR_CHARACTERS_MAX: usize = 300;

pub(crate) async fn start(ui: &Ui, request: &BrowserRequest) -> Response {
    // A provider with an open session shows no prompt, so a link on another site could replace the user's session.
    if request.is_from_other_site() {
        return Redirect::to(&url(FORM, [("next", requested_page(request).as_parameter())])).into_response();
    }

    match redirect_to_provider(ui, request).await {
        Ok(redirect) => redirect,
        Err(failure) => form(ui, request, Some(failure)).await,
    }
}

async fn redirect_to_provider(ui: &Ui, request: &BrowserRequest) -> Result<Response, Failure> {
    let mut random_bytes = [0; CLIENT_NONCE_BYTES];
    ui.context.entropy.fill(&mut random_bytes);
    let client_nonce = URL_SAFE_NO_PAD.encode(random_bytes);

    let auth_url = request_auth_url(ui, request, &client_nonce).await?;
    let query = auth_url.split_once('?').unwrap_or_default().1;
    let state = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "state").last();
    let state = state.ok_or_else(|| Failure::internal("the provider's URL has no state"))?.1;

    let replaced_session = request.session(ui)?.filter(|session| session.source != TokenSource::User);
    let pending = PendingSignIn {
        method: request.field("method").into(),
        client_nonce,
        state_hash: hash_state(&state),
        next: requested_page(request).as_str().into(),
        is_https: request.is_https(ui),
        replaced_token: replaced_session.map(|session| session.token),
        expires_at: ui.context.replica.cluster_time().plus(PENDING_SIGN_IN_TTL),
    };

    let sealed = SessionKey::current(ui)?.seal_pending_sign_in(&pending, random_nonce(ui))?;
    let cookie = Cookie::PENDING_SIGN_IN.set(ui, pending.is_https, &sealed);
    let location = HeaderValue::from_str(&auth_url).map_err(Failure::internal)?;
    Ok((StatusCode::SEE_OTHER, cookie, [(header::LOCATION, location)]).into_response())
}

/// The redirect URI comes from the request's headers. The API accepts it only if the auth method allows it.
async fn request_auth_url(ui: &Ui, request: &BrowserRequest, client_nonce: &str) -> Result<String, Failure> {
    let origin = request.origin(request.is_https(ui));
    let origin = origin.ok_or_else(|| Failure::new(StatusCode::BAD_REQUEST, "the request has no Host header"))?;
    let body = AuthUrlRequest {
        auth_method: Some(request.field("method").into()),
        redirect_uri: Some(format!("{origin}{CALLBACK_PATH}")),
        client_nonce: Some(client_nonce.to_owned().into()),
        ..AuthUrlRequest::default()
    };

    let api_request = encode(OIDC_AUTH_URL.with_body(&body), &[("ns", request.field("ns"))])?;
    let response: AuthUrl = Api::anonymous(ui, request).send(api_request).await?.decode()?.value;
    Ok(response.auth_url)
}

fn hash_state(state: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, state.as_bytes()))
}

pub(crate) async fn finish(ui: &Ui, request: &BrowserRequest) -> Result<Response, Failure> {
    let key = SessionKey::current(ui)?;
    let now = ui.context.replica.cluster_time();
    let state_hash = hash_state(request.field("state"));
    let pending = request
        .cookies(Cookie::PENDING_SIGN_IN.name(ui))
        .filter_map(|cookie| key.open_pending_sign_in(cookie, now))
        .find(|pending| pending.state_hash == state_hash);

    let Some(pending) = pending else {
        let reason = "this sign-in has expired, or is not the latest one that this browser started; sign in again";
        return Ok(form(ui, request, Some(Failure::forbidden(reason))).await);
    };

    let page = match redeem_code(ui, request, &pending).await {
        Ok(page) => page,
        Err(failure) => form_returning_to(ui, request, &NextPage::parse(&pending.next), Some(failure)).await,
    };
    Ok((Cookie::PENDING_SIGN_IN.clear(ui, pending.is_https), page).into_response())
}

/// Exchanges the redirect's code for a session, or shows the namespaces from which the person has to choose.
async fn redeem_code(ui: &Ui, request: &BrowserRequest, pending: &PendingSignIn) -> Result<Response, Failure> {
    check_provider_error(request)?;

    let body = CallbackRequest {
        auth_method: Some(pending.method.clone()),
        state: Some(request.field("state").to_owned().into()),
        code: Some(request.field("code").to_owned().into()),
        client_nonce: Some(pending.client_nonce.clone().into()),
        issuer: request.fields.get("iss").cloned(),
        require_issuer: true,
    };
    let response = Api::anonymous(ui, request).exchange(encode(OIDC_CALLBACK.with_body(&body), &[])?).await?;

    let namespaces = namespace_choices(response.headers());
    if !namespaces.is_empty() {
        let values = json!({ "method": pending.method, "next": pending.next, "namespaces": namespaces });
        return templates::render("choose_namespace.html", &values);
    }

    let created = require_success(response)?.decode()?.value;
    start_session(ui, request, pending, created).await
}

/// Fails if the redirect is an error response (RFC 6749, section 4.1.2.1).
fn check_provider_error(request: &BrowserRequest) -> Result<(), Failure> {
    let Some(code) = request.fields.get("error") else { return Ok(()) };

    let description = request.fields.get("error_description");
    let reason = description.map_or_else(|| code.clone(), |description| format!("{code}: {description}"));
    let reason: String = reason.chars().take(PROVIDER_ERROR_CHARACTERS_MAX).collect();
    Err(Failure::forbidden(&format!(
        "the provider did not sign you in ({reason}); try again, or ask its administrator"
    )))
}

async fn start_session(
    ui: &Ui,
    request: &BrowserRequest,
    pending: &PendingSignIn,
    created: SignInToken,
) -> Result<Response, Failure> {
    let token = created.token.secret_id.as_ref().and_then(|secret| parse_uuid(secret.expose()));
    let token = token.ok_or_else(|| Failure::internal("the sign-in returned no token"))?;

    // This request records `ui.login` in the audit log.
    Api::new(ui, request, token).call(SIGN_IN.request()).await?;

    let own_namespace = created.token.tenancy.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let mut namespaces = created.namespaces;
    namespaces.sort_by_key(|name| name != own_namespace);

    let source = TokenSource::Oidc { namespaces };
    let now = ui.context.replica.cluster_time();
    let sealed = SessionKey::current(ui)?.seal_cookie(token, &source, random_nonce(ui), now);

    let warning = match pending.replaced_token {
        Some(replaced) => delete_token(&Api::new(ui, request, replaced)).await.err().map(|failure| failure.message),
        None => None,
    };

    // After a redirect, the next page would count as opened by the provider's site. After a refresh, it does not.
    let refresh = warning.is_none().then(|| [(header::REFRESH, format!("0; url={}", pending.next))]);
    let page = templates::render("signed_in.html", &json!({ "next": pending.next, "warning": warning }))?;
    Ok((Cookie::SESSION.set(ui, pending.is_https, &sealed), refresh, page).into_response())
}
