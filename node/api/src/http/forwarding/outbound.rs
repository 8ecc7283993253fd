//! Forwards requests to another datacenter: requests that name it in `?dc=`, and a secondary's writes to global data.
//! This module does not check the token, which may be local to the target datacenter. The target checks it.

use std::{sync::Arc, time::Duration};

use axum::{
    body::Bytes,
    http::{Method, StatusCode, request::Parts},
    response::Response,
};
use carrack_authority::{State, WatchKey, cluster::member::Member, federation::Table, text::redacted::Redacted};
use carrack_base::log;
use carrack_http::{
    error::{HttpError, RETRY_AFTER},
    forwarding::{
        buffered::{BufferedRequest, FORWARD_TIMEOUT, forward_timeout, response},
        message::ForwardedRequest,
    },
    request::{
        parameters::{Parameters, PresentedSecret},
        source::RequestSource,
    },
};
use carrack_server::{audit::trail::AuditAction, cluster::peer_calls, federation::forwarding::WanForwardError};
use tokio::time::Instant;

use crate::http::{request::context::Route, state::ApiState};

/// Maximum size of a forwarded response. It fits a list of 10,000 tokens.
pub(crate) const FORWARDED_RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long a secondary waits for a forwarded write to replicate back from the primary, so that the client can read its
/// own write.
pub(super) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// A request that a server may forward to another server.
pub(crate) struct ForwardableRequest(BufferedRequest);

impl ForwardableRequest {
    pub(crate) fn new(parts: Parts, body: Bytes, source: RequestSource) -> Self {
        Self(BufferedRequest::new(parts, body, source))
    }

    pub(super) fn body(&self) -> &[u8] {
        &self.0.body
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
            Some(forward_filter) => forward_filter(&self.0.body)?,
            None => self.0.body.clone(),
        };

        let _permits = api_state.forwarding.acquire(parameters).await?;
        let timeout = forward_timeout(parameters);
        let request = ForwardedRequest { body, ..self.to_datacenter(api_state, parameters, datacenter)? };
        let is_write = route.method != Method::GET;
        let reply = api_state.context.federation.forwarder.call(via, request, timeout).await;
        let reply = reply.map_err(|error| map_call_error(error, is_write))?;

        if matches!(route.audit, AuditAction::Always(_)) {
            let request_id = self.0.source.id;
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

        let forwarded = peer_calls::call(context, server, self.0.to_server(parameters)?).await;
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

    fn to_datacenter(
        &self,
        api_state: &ApiState,
        parameters: &Parameters,
        datacenter: &str,
    ) -> Result<ForwardedRequest, HttpError> {
        let secret = parameters.secret.as_ref();
        let digest = secret.and_then(PresentedSecret::digest).map(PresentedSecret::Digest);
        let digest = digest.filter(|_| forwards_digest(&api_state.context.replica.state().state, datacenter));
        self.0.build(digest.as_ref().or(secret), Some(datacenter))
    }
}

/// Returns whether this server sends `datacenter` a token's digest instead of its secret.
pub(crate) fn forwards_digest(state: &State, datacenter: &str) -> bool {
    state.cluster().primary().is_none()
        && state.federation().datacenters().any(|other| other.name.as_str() == datacenter)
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
