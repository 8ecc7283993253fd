//! Serves ACME on the HTTPS listener, and the two ACME calls between the servers of a datacenter.

use std::sync::Arc;

use axum::{
    Router,
    body::{Body, Bytes},
    extract::Request,
    http::{HeaderName, Method, StatusCode, header, uri::Authority},
    response::{IntoResponse, Response},
    routing::{any, post},
};
use carrack_base::{jwt::printable, log};
use carrack_http::request::{
    body,
    source::{RequestSource, new_request_id},
};
use carrack_server::{
    acme::{
        self, AcmeBody, AcmeCall, AcmeResponse, PEER_FINALIZE_PATH, PEER_NONCE_PATH, PREFIX,
        problem::{Problem, ProblemType},
    },
    context::ServerContext,
    keys::AcmeKey,
};
use serde_json::json;

const REPLAY_NONCE: HeaderName = HeaderName::from_static("replay-nonce");
const JOSE: &str = "application/jose+json";

pub(crate) fn mount(router: Router, context: &Arc<ServerContext>, key: AcmeKey) -> Router {
    let context = context.clone();
    router.route("/acme/{*path}", any(move |request: Request| respond(context.clone(), key.clone(), request)))
}

pub(crate) fn mount_for_peers(router: Router, context: &Arc<ServerContext>) -> Router {
    let for_nonces = context.clone();
    let for_orders = context.clone();
    let redeem = move |nonce: String| async move {
        if for_nonces.acme.nonces.redeem(&nonce) { StatusCode::OK } else { StatusCode::CONFLICT }
    };
    let finalize =
        move |body: Bytes| async move { json!(acme::finalize_for_peer(&for_orders, &body).await).to_string() };

    router.route(PEER_NONCE_PATH, post(redeem)).route(PEER_FINALIZE_PATH, post(finalize))
}

/// Returns the URL of the ACME resources, with the host that the client has used.
fn base_url(context: &ServerContext, request: &Request) -> Result<String, Problem> {
    let host_header = || request.headers().get(header::HOST)?.to_str().ok()?.parse::<Authority>().ok();
    let authority =
        request.uri().authority().cloned().or_else(host_header).filter(|authority| !authority.as_str().contains('@'));

    let is_certified = |host| context.acme.listener.get().is_some_and(|(identity, _)| identity.is_valid_for(host));
    match &authority {
        Some(authority) if is_certified(authority.host()) => Ok(format!("https://{authority}{PREFIX}")),
        _ => Err(ProblemType::Malformed.with(format!(
            "the request's host `{}` is not a name in this server's HTTPS certificate; add it to `https.names` on every \
             server, or to the certificate in `https.cert_file`",
            printable(authority.as_ref().map_or("", Authority::host))
        ))),
    }
}

async fn handle(context: &ServerContext, key: &AcmeKey, base: &str, request: Request) -> Result<AcmeResponse, Problem> {
    let (mut parts, body) = request.into_parts();
    let body = body::read(body, &parts.headers, body::BODY_BYTES_MAX).await;
    let body = body.map_err(|error| ProblemType::Malformed.with(&error).status(error.status_and_code().0.as_u16()))?;

    let media_type = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    if parts.method == Method::POST
        && !media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(JOSE))
    {
        return Err(ProblemType::Malformed.with(format!("the Content-Type must be {JOSE}")).status(415));
    }

    let unknown_source = || RequestSource { id: new_request_id(&*context.entropy), address: None, via: None };
    let source = parts.extensions.remove().unwrap_or_else(unknown_source);
    let path = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    acme::handle(context, key, AcmeCall { base, method: parts.method.as_str(), path, body: &body, source }).await
}

async fn respond(context: Arc<ServerContext>, key: AcmeKey, request: Request) -> Response {
    let base = base_url(&context, &request);
    let result = match &base {
        Ok(base) => handle(&context, &key, base, request).await,
        Err(problem) => Err(problem.clone()),
    };

    let is_problem = result.is_err();
    let AcmeResponse { status, location, retry_after, body } = result.unwrap_or_else(|problem| {
        log::debug!(status = problem.status, "ACME request refused: {}", problem.detail);
        let body = AcmeBody::Json(problem.document());
        AcmeResponse { status: problem.status, location: problem.location, retry_after: problem.retry_after, body }
    });

    let (media_type, body) = match body {
        AcmeBody::Empty => (None, String::new()),
        AcmeBody::Json(value) if is_problem => (Some("application/problem+json"), value.to_string()),
        AcmeBody::Json(value) => (Some("application/json"), value.to_string()),
        AcmeBody::CertificateChain(pem) => (Some("application/pem-certificate-chain"), pem),
    };

    let headers = [
        (REPLAY_NONCE, Some(context.acme.nonces.create(context.identity.node, &*context.entropy))),
        (header::CACHE_CONTROL, Some("no-store".into())),
        (header::CONTENT_TYPE, media_type.map(str::to_owned)),
        (header::LINK, base.ok().map(|base| format!("<{base}directory>;rel=\"index\""))),
        (header::LOCATION, location),
        (header::RETRY_AFTER, retry_after.map(|delay| delay.as_secs().max(1).to_string())),
    ];
    let mut response = Response::builder().status(status);
    for (name, value) in headers {
        if let Some(value) = value {
            response = response.header(name, value);
        }
    }
    response
        .body(Body::from(body))
        .unwrap_or_else(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response())
}
