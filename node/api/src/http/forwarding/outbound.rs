//! Forwards requests to another datacenter: requests that name it in `?dc=`, and a secondary's writes to global data.
//! This module does not check the token, which may be local to the target datacenter. The target checks it.

use std::{sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes},
    extract::Query,
    http::{HeaderName, HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    response::Response,
};
use carrack_authority::{
    State, WatchKey,
    cluster::member::Member,
    federation::Table,
    text::{redacted::Redacted, stable_text::NO_PATH_TO_DATACENTER},
};
use carrack_base::log;
use carrack_server::{
    audit::trail::{AuditAction, RequestSource},
    cluster::peer_calls,
    federation::forwarding::{AttestedCaller, ForwardedRequest, ForwardedResponse, WanForwardError},
};
use tokio::time::Instant;

use crate::http::{
    error::{HttpError, RETRY_AFTER},
    request::{
        context::Route,
        parameters::{NAMESPACE, Parameters, PresentedSecret},
    },
    response::{REQUEST_ID, request_id_header},
    state::ApiState,
    vault::WRAP_TTL,
};

/// Timeout for a forwarded request that is not a blocking query. The slowest such request is a CA configuration change,
/// which waits for a root rotation.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum size of a forwarded response. It fits a list of 10,000 tokens.
pub(crate) const FORWARDED_RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long a secondary waits for a forwarded write to replicate back from the primary, so that the client can read its
/// own write.
pub(super) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// A token secret that matches no token. It is forwarded in place of a client's secret that is not a UUID.
const INVALID_SECRET: &str = "nobody";
/// The header with the IP address of the client whose request is forwarded.
pub(super) const CLIENT_ADDRESS: HeaderName = HeaderName::from_static("x-carrack-client-address");
const CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// Returns the timeout for a forwarded request.
pub(crate) fn forward_timeout(parameters: &Parameters) -> Duration {
    let wait = parameters.wait_time();
    // The extra eighth covers the blocking query's jitter, which is at most a sixteenth of the wait time.
    if parameters.is_blocking() { wait + wait / 8 + FORWARD_TIMEOUT } else { FORWARD_TIMEOUT }
}

/// A buffered request, kept in case it has to be forwarded.
pub(crate) struct ForwardableRequest {
    parts: Parts,
    body: Bytes,
    source: RequestSource,
}

impl ForwardableRequest {
    pub(crate) fn new(parts: Parts, body: Bytes, source: RequestSource) -> Self {
        Self { parts, body, source }
    }

    pub(super) fn body(&self) -> &[u8] {
        &self.body
    }

    /// Forwards the request to another datacenter and returns its response.
    pub(crate) async fn forward_to(
        self,
        api_state: &Arc<ApiState>,
        route: &Route,
        parameters: &Parameters,
        datacenter: &str,
    ) -> Result<Response, HttpError> {
        self.forward_via(api_state, route, parameters, datacenter, datacenter).await
    }

    /// Sends a request for `datacenter` to the datacenter `via`.
    pub(super) async fn forward_via(
        self,
        api_state: &Arc<ApiState>,
        route: &Route,
        parameters: &Parameters,
        via: &str,
        datacenter: &str,
    ) -> Result<Response, HttpError> {
        if !route.is_forwardable {
            return Err(HttpError::BadRequest(format!(
                "`dc` names the datacenter `{}`, but this route is specific to the node that receives it and cannot \
                 be forwarded; send the request to a server or agent in that datacenter",
                Redacted::new(datacenter)
            )));
        }

        let body = match route.forward_filter {
            _ if route.method == Method::GET => Bytes::new(),
            Some(forward_filter) => forward_filter(&self.body)?,
            None => self.body.clone(),
        };

        let _permits = api_state.forwarding.acquire(parameters).await?;
        let timeout = forward_timeout(parameters);
        let request = ForwardedRequest { body, ..self.to_datacenter(api_state, parameters, datacenter)? };
        let is_write = route.method != Method::GET;
        let reply = api_state.context.federation.forwarder.call(via, request, timeout).await;
        let reply = reply.map_err(|error| map_call_error(error, is_write))?;

        if matches!(route.audit, AuditAction::Always(_)) {
            let request_id = self.source.id;
            let status = reply.status.as_u16();
            log::info!(%request_id, action = route.audit.name(), datacenter, status, "forwarded a request");
        }
        if let Some(table) = route.table.filter(|_| reply.status.is_success()) {
            wait_for_replication(api_state, table, reply.index).await;
        }
        Ok(response(reply))
    }

    /// Forwards the request to another server of this datacenter and returns its response.
    pub(crate) async fn forward_to_peer(
        self,
        api_state: &ApiState,
        parameters: &Parameters,
        server: &Member,
    ) -> Result<Response, HttpError> {
        let context = &api_state.context;
        let _permits = api_state.forwarding.acquire(parameters).await?;
        if context.replica.state().state.revoked_servers_of(&context.identity.datacenter).contains(&server.node) {
            let text = format!("an operator has revoked server {}, so no request is forwarded to it", server.name);
            return Err(HttpError::Unavailable(text));
        }

        let forwarded = peer_calls::call(context, server, self.to_server(parameters)?).await;
        let unavailable = |reason| HttpError::Unavailable(format!("cannot reach server {}: {reason}", server.name));
        forwarded.map(response).map_err(unavailable)
    }

    /// Checks authorization by sending this request to `datacenter` without its body, because the token may be local to
    /// that datacenter. Returns the response if the request is rejected.
    ///
    /// The receiver checks the token before it parses the body. A body that is not JSON therefore gets status 400
    /// exactly when the token is accepted, and changes nothing.
    pub(crate) async fn remote_refusal(
        &self,
        api_state: &ApiState,
        parameters: &Parameters,
        datacenter: &str,
    ) -> Result<Option<Response>, HttpError> {
        let _permits = api_state.forwarding.acquire(parameters).await?;
        let probe = ForwardedRequest { body: "[".into(), ..self.to_datacenter(api_state, parameters, datacenter)? };
        let reply = api_state.context.federation.forwarder.call(datacenter, probe, FORWARD_TIMEOUT).await;
        let reply = reply.map_err(|error| map_call_error(error, false))?;
        Ok((reply.status != StatusCode::BAD_REQUEST).then(|| response(reply)))
    }

    /// Builds the request that an agent forwards to a server in its own datacenter. Any `?dc=` parameter is left for
    /// that server to handle.
    pub(crate) fn to_server(&self, parameters: &Parameters) -> Result<ForwardedRequest, HttpError> {
        self.build(parameters.secret.as_ref(), None)
    }

    fn to_datacenter(
        &self,
        api_state: &ApiState,
        parameters: &Parameters,
        datacenter: &str,
    ) -> Result<ForwardedRequest, HttpError> {
        let secret = parameters.secret.as_ref();
        let digest = secret.and_then(PresentedSecret::digest).map(PresentedSecret::Digest);
        let digest = digest.filter(|_| forwards_digest(&api_state.context.replica.state().state, datacenter));
        self.build(digest.as_ref().or(secret), Some(datacenter))
    }

    fn build(&self, secret: Option<&PresentedSecret>, datacenter: Option<&str>) -> Result<ForwardedRequest, HttpError> {
        let caller = secret.and_then(|secret| match secret {
            PresentedSecret::Text { .. } => None,
            PresentedSecret::Digest(digest) => Some(AttestedCaller::TokenDigest(*digest)),
            PresentedSecret::Server => Some(AttestedCaller::Server),
        });

        Ok(ForwardedRequest {
            method: self.parts.method.clone(),
            path_and_query: self.path_and_query(datacenter)?,
            headers: self.headers(secret.filter(|_| caller.is_none())),
            body: self.body.clone(),
            caller,
        })
    }

    /// Returns the path and query without the `token` parameter. If `datacenter` is given, it replaces the `dc`
    /// parameter.
    fn path_and_query(&self, datacenter: Option<&str>) -> Result<String, HttpError> {
        let uri = &self.parts.uri;
        let is_forwarded = |pair: &&str| {
            let Some((name, _)) = decode_pair(pair) else { return true };
            let is_replaced = name == "token" || (name == "dc" && datacenter.is_some());
            !is_replaced
        };

        let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).filter(is_forwarded);
        let dc_pair = datacenter.map(|datacenter| format!("dc={datacenter}"));
        let query: Vec<&str> = pairs.chain(dc_pair.as_deref()).collect();
        let text = format!("{}?{}", uri.path(), query.join("&"));

        // The datacenter name comes from the client, so it must not be able to inject query parameters.
        let is_safe = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        match datacenter.filter(|name| !is_safe(name)) {
            None => Ok(text),
            Some(unsafe_name) => {
                Err(HttpError::UnknownDatacenter(format!("{NO_PATH_TO_DATACENTER} `{}`", Redacted::new(unsafe_name))))
            }
        }
    }

    fn headers(&self, secret: Option<&PresentedSecret>) -> Vec<(HeaderName, HeaderValue)> {
        let mut headers = vec![(REQUEST_ID, request_id_header(self.source.id))];
        let client = self.source.address.and_then(|address| HeaderValue::try_from(address.to_string()).ok());
        headers.extend(client.map(|client| (CLIENT_ADDRESS, client)));

        for name in [header::CONTENT_TYPE, header::ACCEPT, NAMESPACE, WRAP_TTL] {
            if let Some(value) = self.parts.headers.get(&name) {
                headers.push((name, value.clone()));
            }
        }

        if let Some(secret) = secret {
            // A secret that is not a UUID cannot be a token and may be a password for another system, so it is never
            // forwarded.
            let text = secret.as_uuid().map_or_else(|| INVALID_SECRET.to_owned(), |secret| secret.to_string());
            let mut value = HeaderValue::from_str(&text).expect("a UUID is a valid header value");
            value.set_sensitive(true);
            headers.push((CONSUL_TOKEN, value));
        }

        headers
    }
}

/// Returns whether this server sends `datacenter` a token's digest instead of its secret.
pub(crate) fn forwards_digest(state: &State, datacenter: &str) -> bool {
    state.cluster().primary().is_none()
        && state.federation().datacenters().any(|other| other.name.as_str() == datacenter)
}

/// Returns the percent-decoded name and value of a query pair.
fn decode_pair(pair: &str) -> Option<(String, String)> {
    let uri: Uri = format!("/?{pair}").parse().ok()?;
    let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(&uri).ok()?;
    pairs.into_iter().next()
}

fn map_call_error(error: WanForwardError, is_write: bool) -> HttpError {
    match error {
        WanForwardError::Unknown { .. } => HttpError::UnknownDatacenter(error.to_string()),
        WanForwardError::Busy(_) => HttpError::RateLimited { retry_after: RETRY_AFTER },
        WanForwardError::OutcomeUnknown(_) if is_write => HttpError::OutcomeUnknown(error.to_string()),
        WanForwardError::Unreachable(_) | WanForwardError::OutcomeUnknown(_) => {
            HttpError::Unavailable(error.to_string())
        }
    }
}

/// Waits, with a timeout, until this datacenter has replicated the primary's `table` up to `revision`.
pub(crate) async fn wait_for_replication(api_state: &ApiState, table: Table, revision: u64) {
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    let replica = &api_state.context.replica;
    while Instant::now() < deadline {
        let applied = replica.state();
        // The primary datacenter replicates from no other datacenter, so it has nothing to wait for.
        if applied.state.cluster().primary().is_none()
            || applied.state.federation().replication_progress(table).cursor.revision.0 >= revision
        {
            return;
        }

        let current = applied.state.modified(&WatchKey::Replication);
        if let Err(error) = replica.wait_for(WatchKey::Replication, current, deadline).await {
            log::debug!(%error, "cannot wait for a forwarded write to replicate from the primary datacenter");
            return;
        }
    }
}

/// Returns whether a response header is forwarded to the client. Only the headers that Consul clients read are
/// forwarded.
pub(crate) fn is_forwarded_header(name: &HeaderName) -> bool {
    let others = [
        header::CONTENT_TYPE,
        header::RETRY_AFTER,
        header::CACHE_CONTROL,
        header::X_CONTENT_TYPE_OPTIONS,
        header::ALLOW,
        header::AGE,
    ];
    let prefixes = ["x-consul-", "x-carrack-", "x-cache"];
    prefixes.iter().any(|prefix| name.as_str().starts_with(prefix)) || others.contains(name)
}

/// Converts a forwarded response to the response for the client.
pub(crate) fn response(reply: ForwardedResponse) -> Response {
    let mut response = Response::new(Body::from(reply.body));
    *response.status_mut() = reply.status;
    for (name, mut value) in reply.headers {
        if is_forwarded_header(&name) {
            value.set_sensitive(false);
            response.headers_mut().insert(name, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn forwardable_request(query: &str, token: &str) -> (ForwardableRequest, Parameters) {
        let request = Request::builder().uri(format!("/v1/acl/tokens?{query}")).header("cookie", "a=b");
        let request = if token.is_empty() { request } else { request.header("x-consul-token", token) };
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let parameters = Parameters::read(&parts.uri, &parts.headers, "dc1").unwrap();

        let source = RequestSource { id: carrack_authority::id::RequestId([1; 12]), address: None, via: None };
        (ForwardableRequest::new(parts, Bytes::new(), source), parameters)
    }

    const SECRET: &str = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";

    #[test]
    fn forwarding_moves_the_token_from_the_url_to_a_header_and_drops_cookies() {
        for query in [format!("token={SECRET}&dc=dc2&pretty"), format!("dc=dc2&%74oken={SECRET}&pretty")] {
            let (request, parameters) = forwardable_request(&query, "");
            assert_eq!(request.path_and_query(Some("dc2")), Ok("/v1/acl/tokens?pretty&dc=dc2".into()));
            assert_eq!(request.path_and_query(None), Ok("/v1/acl/tokens?dc=dc2&pretty".into()));
            assert_eq!(
                request.headers(parameters.secret.as_ref())[1..],
                [(CONSUL_TOKEN, HeaderValue::from_static(SECRET))]
            );
        }

        let (anonymous, parameters) = forwardable_request("dc=dc2", "");
        assert_eq!(
            anonymous.headers(parameters.secret.as_ref()),
            [(REQUEST_ID, HeaderValue::from_static("010101010101010101010101"))]
        );
    }

    #[test]
    fn secret_that_is_not_a_uuid_is_replaced_before_forwarding() {
        for other in ["a-password", &"x".repeat(100)] {
            let (request, parameters) = forwardable_request("dc=dc2", other);
            assert_eq!(
                request.headers(parameters.secret.as_ref())[1..],
                [(CONSUL_TOKEN, HeaderValue::from_static(INVALID_SECRET))]
            );
        }
    }

    #[test]
    fn datacenter_name_cannot_inject_query_parameters() {
        let (request, _) = forwardable_request("pretty", SECRET);
        for name in ["dc2&stale", "dc2#", "dc2 ", "dc/2", "dc%32"] {
            assert!(matches!(request.path_and_query(Some(name)), Err(HttpError::UnknownDatacenter(_))), "{name}");
        }
    }
}
