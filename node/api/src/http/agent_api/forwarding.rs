//! Forwards the requests that an agent cannot serve itself to a server, over the agent's connection and with the
//! client's own token. Consul tools can therefore use every route through their local agent.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    extract::{ConnectInfo, Request},
    response::Response,
};

use super::{HostEdge, forwarded_request::call};
use crate::http::{
    error::{HttpError, Unread},
    forwarding::{
        outbound::{Passage, answered_within, response},
        permits::Forwarding,
    },
    request::{
        body,
        dns_rebinding::{is_loopback, refuse_foreign_name, refuse_web_pages},
        parameters::Parameters,
    },
    routes::is_vaults,
    vault::read_token,
};

/// Returns the limits on concurrent forwarded requests: 128 blocking queries, 64 other requests, and 32 requests of
/// either kind without a token. The agent's connection allows 256 streams, and leaf requests use it too.
pub const fn at_once() -> Forwarding {
    Forwarding::of(128, 64, 32)
}

/// Forwards a request to the agent's current server.
pub(super) async fn ask(edge: Arc<HostEdge>, request: Request) -> Result<Response, HttpError> {
    let unread = Unread::of(&request);
    let parameters = enter(&edge, &request).map_err(|error| error.before_body(&unread))?;
    let _places = edge.forwarding.places(&parameters).map_err(|error| error.before_body(&unread))?;
    let (parts, body) = request.into_parts();
    let body = body::read(body, &parts.headers, body::CONFIG_ENTRY_BODY_BYTES_MAX).await;
    let body = body.map_err(|error| error.before_body(&unread))?;
    let request = Passage::new(parts, body).to_server(&parameters)?;
    let answered = call(&edge.link, &edge.followed, request, answered_within(&parameters)).await?;
    Ok(response(answered))
}

fn enter(edge: &HostEdge, request: &Request) -> Result<Parameters, HttpError> {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|ConnectInfo(peer)| *peer);
    if !peer.is_some_and(is_loopback) {
        return Err(HttpError::PermissionDenied("an agent serves only clients on its own machine".into()));
    }
    refuse_web_pages(request.method(), request.headers())?;
    let mut parameters = Parameters::read(request.uri(), request.headers(), edge.identity.datacenter.as_str())?;
    if is_vaults(request.uri().path()) {
        read_token(&mut parameters, request.headers())?;
    }
    if parameters.secret.is_none() {
        refuse_foreign_name(request.uri(), request.headers(), edge.identity.node.as_str(), &edge.http_names)?;
    }
    Ok(parameters)
}
