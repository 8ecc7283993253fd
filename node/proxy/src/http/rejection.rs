//! The responses that the proxy sends instead of forwarding a request.

use bytes::Bytes;
use carrack_authority::access::intention::RequestDenial;
use carrack_proto::envoy_auth::DENIED;
use hyper::{
    Response, StatusCode,
    header::{CONTENT_TYPE, HeaderValue},
};
use tonic::Code;

use super::HEADERS_MAX;
use crate::metrics::RequestOutcome;

pub(super) const GRPC_STATUS: &str = "grpc-status";

/// The reason why a request does not reach the application.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("bad request: {0}")]
    Malformed(&'static str),
    #[error("request headers too large: a request can have at most {HEADERS_MAX} headers")]
    TooManyHeaders,
    #[error(transparent)]
    Denied(#[from] Denial),
    #[error("service unavailable: the proxy's agent cannot authorize requests")]
    Undecided,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denial {
    #[error(transparent)]
    Rules(RequestDenial),
    #[error("HTTP rules apply, and a CONNECT tunnel would bypass them")]
    Tunnel,
    #[error("the request was forwarded with a path, header or upgrade that the current HTTP rules would have changed")]
    Outdated,
}

impl Rejection {
    pub(super) const fn outcome(&self) -> RequestOutcome {
        match self {
            Self::Malformed(_) | Self::TooManyHeaders => RequestOutcome::Invalid,
            Self::Denied(_) => RequestOutcome::Denied,
            Self::Undecided => RequestOutcome::Undecided,
        }
    }

    pub(super) const fn status(&self) -> StatusCode {
        match self {
            Self::Malformed(_) => StatusCode::BAD_REQUEST,
            Self::TooManyHeaders => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::Denied(_) => StatusCode::FORBIDDEN,
            Self::Undecided => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    /// Uses gRPC's own mapping of HTTP status codes.
    pub(super) const fn grpc_status(&self) -> u8 {
        let code = match self {
            Self::Malformed(_) | Self::TooManyHeaders => Code::Internal,
            Self::Denied(_) => Code::PermissionDenied,
            Self::Undecided => Code::Unavailable,
        };
        code as u8
    }

    /// Returns the text for the client, which must not learn the rules.
    fn message(&self) -> String {
        if let Self::Denied(_) = self { DENIED.into() } else { format!("{self}\n") }
    }

    pub(super) fn to_response(&self) -> Response<Bytes> {
        let mut response = Response::new(self.message().into());
        *response.status_mut() = self.status();
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    }

    /// A gRPC error has status 200, and no body.
    pub(super) fn to_grpc_response(&self) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        let headers = response.headers_mut();

        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(GRPC_STATUS, u16::from(self.grpc_status()).into());
        if let Ok(message) = self.message().trim_end().try_into() {
            headers.insert("grpc-message", message);
        }
        response
    }
}
