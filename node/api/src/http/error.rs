//! What goes wrong between a request and its answer, and the one function that makes HTTP of it. The body begins with
//! Consul's text where its clients match on it; the stable machine code is in a header. No text here holds a secret.

use std::time::Duration;

use axum::{
    body::{Body, HttpBody},
    extract::Request,
    http::{HeaderName, HeaderValue, StatusCode, Version, header},
    response::{IntoResponse, Response},
};
use carrack_authority::{
    outcome::Rejection,
    redacted::Given,
    stable_text::{
        ACL_NOT_FOUND, AUTH_METHOD_NOT_FOUND, BOOTSTRAP_NOT_LOCAL, HALTED, INTENTION_NOT_FOUND, NO_LEADER,
        NO_SERVER_REACHABLE, PERMISSION_DENIED, RATE_LIMITED, UNKNOWN_ROUTE,
    },
};
use carrack_base::json_fields::FieldError;
use carrack_daemon::server::{
    enroll::one_time_token::CreateTokenError,
    error_reason::{ERROR_REASON, ErrorReason},
    issuance::service,
};
use carrack_integrations::auth::jwt::ConfigError;

/// The header with the stable machine code of an error.
pub const ERROR_CODE: HeaderName = HeaderName::from_static(service::ERROR_CODE);
/// How long a client should wait before it asks a busy server again, unless something better is known.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The same where somebody has to make room on a disk first.
const ROOM_AFTER: Duration = Duration::from_secs(60);
/// The same for who has used all of his share: it grows as what he has ends.
const SHARE_RETRY_AFTER: Duration = Duration::from_secs(60);

/// Why a request has no other answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The request is wrong, whoever sent it.
    #[error("{0}")]
    BadRequest(String),
    /// The body is no JSON object of the expected form.
    #[error("Request decode failed: {0}")]
    BadBody(String),
    /// A field that this route does not know.
    #[error("Request decode failed: {0}")]
    UnknownField(String),
    /// The request asks for a feature of Consul that carrack does not have, or not yet.
    #[error("{0}")]
    NotImplemented(String),
    /// The path is one of Consul's that carrack does not offer.
    #[error("{0}")]
    NotOffered(String),
    /// The token's secret is nobody's, or its token has ended.
    #[error("{ACL_NOT_FOUND}")]
    AclNotFound,
    /// The token expired or was deleted after the request was authenticated.
    #[error("{PERMISSION_DENIED}{ACL_NOT_FOUND}")]
    TokenGone,
    /// Nobody logs in by an auth method that is not there: Consul's sentence.
    #[error("{AUTH_METHOD_NOT_FOUND} \"{}\" not found", Given::new(.0))]
    NoAuthMethod(String),
    /// The token may not do that.
    #[error("{PERMISSION_DENIED}{0}")]
    PermissionDenied(String),
    /// The ACL bootstrap was requested from another machine or at an agent. The field is further advice, and may be empty.
    #[error(
        "{PERMISSION_DENIED}the first management token is {BOOTSTRAP_NOT_LOCAL}: run `carrack acl bootstrap` there{0}"
    )]
    BootstrapNotLocal(&'static str),
    /// No binding rule grants anything to an authenticated login.
    #[error("{PERMISSION_DENIED}{0}")]
    NoBindingRule(String),
    /// The path is not a route of Consul or carrack.
    #[error("Invalid URL path: {UNKNOWN_ROUTE}")]
    UnknownRoute,
    /// The requested intention does not exist.
    #[error("{INTENTION_NOT_FOUND}")]
    IntentionNotFound,
    /// What the request names does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The path exists, not with this method.
    #[error("method {method} not allowed; allowed: {allowed}")]
    MethodNotAllowed {
        /// The method.
        method: String,
        /// Those of the path, as the header `Allow` has them.
        allowed: String,
    },
    /// The body came too slowly.
    #[error("the body did not arrive within {}", carrack_authority::time::readable(*.0))]
    BodyTimeout(Duration),
    /// Somebody was faster, or what is there forbids it.
    #[error("{0}")]
    Conflict(String),
    /// The body has too many bytes.
    #[error("Request body too large, max size: {bytes_max} bytes")]
    BodyTooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// The server has enough to do.
    #[error("{RATE_LIMITED}")]
    RateLimited {
        /// When it may have room.
        retry_after: Duration,
    },
    /// The caller has all that he may have at a time. Consul's beginning, and what it is.
    #[error("{0}")]
    ShareUsed(String),
    /// No server leads.
    #[error("{NO_LEADER}")]
    NoLeader,
    /// It may have been done or not.
    #[error("the outcome is unknown: {0}; it may have been done, read before you try again")]
    OutcomeUnknown(String),
    /// It was not done, and may work later.
    #[error("{0}")]
    Unavailable(String),
    /// The agent must forward the request, and cannot reach a server.
    #[error("a server {NO_SERVER_REACHABLE}: {0}")]
    NoServerReachable(String),
    /// The identity provider or Kubernetes API server of an auth method cannot be used.
    #[error("{0}")]
    PlatformUnavailable(String),
    /// Issuing is halted.
    #[error("{HALTED}; an operator resumes it with `carrack ca unhalt`")]
    Halted,
    /// The primary, which may have halted issuing, was not heard for too long.
    #[error("{0}")]
    HaltUnknown(String),
    /// Too few servers have free space for another record.
    #[error("{0}")]
    NoRoom(String),
    /// The replicated state refused.
    #[error("{0}")]
    Rejected(Rejection),
    /// Another datacenter is named that is not known here; Consul's status and sentence.
    #[error("{0}")]
    NoPath(String),
    /// A defect of carrack's.
    #[error("internal error: {0}")]
    Internal(String),
    /// It was refused before its body was read: the connection ends with the answer.
    #[error("{0}")]
    BodyUnread(Box<HttpError>),
}

/// Whether a request has a body that stands in the way of the next request on its connection. Those of HTTP/2 do not.
#[derive(Clone, Copy, Debug)]
pub struct Unread(bool);

impl Unread {
    /// Of a request that has just come.
    pub fn of(request: &Request) -> Self {
        Self(request.version() < Version::HTTP_2 && !request.body().is_end_stream())
    }
}

impl From<FieldError> for HttpError {
    fn from(error: FieldError) -> Self {
        match error {
            FieldError::Malformed(text) => Self::BadBody(text),
            FieldError::Unknown { .. } => Self::UnknownField(error.to_string()),
            FieldError::Unsupported(text) => Self::NotImplemented(text),
        }
    }
}

impl From<ConfigError> for HttpError {
    fn from(error: ConfigError) -> Self {
        match error {
            ConfigError::Field(error) => error.into(),
            ConfigError::Invalid(_) => Self::BadRequest(error.to_string()),
        }
    }
}

impl From<CreateTokenError> for HttpError {
    fn from(error: CreateTokenError) -> Self {
        match error {
            CreateTokenError::BadTtl { .. } | CreateTokenError::BadAddress(_) => Self::BadRequest(error.to_string()),
            CreateTokenError::NoServerCa | CreateTokenError::NoWan => Self::Unavailable(error.to_string()),
            CreateTokenError::Propose(error) => super::request::context::of_proposal(error),
            CreateTokenError::Rejected(rejection) => rejection.into(),
        }
    }
}

impl From<Rejection> for HttpError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Halted => Self::Halted,
            rejection => Self::Rejected(rejection),
        }
    }
}

impl HttpError {
    /// The status and the stable machine code.
    pub fn status_and_code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "bad_request"),
            Self::BadBody(_) => (StatusCode::BAD_REQUEST, "bad_body"),
            Self::UnknownField(_) => (StatusCode::BAD_REQUEST, "unknown_field"),
            Self::NotImplemented(_) => (StatusCode::NOT_IMPLEMENTED, "not_implemented"),
            // Not 404: Consul's clients take that for "there is no such key", or service.
            Self::NotOffered(_) => (StatusCode::NOT_IMPLEMENTED, "not_offered"),
            Self::AclNotFound | Self::NoAuthMethod(_) => (StatusCode::FORBIDDEN, "acl_not_found"),
            Self::PermissionDenied(_) | Self::TokenGone | Self::BootstrapNotLocal(_) | Self::NoBindingRule(_) => {
                (StatusCode::FORBIDDEN, "permission_denied")
            }
            Self::NotFound(_) | Self::UnknownRoute | Self::IntentionNotFound => (StatusCode::NOT_FOUND, "not_found"),
            Self::MethodNotAllowed { .. } => (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed"),
            Self::BodyTimeout(_) => (StatusCode::REQUEST_TIMEOUT, "body_timeout"),
            Self::Conflict(_) => (StatusCode::CONFLICT, "conflict"),
            Self::BodyTooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "body_too_large"),
            Self::RateLimited { .. } => (StatusCode::TOO_MANY_REQUESTS, "rate_limited"),
            Self::ShareUsed(_) => (StatusCode::TOO_MANY_REQUESTS, "share_used"),
            Self::NoLeader => (StatusCode::SERVICE_UNAVAILABLE, "no_leader"),
            Self::OutcomeUnknown(_) => (StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown"),
            Self::Unavailable(_) | Self::NoServerReachable(_) | Self::PlatformUnavailable(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Self::Halted => (StatusCode::SERVICE_UNAVAILABLE, "halted"),
            Self::HaltUnknown(_) => (StatusCode::SERVICE_UNAVAILABLE, service::HALT_UNKNOWN),
            Self::NoRoom(_) => (StatusCode::SERVICE_UNAVAILABLE, service::NO_ROOM),
            Self::Rejected(rejection) => of_rejection(rejection),
            Self::NoPath(_) => (StatusCode::INTERNAL_SERVER_ERROR, "no_path_to_datacenter"),
            Self::Internal(_) => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
            Self::BodyUnread(error) => error.status_and_code(),
        }
    }

    /// The specific cause, for the errors that clients handle specially.
    fn reason(&self) -> Option<ErrorReason> {
        Some(match self {
            Self::AclNotFound | Self::TokenGone => ErrorReason::TokenNotFound,
            Self::NoAuthMethod(_) => ErrorReason::AuthMethodNotFound,
            Self::BootstrapNotLocal(_) => ErrorReason::BootstrapNotLocal,
            Self::NoBindingRule(_) => ErrorReason::NoBindingRule,
            Self::UnknownRoute => ErrorReason::UnknownRoute,
            Self::IntentionNotFound => ErrorReason::IntentionNotFound,
            Self::NoLeader => ErrorReason::NoLeader,
            Self::NoServerReachable(_) => ErrorReason::NoServerReachable,
            Self::PlatformUnavailable(_) => ErrorReason::PlatformUnavailable,
            Self::Halted => ErrorReason::Halted,
            Self::Rejected(Rejection::AclBootstrapped { .. }) => ErrorReason::BootstrapDone,
            Self::Rejected(Rejection::Conflict { .. }) => ErrorReason::RevisionMismatch,
            _ => return None,
        })
    }

    /// Marks a refusal that was sent before the request body was read.
    pub fn before_body(self, body: &Unread) -> Self {
        if body.0 { Self::BodyUnread(Box::new(self)) } else { self }
    }

    fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::RateLimited { retry_after } => Some(*retry_after),
            Self::ShareUsed(_) => Some(SHARE_RETRY_AFTER),
            Self::NoLeader
            | Self::OutcomeUnknown(_)
            | Self::Unavailable(_)
            | Self::NoServerReachable(_)
            | Self::PlatformUnavailable(_) => Some(RETRY_AFTER),
            Self::NoRoom(_) => Some(ROOM_AFTER),
            _ => None,
        }
    }
}

/// A refusal's own code, and the status that fits who is at fault.
fn of_rejection(rejection: &Rejection) -> (StatusCode, &'static str) {
    let status = match rejection {
        Rejection::NotBootstrapped
        | Rejection::DeadlinePassed { .. }
        | Rejection::Halted
        | Rejection::IssuerRefused { .. }
        | Rejection::DatesRefused { .. } => StatusCode::SERVICE_UNAVAILABLE,
        Rejection::NotFound { .. } => StatusCode::NOT_FOUND,
        Rejection::Invalid { .. }
        | Rejection::BadCaConfig(_)
        | Rejection::BuiltIn { .. }
        | Rejection::InSecondary { .. } => StatusCode::BAD_REQUEST,
        Rejection::GrantRefused { .. }
        | Rejection::AclBootstrapped { .. }
        | Rejection::JoinTokenRefused { .. }
        | Rejection::FederationTokenRefused { .. }
        | Rejection::AgentTokenRefused { .. } => StatusCode::FORBIDDEN,
        Rejection::WrongProposer { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        Rejection::AlreadyBootstrapped
        | Rejection::Conflict { .. }
        | Rejection::AlreadyExists { .. }
        | Rejection::LimitReached { .. }
        | Rejection::Removed { .. }
        | Rejection::TooOld { .. }
        | Rejection::LevelTooLow { .. }
        | Rejection::ReadersTooOld { .. }
        | Rejection::WrongRecipients
        | Rejection::WrongPhase { .. }
        | Rejection::SerialTaken { .. } => StatusCode::CONFLICT,
    };
    (status, rejection.code())
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        if let Self::BodyUnread(error) = self {
            let mut response = error.into_response();
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            return response;
        }
        let (status, code) = self.status_and_code();
        let mut response = Response::new(Body::from(self.to_string()));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(ERROR_CODE, HeaderValue::from_static(code));
        if let Some(reason) = self.reason() {
            headers.insert(ERROR_REASON, HeaderValue::from_static(reason.as_str()));
        }
        if let Some(wait) = self.retry_after() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(whole_seconds(wait)));
        }
        if let Self::MethodNotAllowed { allowed, .. } = &self
            && let Ok(allowed) = HeaderValue::from_str(allowed)
        {
            headers.insert(header::ALLOW, allowed);
        }
        response
    }
}

/// `Retry-After` has whole seconds: rounded up, so that no client comes early.
fn whole_seconds(wait: Duration) -> u64 {
    wait.as_secs() + u64::from(wait.subsec_nanos() > 0)
}

#[cfg(test)]
mod tests {
    use carrack_authority::id::Revision;

    use super::*;

    #[test]
    fn a_reason_keeps_the_released_status_code_and_phrase() {
        let conflict = Rejection::Conflict { what: "a policy".into(), expected: Revision(7), found: Revision(9) };
        for (error, status, code, reason) in [
            (HttpError::AclNotFound, 403, "acl_not_found", "token_not_found"),
            (HttpError::TokenGone, 403, "permission_denied", "token_not_found"),
            (HttpError::NoAuthMethod("k8s".into()), 403, "acl_not_found", "auth_method_not_found"),
            (HttpError::BootstrapNotLocal(""), 403, "permission_denied", "bootstrap_not_local"),
            (Rejection::AclBootstrapped { reset_index: 1 }.into(), 403, "acl_bootstrapped", "bootstrap_done"),
            (HttpError::UnknownRoute, 404, "not_found", "unknown_route"),
            (HttpError::IntentionNotFound, 404, "not_found", "intention_not_found"),
            (conflict.into(), 409, "conflict", "revision_mismatch"),
            (HttpError::NoLeader, 503, "no_leader", "no_leader"),
            (HttpError::NoServerReachable("timeout".into()), 503, "unavailable", "no_server_reachable"),
            (HttpError::Halted, 503, "halted", "halted"),
        ] {
            // The released CLI reads only the message.
            assert_eq!(ErrorReason::from_response(None, status, &error.to_string()), error.reason(), "{error}");
            let response = error.into_response();
            assert_eq!(response.status(), status, "{reason}");
            assert_eq!(response.headers()[ERROR_CODE], code);
            assert_eq!(response.headers()[ERROR_REASON], reason);
        }
    }

    #[test]
    fn an_error_is_text_that_begins_as_consuls_with_a_code_beside_it() {
        let error = HttpError::PermissionDenied("anonymous token lacks permission 'operator:read'".into());
        assert!(error.to_string().starts_with("Permission denied: anonymous token lacks"));
        let response = error.into_response();
        assert_eq!(response.status(), StatusCode::FORBIDDEN);
        assert_eq!(response.headers()[ERROR_CODE], "permission_denied");
        assert_eq!(HttpError::AclNotFound.to_string(), "ACL not found");
        let bootstrapped = HttpError::from(Rejection::AclBootstrapped { reset_index: 13 });
        // What Consul's clients look for.
        let begin = "Permission denied: ACL bootstrap no longer allowed (reset index: 13)";
        assert!(bootstrapped.to_string().starts_with(begin), "{bootstrapped}");
        assert_eq!(bootstrapped.status_and_code(), (StatusCode::FORBIDDEN, "acl_bootstrapped"));
    }

    #[test]
    fn a_busy_server_says_when_to_come_again() {
        let response = HttpError::RateLimited { retry_after: Duration::from_millis(1200) }.into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[header::RETRY_AFTER], "2");
        assert_eq!(HttpError::NoLeader.into_response().headers()[header::RETRY_AFTER], "1");
    }

    #[test]
    fn a_wrong_method_answers_the_right_ones() {
        let error = HttpError::MethodNotAllowed { method: "POST".into(), allowed: "GET, PUT".into() };
        let response = error.into_response();
        assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(response.headers()[header::ALLOW], "GET, PUT");
    }
}
