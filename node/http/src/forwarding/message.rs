//! A forwarded request and its response, and their protobuf form.

use std::fmt;

use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use bytes::Bytes;
use carrack_authority::id::Digest;
use carrack_client::endpoints::{CHECK_PERMISSIONS, CHECK_PERMISSIONS_INTERNAL};
use carrack_proto::{
    convert::wan::MalformedMessage,
    wan::{CallRequest, CallResponse, Header, call_request::Caller},
};

/// The maximum size of a message between datacenters. A message holds a batch of table records, or a forwarded request
/// with its body.
pub const WAN_MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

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

/// Returns whether a request changes nothing, so that it can be repeated.
pub fn is_read(request: &ForwardedRequest) -> bool {
    let path = request.path_and_query.split('?').next().unwrap_or_default();
    request.method == Method::GET
        || [CHECK_PERMISSIONS.operation.path, CHECK_PERMISSIONS_INTERNAL.operation.path].contains(&path)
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
