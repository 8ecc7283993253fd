//! The errors of the services. Each protocol maps them to its own status codes. No message contains a secret.

use std::error::Error;

use carrack_authority::{
    Rejection,
    text::stable_text::{PERMISSION_DENIED, RATE_LIMITED},
};
use carrack_base::json_body::BodyError;
use carrack_integrations::auth::jwt::ConfigError;
use carrack_ports::error_chain::format_chain;

use crate::backup::error::BackupError;

#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The request is invalid, regardless of the caller's permissions.
    #[error("{0}")]
    Invalid(String),
    /// A part of the request does not have the expected form.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The request uses a Consul feature that carrack does not implement.
    #[error("{0}")]
    Unsupported(String),
    #[error("{0}")]
    NotFound(String),
    /// A login's credential is rejected, or does not grant the requested permissions.
    #[error("{PERMISSION_DENIED}{0}")]
    PermissionDenied(String),
    /// A login names an auth method that does not exist.
    #[error("the auth method does not exist")]
    NoAuthMethod(String),
    /// No binding rule grants anything to an authenticated login.
    #[error("{0}")]
    NoBindingRule(String),
    /// A sign-in must name one of the namespaces in which the person has grants.
    #[error("{PERMISSION_DENIED}{message}")]
    NamespaceChoice { message: String, choices: Vec<String> },
    /// The identity provider or Kubernetes API server of an auth method is unavailable.
    #[error("{0}")]
    PlatformUnavailable(String),
    /// Too many logins are waiting for their platform, or a client has exceeded the rate limit for sign-ins.
    #[error("{RATE_LIMITED}")]
    Busy,
    /// The request conflicts with a concurrent change or with the current state.
    #[error("{0}")]
    Conflict(String),
    /// The operation was not applied, and a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The replicated state machine rejected the command.
    #[error("{0}")]
    Rejected(Rejection),
    /// A bug in carrack.
    #[error("internal error: {0}")]
    Internal(String),
    /// The session could not read or write for its caller. The error has the type of the session's protocol.
    #[error(transparent)]
    Session(Box<dyn Error + Send + Sync>),
}

impl From<Rejection> for ServiceError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<ConfigError> for ServiceError {
    fn from(error: ConfigError) -> Self {
        match error {
            ConfigError::Field(error) => error.into(),
            ConfigError::Invalid(_) => Self::Invalid(error.to_string()),
        }
    }
}

impl From<BackupError> for ServiceError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Busy | BackupError::Save(_) => Self::Unavailable(format_chain(&error)),
            _ => Self::Invalid(format_chain(&error)),
        }
    }
}

impl ServiceError {
    pub fn uninitialized() -> Self {
        Self::Unavailable("this datacenter is not initialized yet".into())
    }
}
