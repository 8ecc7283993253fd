//! Converts a server's errors to those of the HTTP API.

use carrack_http::error::{HttpError, RETRY_AFTER};
use carrack_raft::ProposeError;

use crate::{backup::error::BackupError, enroll::one_time_token::CreateTokenError, service::ServiceError};

impl From<HttpError> for ServiceError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Rejected(rejection) => Self::Rejected(rejection),
            error => Self::Session(Box::new(error)),
        }
    }
}

impl From<ServiceError> for HttpError {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Invalid(text) => Self::BadRequest(text),
            ServiceError::Body(error) => error.into(),
            ServiceError::Unsupported(text) => Self::NotImplemented(text),
            ServiceError::NotFound(text) => Self::NotFound(text),
            ServiceError::PermissionDenied(text) => Self::PermissionDenied(text),
            ServiceError::NoAuthMethod(name) => Self::NoAuthMethod(name),
            ServiceError::NoBindingRule(text) => Self::NoBindingRule(text),
            ServiceError::NamespaceChoice { message, choices } => Self::NamespaceChoice { message, choices },
            ServiceError::PlatformUnavailable(text) => Self::PlatformUnavailable(text),
            ServiceError::Busy => Self::RateLimited { retry_after: RETRY_AFTER },
            ServiceError::Conflict(text) => Self::Conflict(text),
            ServiceError::Unavailable(text) => Self::Unavailable(text),
            ServiceError::Rejected(rejection) => rejection.into(),
            ServiceError::Internal(text) => Self::Internal(text),
            ServiceError::Session(error) => match error.downcast::<Self>() {
                Ok(http_error) => *http_error,
                Err(other) => Self::Internal(other.to_string()),
            },
        }
    }
}

impl From<BackupError> for HttpError {
    fn from(error: BackupError) -> Self {
        ServiceError::from(error).into()
    }
}

impl From<CreateTokenError> for HttpError {
    fn from(error: CreateTokenError) -> Self {
        match error {
            CreateTokenError::BadTtl { .. } | CreateTokenError::BadAddress(_) => Self::BadRequest(error.to_string()),
            CreateTokenError::NoServerCa | CreateTokenError::NoWan => Self::Unavailable(error.to_string()),
            CreateTokenError::Propose(error) => map_propose_error(error),
            CreateTokenError::Rejected(rejection) => rejection.into(),
        }
    }
}

/// Converts a Raft proposal error to an HTTP error.
pub fn map_propose_error(error: ProposeError) -> HttpError {
    match error {
        ProposeError::NoLeader => HttpError::NoLeader,
        ProposeError::OutcomeUnknown => HttpError::OutcomeUnknown("the leader did not respond in time".into()),
        ProposeError::Overloaded => HttpError::RateLimited { retry_after: RETRY_AFTER },
        ProposeError::TooLarge { .. } => HttpError::BadRequest(error.to_string()),
        ProposeError::NotLeader => HttpError::Internal(error.to_string()),
        ProposeError::InsufficientDiskSpace(reason) => HttpError::NoDiskSpace(reason),
        ProposeError::AuditUnavailable(reason) => HttpError::AuditUnavailable(reason),
        ProposeError::Stopped => shutting_down_error(),
    }
}

pub fn shutting_down_error() -> HttpError {
    HttpError::Unavailable("this server is shutting down; retry on another server".into())
}
