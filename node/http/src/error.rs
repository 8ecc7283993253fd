//! HTTP API errors and their conversion to responses. The response body starts with Consul's text wherever Consul
//! clients match on it, and a header carries a stable machine-readable code. Error messages never contain secrets.

use std::time::Duration;

use axum::{
    body::{Body, HttpBody},
    extract::Request,
    http::{HeaderName, HeaderValue, StatusCode, Version, header},
    response::{IntoResponse, Response},
};
use carrack_agent::issue_error;
use carrack_authority::{
    outcome::Rejection,
    text::{
        redacted::Redacted,
        stable_text::{ACL_NOT_FOUND, INTENTION_NOT_FOUND, NO_LEADER, PERMISSION_DENIED, RATE_LIMITED, UNKNOWN_ROUTE},
    },
};
use carrack_base::json_body::BodyError;
use carrack_client::error_reason::{ERROR_REASON, ErrorReason};

use super::response::INDEX;

/// The response header that carries an error's stable machine-readable code.
pub const ERROR_CODE: HeaderName = HeaderName::from_static(carrack_client::header::ERROR_CODE);
/// Default `Retry-After` delay for a busy or temporarily unavailable server.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
/// `Retry-After` delay when servers are low on disk space, which an operator must free first.
const DISK_FULL_RETRY_AFTER: Duration = Duration::from_secs(60);
/// `Retry-After` delay for a caller that has used up its quota. Quota becomes available again as the caller's
/// certificates expire.
const QUOTA_RETRY_AFTER: Duration = Duration::from_secs(60);

/// An error that the HTTP API returns to a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The request is invalid, regardless of the caller's permissions.
    #[error("{0}")]
    BadRequest(String),
    /// The request body is not a JSON object of the expected form.
    #[error("Request decode failed: {0}")]
    BadBody(String),
    /// The request body has a field that this route does not recognize.
    #[error("Request decode failed: {message}")]
    UnknownField { name: String, message: String },
    /// The request uses a Consul feature that carrack does not implement.
    #[error("{0}")]
    NotImplemented(String),
    /// The path is a Consul or Vault route that carrack does not offer.
    #[error("{0}")]
    NotOffered(String),
    /// No token has the presented secret, or the token has expired.
    #[error("{ACL_NOT_FOUND}")]
    AclNotFound,
    /// The token expired or was deleted after the request was authenticated.
    #[error("{PERMISSION_DENIED}{ACL_NOT_FOUND}")]
    TokenGone,
    /// A login names an auth method that does not exist. The message is Consul's.
    #[error("{ACL_NOT_FOUND}: auth method \"{}\" not found", Redacted::new(.0))]
    NoAuthMethod(String),
    /// The token lacks the required permission.
    #[error("{PERMISSION_DENIED}{0}")]
    PermissionDenied(String),
    /// ACL bootstrap was requested from a remote machine or through an agent. The field holds additional advice and may
    /// be empty.
    #[error(
        "{PERMISSION_DENIED}the first management token is made on the machine of a server: run `carrack acl \
         bootstrap` there{0}"
    )]
    BootstrapNotLocal(&'static str),
    /// No binding rule grants anything to an authenticated login.
    #[error("{PERMISSION_DENIED}{0}")]
    NoBindingRule(String),
    /// A sign-in must name one of the namespaces in which the person has grants.
    #[error("{PERMISSION_DENIED}{message}")]
    NamespaceChoice { message: String, choices: Vec<String> },
    /// The path is not a route of Consul or carrack.
    #[error("Invalid URL path: {UNKNOWN_ROUTE}")]
    UnknownRoute,
    /// The requested intention does not exist.
    #[error("{INTENTION_NOT_FOUND}")]
    IntentionNotFound,
    /// The requested object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The path exists, but does not support the request's HTTP method.
    #[error("method {method} not allowed; allowed: {allowed}")]
    MethodNotAllowed {
        method: String,
        /// The methods that the path supports, formatted for the `Allow` header.
        allowed: String,
    },
    /// The request body did not arrive before the timeout.
    #[error("the body did not arrive within {}", carrack_authority::time::format_short_duration(*.0))]
    BodyTimeout(Duration),
    /// The request conflicts with a concurrent change or with the current state.
    #[error("{0}")]
    Conflict(String),
    /// The request body exceeds the size limit.
    #[error("Request body too large, max size: {bytes_max} bytes")]
    BodyTooLarge { bytes_max: usize },
    /// The server is overloaded, or a rate limit was reached.
    #[error("{RATE_LIMITED}")]
    RateLimited {
        /// How long the client should wait before it retries.
        retry_after: Duration,
    },
    /// The caller has used up its quota. The message starts with Consul's rate limit text and then names the quota.
    #[error("{0}")]
    QuotaExceeded(String),
    /// The cluster has no leader.
    #[error("{NO_LEADER}")]
    NoLeader,
    /// The operation may or may not have been applied.
    #[error(
        "the outcome is unknown: {0}; the change may have been applied, so check the current state before you retry"
    )]
    OutcomeUnknown(String),
    /// The operation was not applied, and a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The agent must forward the request, and cannot reach a server.
    #[error("a server has to answer this, and this agent reaches none: {0}")]
    NoServerReachable(String),
    /// The identity provider or Kubernetes API server of an auth method is unavailable.
    #[error("{0}")]
    PlatformUnavailable(String),
    /// Certificate issuance is halted.
    #[error("issuing is halted; an operator can resume it with `carrack ca unhalt`")]
    Halted,
    /// The datacenter is a former primary that is fenced.
    #[error("{0}")]
    Fenced(String),
    /// The primary datacenter has been unreachable for too long, so it is unknown whether it has halted issuance.
    #[error("{0}")]
    HaltUnknown(String),
    /// Too few servers have enough free disk space to store another record.
    #[error("{0}")]
    NoDiskSpace(String),
    /// The audit log cannot be written, and `audit.on_failure` is `block`.
    #[error("{0}")]
    AuditUnavailable(String),
    /// The replicated state machine rejected the command.
    #[error("{0}")]
    Rejected(Rejection),
    /// The request names an unknown datacenter. The status code and message are Consul's.
    #[error("{0}")]
    UnknownDatacenter(String),
    /// A bug in carrack.
    #[error("internal error: {0}")]
    Internal(String),
    /// Wraps an error that occurred before the request body was read. The connection is closed after the response.
    #[error("{0}")]
    BodyUnread(Box<HttpError>),
    /// Wraps the error for a missing object with the index from which a blocking query can wait for its creation.
    #[error("{error}")]
    Indexed { error: Box<HttpError>, index: u64 },
}

/// Whether a request has a body that, if left unread, blocks the next request on its connection. This never applies to
/// HTTP/2.
#[derive(Clone, Copy, Debug)]
pub struct UnreadBody(bool);

impl UnreadBody {
    /// Records whether an HTTP/1 request has an unread body, which would block the next request on its connection.
    pub fn for_request(request: &Request) -> Self {
        Self(request.version() < Version::HTTP_2 && !request.body().is_end_stream())
    }
}

impl From<BodyError> for HttpError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Malformed(text) => Self::BadBody(text),
            BodyError::UnknownField { name, message } => Self::UnknownField { name, message },
            BodyError::Unsupported(text) => Self::NotImplemented(text),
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
    /// Returns the HTTP status and the stable machine-readable error code.
    pub fn status_and_code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "bad_request"),
            Self::BadBody(_) => (StatusCode::BAD_REQUEST, "bad_body"),
            Self::UnknownField { .. } => (StatusCode::BAD_REQUEST, "unknown_field"),
            Self::NotImplemented(_) => (StatusCode::NOT_IMPLEMENTED, "not_implemented"),
            // Not 404, which Consul clients interpret as "the key or service does not exist".
            Self::NotOffered(_) => (StatusCode::NOT_IMPLEMENTED, "not_offered"),
            Self::AclNotFound | Self::NoAuthMethod(_) => (StatusCode::FORBIDDEN, "acl_not_found"),
            Self::PermissionDenied(_)
            | Self::TokenGone
            | Self::BootstrapNotLocal(_)
            | Self::NoBindingRule(_)
            | Self::NamespaceChoice { .. } => (StatusCode::FORBIDDEN, "permission_denied"),
            Self::NotFound(_) | Self::UnknownRoute | Self::IntentionNotFound => (StatusCode::NOT_FOUND, "not_found"),
            Self::MethodNotAllowed { .. } => (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed"),
            Self::BodyTimeout(_) => (StatusCode::REQUEST_TIMEOUT, "body_timeout"),
            Self::Conflict(_) => (StatusCode::CONFLICT, "conflict"),
            Self::BodyTooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "body_too_large"),
            Self::RateLimited { .. } => (StatusCode::TOO_MANY_REQUESTS, "rate_limited"),
            Self::QuotaExceeded(_) => (StatusCode::TOO_MANY_REQUESTS, "share_used"),
            Self::NoLeader => (StatusCode::SERVICE_UNAVAILABLE, "no_leader"),
            Self::OutcomeUnknown(_) => (StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown"),
            Self::Unavailable(_) | Self::NoServerReachable(_) | Self::PlatformUnavailable(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Self::Halted | Self::Fenced(_) => (StatusCode::SERVICE_UNAVAILABLE, "halted"),
            Self::HaltUnknown(_) => (StatusCode::SERVICE_UNAVAILABLE, issue_error::HALT_UNKNOWN),
            Self::NoDiskSpace(_) => (StatusCode::SERVICE_UNAVAILABLE, issue_error::NO_ROOM),
            Self::AuditUnavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "audit_unavailable"),
            Self::Rejected(rejection) => rejection_status_and_code(rejection),
            Self::UnknownDatacenter(_) => (StatusCode::INTERNAL_SERVER_ERROR, "no_path_to_datacenter"),
            Self::Internal(_) => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
            Self::BodyUnread(error) | Self::Indexed { error, .. } => error.status_and_code(),
        }
    }

    /// Returns the machine-readable reason for the errors that clients handle specially, such as an unknown token.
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
            Self::Halted | Self::Fenced(_) => ErrorReason::Halted,
            Self::Rejected(Rejection::AclBootstrapped { .. }) => ErrorReason::BootstrapDone,
            Self::Rejected(Rejection::Conflict { .. }) => ErrorReason::RevisionMismatch,
            _ => return None,
        })
    }

    /// Marks an error that occurred before the request body was read, so that the connection is closed if necessary.
    pub fn before_body(self, body: &UnreadBody) -> Self {
        if body.0 { Self::BodyUnread(Box::new(self)) } else { self }
    }

    /// Adds `X-Consul-Index` to a 404. Without it, a client that watches a missing object polls in a tight loop.
    pub fn with_index_if_missing(self, index: u64) -> Self {
        let is_missing = self.status_and_code().0 == StatusCode::NOT_FOUND;
        if is_missing { Self::Indexed { error: Box::new(self), index: index.max(1) } } else { self }
    }

    fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::RateLimited { retry_after } => Some(*retry_after),
            Self::QuotaExceeded(_) => Some(QUOTA_RETRY_AFTER),
            Self::NoLeader
            | Self::OutcomeUnknown(_)
            | Self::Unavailable(_)
            | Self::NoServerReachable(_)
            | Self::Rejected(Rejection::WritesFrozen { .. })
            | Self::PlatformUnavailable(_) => Some(RETRY_AFTER),
            Self::NoDiskSpace(_) => Some(DISK_FULL_RETRY_AFTER),
            _ => None,
        }
    }
}

/// Returns the HTTP status and the error code for a rejection by the state machine. The status reflects whether the
/// client or the server is at fault.
fn rejection_status_and_code(rejection: &Rejection) -> (StatusCode, &'static str) {
    let status = match rejection {
        Rejection::NotBootstrapped
        | Rejection::DeadlinePassed { .. }
        | Rejection::Halted
        | Rejection::WritesFrozen { .. }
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
        if let Self::Indexed { error, index } = self {
            let mut response = error.into_response();
            response.headers_mut().insert(INDEX, HeaderValue::from(index));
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
        if let Self::NamespaceChoice { choices, .. } = &self
            && let Ok(choices) = HeaderValue::from_str(&choices.join(","))
        {
            headers.insert(carrack_client::header::NAMESPACE_CHOICES, choices);
        }

        response
    }
}

/// Rounds up to the whole seconds that `Retry-After` requires, so that no client retries early.
fn whole_seconds(wait: Duration) -> u64 {
    wait.as_secs() + u64::from(wait.subsec_nanos() > 0)
}

#[cfg(test)]
mod tests {
    use carrack_authority::id::Revision;

    use super::*;

    #[test]
    fn each_reason_has_its_stable_status_and_code() {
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
            let response = error.into_response();
            assert_eq!(response.status(), status, "{reason}");
            assert_eq!(response.headers()[ERROR_CODE], code);
            assert_eq!(response.headers()[ERROR_REASON], reason);
        }
    }

    #[test]
    fn error_has_consuls_message_prefix_and_a_code_header() {
        let error = HttpError::PermissionDenied("anonymous token lacks permission 'operator:read'".into());
        assert!(error.to_string().starts_with("Permission denied: anonymous token lacks"));

        let response = error.into_response();
        assert_eq!(response.status(), StatusCode::FORBIDDEN);
        assert_eq!(response.headers()[ERROR_CODE], "permission_denied");

        assert_eq!(HttpError::AclNotFound.to_string(), "ACL not found");
        let bootstrapped = HttpError::from(Rejection::AclBootstrapped { reset_index: 13 });
        // Consul clients match on these texts.
        let prefix = "Permission denied: ACL bootstrap no longer allowed (reset index: 13)";
        assert!(bootstrapped.to_string().starts_with(prefix), "{bootstrapped}");
        assert_eq!(bootstrapped.status_and_code(), (StatusCode::FORBIDDEN, "acl_bootstrapped"));
    }

    #[test]
    fn rate_limit_and_missing_leader_errors_set_retry_after() {
        let response = HttpError::RateLimited { retry_after: Duration::from_millis(1200) }.into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[header::RETRY_AFTER], "2");
        assert_eq!(HttpError::NoLeader.into_response().headers()[header::RETRY_AFTER], "1");
    }

    #[test]
    fn method_not_allowed_lists_the_allowed_methods() {
        let error = HttpError::MethodNotAllowed { method: "POST".into(), allowed: "GET, PUT".into() };

        let response = error.into_response();
        assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(response.headers()[header::ALLOW], "GET, PUT");
    }
}
