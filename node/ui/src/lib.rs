//! The web UI that servers serve at `/ui`.
//!
//! Pages are rendered on the server. Every read and action is an in-process request to the HTTP API with the user's
//! token, so the UI has no separate permissions. It runs no background task.
//!
//! Start reading at `route`. It parses a `BrowserRequest`, and authenticates its session cookie to get a `Visit`. The
//! pages in `views` and the changes in `actions` then call the API through `Visit::api`, and render a template.

mod actions;
mod api;
mod browser;
mod command;
mod cookie;
mod limits;
mod session;
mod sign_in;
mod templates;
mod views;
mod visit;

use std::sync::Arc;

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode, header},
    response::{IntoResponse, Redirect, Response},
    routing::{any, get},
};
use carrack_api::http::Listener;
use carrack_server::{context::ServerContext, keys::text::TextKeyCache};
use tokio::sync::Semaphore;

use self::{api::Failure, browser::BrowserRequest, visit::Visit};

/// The path to which `carrack ui` sends its token, to get a sign-in link.
const LINK_PATH: &str = "/ui/link";
/// Maximum number of pages that one listener renders concurrently.
const PAGES_MAX: usize = 64;

/// The state of the UI on one listener.
struct Ui {
    api: Router,
    context: Arc<ServerContext>,
    is_tls: bool,
    session_keys: TextKeyCache,
    pages: Semaphore,
}

/// Adds the UI to the API router of a listener, if that listener serves it.
pub fn mount(api: Router, context: &Arc<ServerContext>, listener: Listener, session_keys: TextKeyCache) -> Router {
    if !context.settings.serves_ui || !matches!(listener, Listener::LoopbackHttp | Listener::Https) {
        return api;
    }

    let ui = Arc::new(Ui {
        api: api.clone(),
        context: context.clone(),
        is_tls: listener == Listener::Https,
        session_keys,
        pages: Semaphore::new(PAGES_MAX),
    });
    let handler = any(move |request: Request| async move {
        let response = route(&ui, request).await.unwrap_or_else(|failure| templates::failure_page(&failure));
        browser::with_security_headers(response)
    });

    let api = api.route("/", get(async || Redirect::temporary("/ui/")));
    api.route("/ui", handler.clone()).route("/ui/", handler.clone()).route("/ui/{*page}", handler)
}

async fn route(ui: &Ui, request: Request) -> Result<Response, Failure> {
    let request = BrowserRequest::read(ui, request).await?;
    let asset = |media_type, text: &'static str| Ok(([(header::CONTENT_TYPE, media_type)], text).into_response());

    match (request.method().as_str(), request.path()) {
        ("GET", "/ui/assets/ui.css") => asset("text/css; charset=utf-8", include_str!("../assets/ui.css")),
        ("GET", "/ui/assets/ui.js") => asset("text/javascript; charset=utf-8", include_str!("../assets/ui.js")),
        ("GET", "/ui/assets/icon.svg") => asset("image/svg+xml", include_str!("../assets/icon.svg")),
        ("GET", "/ui/sign-in") => Ok(Box::pin(sign_in::show(ui, &request)).await),
        ("POST", "/ui/sign-in") => sign_in::submit(ui, &request).await,
        ("POST", LINK_PATH) => Ok(sign_in::create_link(ui, &request).await),
        ("GET", LINK_PATH) => Box::pin(sign_in::follow_link(ui, &request)).await,
        ("GET", "/ui/oidc/start") => Ok(Box::pin(sign_in::oidc::start(ui, &request)).await),
        ("GET", sign_in::oidc::CALLBACK_PATH) => Box::pin(sign_in::oidc::finish(ui, &request)).await,
        ("GET" | "POST", _) => {
            let visit = match Visit::authenticate(ui, &request).await {
                Ok(Some(visit)) => visit,
                Ok(None) => return sign_in::redirect(ui, &request),
                Err(failure) if request.is_action() && request.method() == Method::POST => {
                    return sign_in::offer_review(&request, &failure);
                }
                Err(failure) => return Err(failure),
            };

            let busy = |_| Failure::new(StatusCode::SERVICE_UNAVAILABLE, "too many pages are open on this server");
            let _permit = ui.pages.try_acquire().map_err(busy)?;
            Ok(Box::pin(route_visit(&visit)).await.unwrap_or_else(|failure| visit.failure_page(&failure)))
        }
        _ => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "the web UI accepts only GET and POST requests")),
    }
}

async fn route_visit(visit: &Visit<'_>) -> Result<Response, Failure> {
    let method = visit.request.method().as_str();
    let path = visit.request.path();
    if views::datacenters::is_token_exposed_by_link(visit) {
        let message =
            "a link on another site opens this page, which sends your token's secret to another secondary datacenter";
        return templates::prompt("Open this page?", message, "Continue", visit.request.target());
    }

    if let Some(action) = path.strip_prefix(actions::PATH_PREFIX) {
        return actions::handle(visit, action).await;
    }

    match (method, path) {
        ("GET", "/ui" | "/ui/") if !visit.may_inspect => {
            Ok(Redirect::to(if visit.may_audit { "/ui/audit" } else { "/ui/intentions" }).into_response())
        }
        ("GET", "/ui" | "/ui/") => views::overview::show(visit).await,
        ("GET", "/ui/trust") => views::trust::show(visit).await,
        ("GET", "/ui/trust/roots.pem") => views::trust::download_pem(visit).await,
        ("GET", "/ui/trust/bundle.json") => views::trust::download_spiffe_bundle(visit).await,
        ("GET", "/ui/rotation") => views::rotation::show(visit).await,
        ("GET", "/ui/certificates") => views::certificates::list(visit).await,
        ("GET", "/ui/certificates/details") => views::certificates::details(visit).await,
        ("GET", "/ui/revocations") => views::revocations::list(visit).await,
        ("GET", "/ui/search") => views::search::show(visit).await,
        ("GET", "/ui/services") => views::services::list(visit).await,
        ("GET", "/ui/services/details") => views::services::details(visit).await,
        ("GET", "/ui/mtls") => views::mtls::show(visit).await,
        ("GET", "/ui/agents") => views::agents::list(visit).await,
        ("GET", "/ui/intentions") => views::intentions::list(visit).await,
        ("GET", "/ui/intentions/explain") => views::intentions::explanation::show(visit).await,
        ("GET", "/ui/intentions/edit") => views::intentions::edit(visit).await,
        ("GET", "/ui/access") => views::access::list(visit).await,
        ("GET", "/ui/access/policy") => views::access::policy(visit).await,
        ("GET", "/ui/access/new-token") => views::credentials::new_token(visit).await,
        ("GET", "/ui/access/acme") => views::credentials::list_acme(visit).await,
        ("GET", "/ui/audit") => views::audit::show(visit).await,
        ("POST", "/ui/sign-out") => Ok(sign_in::sign_out(visit).await),
        _ => Err(Failure::new(StatusCode::NOT_FOUND, "the web UI has no page at this address")),
    }
}
