//! Forwards client HTTP requests to other datacenters. The response is returned unchanged.

use std::{fmt, sync::Arc, time::Duration};

use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use bytes::Bytes;
use carrack_authority::{
    State,
    federation::{Datacenter, Table},
    id::{Digest, Revision},
    spiffe::Name,
    text::{redacted::Redacted, stable_text::NO_PATH_TO_DATACENTER},
};
use carrack_base::grpc_client::call_with_timeout;
use carrack_federation::{WanError, takeover::promotion::RolePort};
use carrack_proto::{
    convert::wan::{MalformedMessage, table_to_wire},
    wan::{
        AwaitReplicationRequest, CallRequest, CallResponse, Header, call_request::Caller, calls_client::CallsClient,
    },
};
use carrack_raft::Replica;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::wan::{WAN_MESSAGE_BYTES_MAX, WanChannels, WanServerChannel};

/// The minimum time that must remain before the deadline to retry on another server.
const RETRY_TIME_MIN: Duration = Duration::from_secs(1);
/// The maximum length of the path and query. It equals the limit of the HTTP server.
const PATH_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of headers in a forwarded request or response. The HTTP API forwards only a few.
const HEADERS_MAX: usize = 32;

/// A client's HTTP request that is forwarded to another datacenter.
#[derive(Clone, PartialEq, Eq)]
pub struct ForwardedRequest {
    pub method: Method,
    /// The path and the query, with any token removed.
    pub path_and_query: String,
    /// The headers that the API uses, including the token.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub body: Bytes,
    /// Replaces the token header.
    pub caller: Option<AttestedCaller>,
}

/// A caller that the forwarding server has authenticated. It is not secret, so the receiver must check the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttestedCaller {
    /// The client has presented the secret with this digest.
    TokenDigest(Digest),
    /// The forwarding server itself.
    Server,
}

impl fmt::Debug for ForwardedRequest {
    /// Omits the headers, which contain the token, and the path, into which users sometimes paste a token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ForwardedRequest({}, {} bytes)", self.method, self.body.len())
    }
}

/// Another datacenter's response to a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedResponse {
    pub status: StatusCode,
    /// The headers to pass on to the client.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub body: Bytes,
    /// After a write to a replicated table, the table's revision in the primary's log. The sender waits until it has
    /// replicated that revision.
    pub index: u64,
}

/// The reason why a request that was forwarded to another datacenter got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WanForwardError {
    /// The datacenter does not exist.
    #[error("{NO_PATH_TO_DATACENTER} `{}`; known datacenters: {}", Redacted::new(datacenter), known.join(", "))]
    Unknown {
        /// The requested name.
        datacenter: String,
        /// The names of all known datacenters, including this one.
        known: Vec<String>,
    },
    /// The datacenter was unreachable, so the request was not executed.
    #[error("{0}")]
    Unreachable(WanError),
    /// The datacenter is overloaded and did not execute the request.
    #[error("{0}")]
    Busy(WanError),
    /// The connection failed after the request was sent, so the request may have been executed.
    #[error("{0}")]
    OutcomeUnknown(WanError),
}

/// A client that forwards HTTP requests to other datacenters.
pub trait DatacenterForwarder: RolePort {
    /// Forwards `request` to `datacenter` and returns the response. Times out after `duration`.
    fn call<'a>(
        &'a self,
        datacenter: &'a str,
        request: ForwardedRequest,
        duration: Duration,
    ) -> BoxFuture<'a, Result<ForwardedResponse, WanForwardError>>;

    /// Waits until the secondary `datacenter` has replicated `table` up to `revision`, or has given up.
    fn await_replication<'a>(
        &'a self,
        datacenter: &'a str,
        table: Table,
        revision: Revision,
        duration: Duration,
    ) -> BoxFuture<'a, Result<(), WanForwardError>>;
}

/// Forwards requests over the WAN to the datacenters in the replicated state.
pub struct WanForwarder {
    pub replica: Replica,
    /// Connections that never lead to a revoked server.
    pub channels: Arc<WanChannels>,
}

impl DatacenterForwarder for WanForwarder {
    fn await_replication<'a>(
        &'a self,
        datacenter: &'a str,
        table: Table,
        revision: Revision,
        duration: Duration,
    ) -> BoxFuture<'a, Result<(), WanForwardError>> {
        async move {
            let target = self.find(datacenter)?;
            let server = self.channels.connect_any(&target).await.map_err(WanForwardError::Unreachable)?;

            let mut calls = CallsClient::new(server.channel.clone());
            let request = AwaitReplicationRequest { table: table_to_wire(table).into(), revision: revision.0 };
            let result = call_with_timeout(duration, request, |request| calls.await_replication(request)).await;
            result.map(drop).map_err(|status| WanForwardError::Unreachable(self.handle_failure(&server, &status)))
        }
        .boxed()
    }

    fn call<'a>(
        &'a self,
        datacenter: &'a str,
        request: ForwardedRequest,
        duration: Duration,
    ) -> BoxFuture<'a, Result<ForwardedResponse, WanForwardError>> {
        async move {
            let target = self.find(datacenter)?;
            let deadline = Instant::now() + duration;
            let is_read = request.method == Method::GET;

            let result = self.send_once(&target, request.clone(), deadline).await;
            let is_time_left = deadline.saturating_duration_since(Instant::now()) >= RETRY_TIME_MIN;
            match result {
                // The connected server became unreachable. A read is safe to retry on another server.
                Err(first @ WanForwardError::OutcomeUnknown(WanError::Unreachable { .. }))
                    if is_read && is_time_left =>
                {
                    match self.send_once(&target, request, deadline).await {
                        Err(WanForwardError::Unreachable(_)) => Err(first),
                        result => result,
                    }
                }
                result => result,
            }
        }
        .boxed()
    }
}

impl WanForwarder {
    fn find(&self, datacenter: &str) -> Result<Arc<Datacenter>, WanForwardError> {
        let state = &self.replica.state().state;
        let found =
            Name::parse("datacenter", datacenter).ok().and_then(|name| state.federation().datacenter(&name).cloned());
        found.ok_or_else(|| WanForwardError::Unknown { datacenter: datacenter.into(), known: known_datacenters(state) })
    }

    async fn send_once(
        &self,
        datacenter: &Datacenter,
        request: ForwardedRequest,
        deadline: Instant,
    ) -> Result<ForwardedResponse, WanForwardError> {
        let is_own_primary = self.replica.state().state.cluster().primary() == Some(&datacenter.name);
        let server = if is_own_primary {
            timeout_at(deadline, self.channels.connect_primary(datacenter)).await
        } else {
            timeout_at(deadline, self.channels.connect_any(datacenter)).await
        };
        let server = server.unwrap_or_else(|_| {
            let datacenter = datacenter.name.clone();
            let reason = "no server in the remote datacenter responded in time".into();
            Err(WanError::Unreachable { datacenter, reason })
        });
        let server = server.map_err(WanForwardError::Unreachable)?;

        let calls = CallsClient::new(server.channel.clone());
        let mut calls =
            calls.max_decoding_message_size(WAN_MESSAGE_BYTES_MAX).max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);

        let remaining = deadline.saturating_duration_since(Instant::now());
        let response =
            call_with_timeout(remaining, to_wire(request), |request| async move { calls.call(request).await }).await;
        let response = response.map_err(|status| match self.handle_failure(&server, &status) {
            busy @ WanError::Busy { .. } => WanForwardError::Busy(busy),
            // The remote server refused the call before it executed the client's request.
            refused @ WanError::Refused { .. } => WanForwardError::Unreachable(refused),
            other => WanForwardError::OutcomeUnknown(other),
        })?;

        let unreadable = |error: MalformedMessage| {
            let datacenter = datacenter.name.clone();
            let reason = error.to_string();
            WanForwardError::OutcomeUnknown(WanError::Unreadable { datacenter, reason })
        };
        response_from_wire(response).map_err(unreadable)
    }

    /// Converts a failed call into a [`WanError`]. A timeout does not cause a failover, because the server may only be
    /// slow. Keep-alive probes detect a server that is down.
    pub(super) fn handle_failure(&self, server: &WanServerChannel, status: &Status) -> WanError {
        match status.code() {
            Code::DeadlineExceeded => {
                WanError::Unreachable { datacenter: server.datacenter.clone(), reason: status.message().into() }
            }
            _ => self.channels.handle_failure(server, status),
        }
    }
}

fn known_datacenters(state: &State) -> Vec<String> {
    let own = state.cluster().identity().map(|cluster| cluster.datacenter.to_string());
    own.into_iter().chain(state.federation().datacenters().map(|other| other.name.to_string())).collect()
}

/// Converts a request to its protobuf form.
pub fn to_wire(request: ForwardedRequest) -> CallRequest {
    CallRequest {
        method: request.method.to_string(),
        path_and_query: request.path_and_query,
        headers: headers_to_wire(&request.headers),
        body: request.body,
        caller: request.caller.map(|caller| match caller {
            AttestedCaller::TokenDigest(digest) => Caller::TokenDigest(digest.0.to_vec().into()),
            AttestedCaller::Server => Caller::Server(true),
        }),
    }
}

/// Validates and converts a request that a server of another datacenter sent.
pub fn request_from_wire(message: CallRequest) -> Result<ForwardedRequest, MalformedMessage> {
    if message.path_and_query.len() > PATH_BYTES_MAX {
        return Err(bad_message(
            "path",
            format!(
                "the request path is {} bytes long, but the limit is {PATH_BYTES_MAX}",
                message.path_and_query.len()
            ),
        ));
    }

    let caller = message.caller.map(|caller| match caller {
        Caller::TokenDigest(bytes) => bytes[..].try_into().map(Digest).map(AttestedCaller::TokenDigest),
        Caller::Server(_) => Ok(AttestedCaller::Server),
    });

    Ok(ForwardedRequest {
        caller: caller.transpose().map_err(|error| bad_message("token digest", error))?,
        method: message.method.parse().map_err(|error| bad_message("method", error))?,
        path_and_query: message.path_and_query,
        headers: headers_from_wire(message.headers)?,
        body: message.body,
    })
}

/// Converts a response to its protobuf form.
pub fn response_to_wire(response: ForwardedResponse) -> CallResponse {
    CallResponse {
        status: response.status.as_u16().into(),
        headers: headers_to_wire(&response.headers),
        body: response.body,
        index: response.index,
    }
}

/// Validates and converts a response that a server of another datacenter sent.
pub fn response_from_wire(message: CallResponse) -> Result<ForwardedResponse, MalformedMessage> {
    let status = u16::try_from(message.status).map_err(|error| bad_message("status", error))?;
    Ok(ForwardedResponse {
        status: StatusCode::from_u16(status).map_err(|error| bad_message("status", error))?,
        headers: headers_from_wire(message.headers)?,
        body: message.body,
        index: message.index,
    })
}

fn headers_to_wire(headers: &[(HeaderName, HeaderValue)]) -> Vec<Header> {
    let header = |(name, value): &(HeaderName, HeaderValue)| Header {
        name: name.to_string(),
        value: Bytes::copy_from_slice(value.as_bytes()),
    };
    headers.iter().map(header).collect()
}

fn headers_from_wire(headers: Vec<Header>) -> Result<Vec<(HeaderName, HeaderValue)>, MalformedMessage> {
    if headers.len() > HEADERS_MAX {
        return Err(bad_message(
            "headers",
            format!("there are {} headers, but the limit is {HEADERS_MAX}", headers.len()),
        ));
    }

    let header = |header: Header| {
        let name = header.name.parse().map_err(|error| bad_message("header", error))?;
        let mut value = HeaderValue::from_bytes(&header.value).map_err(|error| bad_message("header", error))?;
        value.set_sensitive(true);
        Ok((name, value))
    };
    headers.into_iter().map(header).collect()
}

fn bad_message(what: &'static str, reason: impl ToString) -> MalformedMessage {
    MalformedMessage { what, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> ForwardedRequest {
        let token = HeaderName::from_static("x-consul-token");
        ForwardedRequest {
            method: Method::PUT,
            path_and_query: "/v1/acl/token?dc=dc2".into(),
            headers: vec![(token, HeaderValue::from_static("a-secret"))],
            body: Bytes::from_static(b"{}"),
            caller: Some(AttestedCaller::TokenDigest(Digest([7; 32]))),
        }
    }

    #[test]
    fn requests_and_responses_round_trip_and_debug_output_omits_the_token() {
        assert_eq!(request_from_wire(to_wire(request())), Ok(request()));

        let response = ForwardedResponse {
            status: StatusCode::FORBIDDEN,
            headers: vec![(HeaderName::from_static("x-consul-index"), HeaderValue::from_static("7"))],
            body: Bytes::from_static(b"ACL not found"),
            index: 9,
        };
        assert_eq!(response_from_wire(response_to_wire(response.clone())), Ok(response));

        assert!(!format!("{:?}", request()).contains("secret"));
    }

    #[test]
    fn malformed_message_is_rejected_with_the_field_name() {
        let parse = |message: CallRequest| request_from_wire(message).map_err(|error| error.what);
        assert_eq!(parse(CallRequest { method: "G T".into(), ..to_wire(request()) }), Err("method"));

        let many = vec![Header { name: "a".into(), value: Bytes::new() }; HEADERS_MAX + 1];
        assert_eq!(parse(CallRequest { headers: many, ..to_wire(request()) }), Err("headers"));

        let split = vec![Header { name: "a".into(), value: Bytes::from_static(b"b\r\nc: d") }];
        assert_eq!(parse(CallRequest { headers: split, ..to_wire(request()) }), Err("header"));

        let long = "/".repeat(PATH_BYTES_MAX + 1);
        assert_eq!(parse(CallRequest { path_and_query: long, ..to_wire(request()) }), Err("path"));

        let status = |status| response_from_wire(CallResponse { status, ..CallResponse::default() });
        assert!(status(99).is_err() && status(70_000).is_err() && status(200).is_ok());
    }
}
