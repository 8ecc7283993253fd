//! Signing in with a token, a one-time link or an OpenID provider, and signing out.

mod next_page;
pub(crate) mod oidc;

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use carrack_base::identifiers::parse_uuid;
use carrack_client::{
    cluster::{SignInRequest, UiLink},
    endpoints::{CREATE_SIGN_IN_LINK, LIST_OIDC_METHODS, LOG_OUT, SIGN_IN},
};
use carrack_http::request::source::new_request_id;
use carrack_server::keys::text::TextNonce;
use serde_json::json;
use uuid::Uuid;

use self::next_page::NextPage;
use crate::{
    LINK_PATH, Ui,
    actions::resume,
    api::{Api, Failure},
    browser::{BrowserRequest, url},
    cookie::Cookie,
    session::{Link, Session, SessionKey, TokenSource},
    templates,
    visit::Visit,
};

const HOME: &str = "/ui/";
const FORM: &str = "/ui/sign-in";

fn random_nonce(ui: &Ui) -> TextNonce {
    new_request_id(&*ui.context.entropy).0
}

fn start_session(ui: &Ui, request: &BrowserRequest, token: Uuid, page: impl IntoResponse) -> Result<Response, Failure> {
    let now = ui.context.replica.cluster_time();
    let sealed = SessionKey::current(ui)?.seal_cookie(token, &TokenSource::User, random_nonce(ui), now);
    Ok((Cookie::SESSION.set(ui, request.is_https(ui), &sealed), page).into_response())
}

/// Returns the page to open after signing in.
fn requested_page(request: &BrowserRequest) -> NextPage {
    NextPage::parse(request.field("next"))
}

/// Sends a visitor without a session to the form, which then returns to the requested page.
pub(crate) fn redirect(ui: &Ui, request: &BrowserRequest) -> Result<Response, Failure> {
    let next = NextPage::for_request(request);
    let has_ended = if request.cookies(Cookie::SESSION.name(ui)).next().is_some() { "true" } else { "" };

    // A cookie can outlive its token.
    let namespaces = match request.session(ui)? {
        Some(Session { source: TokenSource::Oidc { namespaces }, .. }) => namespaces,
        _ => Vec::new(),
    };
    let namespace = namespaces.first().map_or("", String::as_str);

    let form = url(FORM, [("next", next.as_parameter()), ("ns", namespace), ("ended", has_ended)]);
    Ok(Redirect::to(&form).into_response())
}

/// Returns the address at which the user replaces a session that is about to expire.
pub(crate) fn renewal_address(visit: &Visit<'_>) -> String {
    let request = visit.request;
    let next = if request.is_action() { NextPage::for_form(request, false) } else { NextPage::for_request(request) };
    url(FORM, [("next", next.as_parameter()), ("ns", visit.namespace()), ("renew", "true")])
}

/// Reports an action whose session could not be checked, for example after a new sign-in in another tab.
pub(crate) fn offer_review(request: &BrowserRequest, failure: &Failure) -> Result<Response, Failure> {
    let next = NextPage::for_request(request);
    let page = templates::prompt("The action was not performed", &failure.message, "Review it again", next.as_str())?;
    Ok((failure.status, page).into_response())
}

/// If the session cannot be checked, the user must still be able to sign in.
async fn is_signed_in(ui: &Ui, request: &BrowserRequest) -> bool {
    matches!(Visit::authenticate(ui, request).await, Ok(Some(_)))
}

/// Shows the form, unless the user has meanwhile signed in, for example in another tab.
pub(crate) async fn show(ui: &Ui, request: &BrowserRequest) -> Response {
    let is_on_the_way = !request.field("next").is_empty() && request.field("renew").is_empty();
    if is_on_the_way && is_signed_in(ui, request).await {
        return Redirect::to(requested_page(request).as_str()).into_response();
    }

    form(ui, request, None).await
}

async fn form(ui: &Ui, request: &BrowserRequest, failure: Option<Failure>) -> Response {
    form_returning_to(ui, request, &requested_page(request), failure).await
}

async fn form_returning_to(ui: &Ui, request: &BrowserRequest, next: &NextPage, failure: Option<Failure>) -> Response {
    let form_namespace = next.field(resume::NAMESPACE);
    let mut values = json!({
        "datacenter": ui.context.identity.datacenter.as_str(),
        "next": next.as_parameter(),
        "namespace": if form_namespace.is_empty() { request.field("ns") } else { form_namespace.as_str() },
        "is_interrupted": !next.field(resume::INTERRUPTED).is_empty(),
        "has_ended": request.field("ended"),
        "error": failure.as_ref().map(|failure| &failure.message),
    });

    // Signing in with a token must work even if this list is unavailable.
    match Api::anonymous(ui, request).get(&LIST_OIDC_METHODS, &[]).await {
        Ok(mut list) => {
            list.methods.retain(|method| method.allows_web_ui);
            values["methods"] = json!(list.methods);
            values["new_primary"] = json!(list.new_primary);
        }
        Err(failure) => values["methods_error"] = json!(failure.message),
    }

    match templates::render("sign_in.html", &values) {
        Ok(page) => (failure.map_or(StatusCode::OK, |failure| failure.status), page).into_response(),
        Err(failure) => templates::failure_page(&failure),
    }
}

pub(crate) async fn submit(ui: &Ui, request: &BrowserRequest) -> Result<Response, Failure> {
    let Some(token) = parse_uuid(request.field("token")) else {
        return Ok(form(ui, request, Some(Failure::forbidden("this is not a token; enter its SecretID, a UUID"))).await);
    };

    if let Err(mut failure) = Api::new(ui, request, token).call(SIGN_IN.request()).await {
        if failure.status == StatusCode::FORBIDDEN {
            failure.message =
                format!("this token is not valid here; enter a SecretID, not an AccessorID ({})", failure.message);
        }
        return Ok(form(ui, request, Some(failure)).await);
    }

    start_session(ui, request, token, Redirect::to(requested_page(request).as_str()))
}

/// Responds to `carrack ui`, so errors are plain text as in the API.
pub(crate) async fn create_link(ui: &Ui, request: &BrowserRequest) -> Response {
    let create = async {
        let bearer = || request.header("authorization")?.strip_prefix("Bearer ");
        let token = request.header(carrack_client::header::TOKEN).or_else(bearer).and_then(parse_uuid);
        let token = token.ok_or_else(|| Failure::forbidden("a sign-in link needs a token"))?;

        let created = Api::new(ui, request, token).call(CREATE_SIGN_IN_LINK.request()).await?;
        let id = created.id.parse().map_err(Failure::internal)?;
        let sealed =
            SessionKey::current(ui)?.seal_link(&Link { token, id, server: ui.context.identity.name.to_string() });
        Ok(Json(UiLink { path: url(LINK_PATH, [("code", &*sealed)]), expires_at: created.expires_at }))
    };

    create.await.map_err(|Failure { status, message }| (status, message)).into_response()
}

pub(crate) async fn follow_link(ui: &Ui, request: &BrowserRequest) -> Result<Response, Failure> {
    let Some(link) = SessionKey::current(ui)?.open_link(request.field("code")) else {
        let reason = "this sign-in link is incomplete, or belongs to another datacenter; `carrack ui` prints a new one";
        return Ok(form(ui, request, Some(Failure::forbidden(reason))).await);
    };

    if request.is_from_other_site() && is_signed_in(ui, request).await {
        let message = "you are already signed in, and this link from another site signs you in with its own token";
        return templates::prompt("Replace your session?", message, "Continue", request.target());
    }

    let sign_in = SIGN_IN.with_body(&SignInRequest { link: Some(link.id.to_string()) }).query("server", &link.server);
    if let Err(failure) = Api::new(ui, request, link.token).call(sign_in).await {
        return Ok(form(ui, request, Some(failure)).await);
    }

    start_session(ui, request, link.token, Redirect::to(HOME))
}

/// Removes the cookie even if the token cannot be deleted, because the user may be leaving a shared computer.
pub(crate) async fn sign_out(visit: &Visit<'_>) -> Response {
    let deletion = match visit.token_source {
        TokenSource::User => Ok(()),
        TokenSource::Oidc { .. } => delete_token(&visit.api).await,
    };

    let page = match deletion {
        Ok(()) => Redirect::to(FORM).into_response(),
        Err(failure) => form(visit.ui, visit.request, Some(failure)).await,
    };
    (Cookie::SESSION.clear(visit.ui, visit.request.is_https(visit.ui)), page).into_response()
}

/// Deletes the token that an OIDC sign-in created. A token that is already invalid counts as deleted.
async fn delete_token(api: &Api<'_>) -> Result<(), Failure> {
    match api.call(LOG_OUT.request()).await {
        Ok(_) | Err(Failure { status: StatusCode::FORBIDDEN, .. }) => Ok(()),
        Err(Failure { status, message }) => {
            let message = format!(
                "this browser has left its previous session, but the session's token could not be deleted ({message}); \
                 the token stays valid until it expires or an administrator deletes it"
            );
            Err(Failure::new(status, message))
        }
    }
}
