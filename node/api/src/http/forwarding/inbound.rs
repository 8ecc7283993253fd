//! Handles client requests that an agent or a server in another datacenter has forwarded to this server.

use std::net::IpAddr;

use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    http::{HeaderValue, Request, StatusCode, Uri, header},
};
use carrack_authority::{State, spiffe::Name, text::stable_text::PERMISSION_DENIED, x509::ServerId};
use carrack_base::log;
use carrack_http::{
    forwarding::{
        buffered::{CLIENT_ADDRESS, is_forwarded_header},
        message::{AttestedCaller, ForwardedRequest, ForwardedResponse},
    },
    request::source::{RequestSource, new_request_id},
    response::REQUEST_ID,
};
use tower::ServiceExt;

use super::outbound::FORWARDED_RESPONSE_BYTES_MAX;
use crate::http::{
    routes::{ServerRead, server_read, written_table},
    state::ApiState,
};

/// The authenticated peer that forwarded a request.
pub(crate) enum Forwarder {
    /// An agent. Its clients are on its own host, so its address is theirs.
    Agent(Name, Option<IpAddr>),
    /// Another server, which reports the client's address.
    Server(ServerId),
}

/// Returns the ID and the client's address of a forwarded request.
fn source(api_state: &ApiState, request: &ForwardedRequest, forwarder: Forwarder) -> RequestSource {
    let header = |header_name| {
        request.headers.iter().find(|(name, _)| *name == header_name).and_then(|(_, value)| value.to_str().ok())
    };

    let id = header(REQUEST_ID).and_then(|id| id.parse().ok());
    let (address, via) = match forwarder {
        Forwarder::Agent(node, address) => (address, format!("{}{node}", RequestSource::VIA_AGENT)),
        Forwarder::Server(server) => (
            header(CLIENT_ADDRESS).and_then(|address| address.parse().ok()),
            format!("datacenter/{}/server/{}", server.datacenter, server.node),
        ),
    };

    RequestSource { id: id.unwrap_or_else(|| new_request_id(&*api_state.context.entropy)), address, via: Some(via) }
}

/// Refuses a request from a revoked server, and a token digest or server identity from an unauthorized peer.
fn check_forwarder(state: &State, forwarder: &Forwarder, request: &ForwardedRequest, path: &str) -> Result<(), String> {
    let server = if let Forwarder::Server(server) = forwarder { Some(server) } else { None };
    if let Some(server) = server.filter(|server| state.revoked_servers_of(&server.datacenter).contains(&server.node)) {
        return Err(format!("an operator has revoked {server}, so it cannot forward requests; use another server"));
    }

    let Some(caller) = request.caller else { return Ok(()) };
    let is_allowed = server.zip(state.cluster().primary()).is_some_and(|(server, primary)| {
        // Another server of this datacenter passes on a request that it has admitted in the same way.
        let is_own = state.cluster().identity().is_some_and(|own| own.id == server.cluster);
        let is_trusted = server.datacenter == *primary || is_own;
        match (caller, server_read(&request.method, path)) {
            (AttestedCaller::TokenDigest(_), _) | (AttestedCaller::Server, ServerRead::ByPrimary) => is_trusted,
            (AttestedCaller::Server, readers) => readers == ServerRead::ByAnyDatacenter,
        }
    });

    let refusal = "the request has no token secret, which only a secondary accepts, and only from its primary";
    is_allowed.then_some(()).ok_or_else(|| refusal.into())
}

/// Runs a forwarded request through the local router and returns the response.
pub(crate) async fn handle_forwarded(
    api_state: &ApiState,
    router: &Router,
    request: ForwardedRequest,
    forwarder: Forwarder,
) -> ForwardedResponse {
    let uri: Result<Uri, _> = request.path_and_query.parse();
    let Ok(uri) = uri else { return plain_text_response(StatusCode::BAD_REQUEST, "the path cannot be decoded") };
    if let Err(reason) = check_forwarder(&api_state.context.replica.state().state, &forwarder, &request, uri.path()) {
        log::warn!(reason, "refused a forwarded request");
        return plain_text_response(StatusCode::FORBIDDEN, &format!("{PERMISSION_DENIED}{reason}"));
    }

    let table = written_table(&request.method, uri.path());
    let source = source(api_state, &request, forwarder);
    let mut forwarded = Request::new(Body::from(request.body));
    forwarded.extensions_mut().insert(source);
    if let Some(caller) = request.caller {
        forwarded.extensions_mut().insert(caller);
    }
    *forwarded.method_mut() = request.method;
    *forwarded.uri_mut() = uri;
    for (name, value) in request.headers {
        forwarded.headers_mut().append(name, value);
    }

    let Ok(response) = router.clone().oneshot(forwarded).await;
    let (parts, body) = response.into_parts();
    let Ok(body) = to_bytes(body, FORWARDED_RESPONSE_BYTES_MAX).await else {
        let text = format!(
            "the response has more than {FORWARDED_RESPONSE_BYTES_MAX} bytes and cannot be forwarded; send the \
             request directly to a server in the target datacenter"
        );
        return plain_text_response(StatusCode::INSUFFICIENT_STORAGE, &text);
    };

    // The forwarding server waits until its datacenter has replicated this revision, so it must be a revision of the
    // primary's log.
    let state = &api_state.context.replica.state().state;
    let index = table.map_or(0, |table| match state.cluster().primary() {
        Some(_) => state.federation().replication_progress(table).cursor.revision.0,
        None => state.revisions().table_revision(table).0,
    });

    let headers = parts.headers.iter().filter(|(name, _)| is_forwarded_header(name));
    let headers = headers.map(|(name, value)| (name.clone(), value.clone())).collect();
    ForwardedResponse { status: parts.status, headers, body, index }
}

fn plain_text_response(status: StatusCode, text: &str) -> ForwardedResponse {
    let media_type = (header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    ForwardedResponse { status, headers: vec![media_type], body: Bytes::copy_from_slice(text.as_bytes()), index: 0 }
}
