//! Forwards the requests that an agent cannot serve itself to a server, over the agent's connection and with the
//! client's own token. Consul tools can therefore use every route through their local agent.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    extract::{ConnectInfo, Request},
    response::Response,
};
use carrack_http::{
    error::{HttpError, UnreadBody},
    forwarding::{
        buffered::{BufferedRequest, response},
        permits::ForwardingLimits,
    },
    paths::is_vault_path,
    request::{
        body,
        dns_rebinding::{is_loopback, refuse_unknown_host, refuse_web_pages},
        parameters::Parameters,
        vault::{read_token, refuse_wrapped_key},
    },
};

use super::{AgentApiState, forwarded_request::send_for_client};

/// Maximum number of forwarded requests that do not block. They use the agent's main connection, which allows 256
/// streams and also carries the certificate requests.
const NON_BLOCKING_MAX: usize = 128;
/// One token's share of the blocking queries is their limit divided by this value.
const BLOCKING_SHARE_DIVISOR: usize = 8;

/// Returns the limits on concurrent forwarded requests, for the setting `blocking_queries_max`.
pub fn concurrency_limits(blocking_queries_max: usize) -> ForwardingLimits {
    ForwardingLimits::new(blocking_queries_max, blocking_queries_max / BLOCKING_SHARE_DIVISOR, NON_BLOCKING_MAX)
}

/// Forwards a request to a server.
pub(super) async fn forward(api_state: Arc<AgentApiState>, request: Request) -> Result<Response, HttpError> {
    let unread = UnreadBody::for_request(&request);
    let parameters = check_request_head(&api_state, &request).map_err(|error| error.before_body(&unread))?;
    let _permits = api_state.forwarding.acquire(&parameters).await.map_err(|error| error.before_body(&unread))?;

    let (mut parts, body) = request.into_parts();
    let source = parts.extensions.remove().ok_or_else(|| HttpError::Internal("the request has no ID".into()))?;
    let body = body::read(body, &parts.headers, body::CONFIG_ENTRY_BODY_BYTES_MAX).await;
    let body = body.map_err(|error| error.before_body(&unread))?;

    let request = BufferedRequest::new(parts, body, source).to_server(&parameters)?;
    let server_response = send_for_client(&api_state.link, &api_state.state_cache, request, &parameters).await?;
    Ok(response(server_response))
}

fn check_request_head(api_state: &AgentApiState, request: &Request) -> Result<Parameters, HttpError> {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|ConnectInfo(peer)| *peer);
    if !peer.is_some_and(is_loopback) {
        return Err(HttpError::PermissionDenied("an agent accepts requests only from clients on the same host".into()));
    }
    refuse_web_pages(request.method(), request.headers())?;

    let mut parameters = Parameters::read(request.uri(), request.headers(), api_state.identity.datacenter.as_str())?;
    if is_vault_path(request.uri().path()) {
        refuse_wrapped_key(request.uri().path(), request.headers())?;
        read_token(&mut parameters, request.headers())?;
    }
    if parameters.secret.is_none() {
        refuse_unknown_host(request.uri(), request.headers(), api_state.identity.node.as_str(), &api_state.http_names)?;
    }
    Ok(parameters)
}
