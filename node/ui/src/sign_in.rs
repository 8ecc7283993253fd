//! Signing in with a token or a one-time link, and signing out.

use std::time::Duration;

use axum::{
    Json,
    http::{Method, StatusCode, header},
    response::{AppendHeaders, IntoResponse, Redirect, Response},
};
use carrack_client::{
    cluster::{SignInRequest, UiLink},
    endpoints::{CREATE_SIGN_IN_LINK, SIGN_IN},
};
use carrack_server::{audit::trail::new_request_id, service::parse_uuid};
use serde_json::json;
use uuid::Uuid;

use crate::{
    LINK_PATH, Ui,
    api::{Api, Failure},
    browser::{BrowserRequest, url},
    session::{Link, SESSION_TTL},
    templates,
    visit::Visit,
};

const HOME: &str = "/ui/";
const FORM: &str = "/ui/sign-in";

/// Browsers share cookies between the ports of a host, so each datacenter and listener has its own.
pub(crate) fn cookie_name(ui: &Ui) -> String {
    let prefix = if ui.is_tls { "__Secure-" } else { "" };
    format!("{prefix}carrack-{}", ui.context.identity.datacenter)
}

fn set_cookie(ui: &Ui, request: &BrowserRequest, value: &str, ttl: Duration, page: impl IntoResponse) -> Response {
    let is_https = ui.is_tls || request.header("origin").is_some_and(|origin| origin.starts_with("https:"));
    let name = cookie_name(ui);
    let seconds = ttl.as_secs();
    let secure = if is_https { "; Secure" } else { "" };

    let cookie = format!("{name}={value}; Path=/ui; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    (AppendHeaders([(header::SET_COOKIE, cookie)]), page).into_response()
}

fn start_session(ui: &Ui, request: &BrowserRequest, token: Uuid, page: impl IntoResponse) -> Result<Response, Failure> {
    let nonce = new_request_id(&*ui.context.entropy).0;
    let now = ui.context.replica.cluster_time();
    Ok(set_cookie(ui, request, &ui.sessions.key()?.seal_cookie(token, nonce, now), SESSION_TTL, page))
}

/// Sends a visitor without a session to the form, which then returns to the requested page.
pub(crate) fn redirect(ui: &Ui, request: &BrowserRequest) -> Response {
    let page = request.parts.uri.path_and_query().filter(|_| request.method() == Method::GET);
    let next = page.map_or("", |page| page.as_str());
    let next = if next.len() > HOME.len() { next } else { "" };

    let has_ended = if request.session_cookies(ui).next().is_some() { "true" } else { "" };
    Redirect::to(&url(FORM, [("next", next), ("ended", has_ended)])).into_response()
}

pub(crate) fn form(ui: &Ui, request: &BrowserRequest, failure: Option<Failure>) -> Response {
    let datacenter = ui.context.identity.datacenter.as_str();
    let error = failure.as_ref().map(|failure| &failure.message);
    let values = json!({ "datacenter": datacenter, "next": request.field("next"), "has_ended": request.field("ended"), "error": error });

    match templates::render("sign_in.html", &values) {
        Ok(page) => (failure.map_or(StatusCode::OK, |failure| failure.status), page).into_response(),
        Err(failure) => templates::failure_page(&failure),
    }
}

pub(crate) async fn submit(ui: &Ui, request: &BrowserRequest) -> Result<Response, Failure> {
    let Some(token) = parse_uuid(request.field("token")) else {
        return Ok(form(ui, request, Some(Failure::forbidden("this is not a token; enter its SecretID, a UUID"))));
    };

    if let Err(mut failure) = Api::new(ui, request, token).call(SIGN_IN.request()).await {
        if failure.status == StatusCode::FORBIDDEN {
            failure.message =
                format!("this token is not valid here; enter a SecretID, not an AccessorID ({})", failure.message);
        }
        return Ok(form(ui, request, Some(failure)));
    }

    let is_own_page = |next: &&str| next.starts_with(HOME) && next.bytes().all(|byte| byte.is_ascii_graphic());
    let next = Some(request.field("next")).filter(is_own_page).unwrap_or(HOME);
    start_session(ui, request, token, Redirect::to(next))
}

/// Responds to `carrack ui`, so errors are plain text as in the API.
pub(crate) async fn create_link(ui: &Ui, request: &BrowserRequest) -> Response {
    let create = async {
        let bearer = || request.header("authorization")?.strip_prefix("Bearer ");
        let token = request.header(carrack_client::header::TOKEN).or_else(bearer).and_then(parse_uuid);
        let token = token.ok_or_else(|| Failure::forbidden("a sign-in link needs a token"))?;

        let created = Api::new(ui, request, token).call(CREATE_SIGN_IN_LINK.request()).await?;
        let id = created.id.parse().map_err(Failure::internal)?;
        let sealed = ui.sessions.key()?.seal_link(&Link { token, id, server: ui.context.identity.name.to_string() });
        Ok(Json(UiLink { path: url(LINK_PATH, [("code", &*sealed)]), expires_at: created.expires_at }))
    };

    create.await.map_err(|Failure { status, message }| (status, message)).into_response()
}

pub(crate) async fn follow_link(ui: &Ui, request: &BrowserRequest) -> Result<Response, Failure> {
    let Some(link) = ui.sessions.key()?.open_link(request.field("code")) else {
        let reason = "this sign-in link is incomplete, or belongs to another datacenter; `carrack ui` prints a new one";
        return Ok(form(ui, request, Some(Failure::forbidden(reason))));
    };

    let sign_in = SIGN_IN.with_body(&SignInRequest { link: Some(link.id.to_string()) }).query("server", &link.server);
    if let Err(failure) = Api::new(ui, request, link.token).call(sign_in).await {
        return Ok(form(ui, request, Some(failure)));
    }

    // After a click on another site, a browser omits a SameSite=Strict cookie from a redirect, but not from a refresh.
    if request.header("sec-fetch-site") == Some("cross-site") {
        return start_session(ui, request, link.token, ([(header::REFRESH, "0; url=/ui/")], "Signing in."));
    }
    start_session(ui, request, link.token, Redirect::to(HOME))
}

pub(crate) fn sign_out(visit: &Visit<'_>) -> Response {
    set_cookie(visit.ui, visit.request, "", Duration::ZERO, Redirect::to(FORM))
}
