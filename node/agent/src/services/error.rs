//! The reasons why the agent refuses a request about a service or a check.

use std::{fmt::Display, io};

use carrack_authority::{catalog::InvalidInstance, spiffe::Name, text::redacted::Redacted};

use crate::catalog::RegisterError;

/// A refused request. It has changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    #[error("`{field}` is invalid: {reason}")]
    InvalidField { field: &'static str, reason: String },
    #[error("the token lacks service:write on {0}")]
    WriteDenied(Name),
    #[error("the token lacks service:read on the service of this instance")]
    ReadDenied,
    #[error("Unknown service ID \"{}\"; use the ID of an instance on this agent", Redacted::new(.0))]
    UnknownInstance(String),
    #[error("Unknown check ID \"{}\"; use the ID of a check on this agent", Redacted::new(.0))]
    UnknownCheck(String),
    #[error("the check is not a TTL check, so only the agent sets its status")]
    NotTtl,
    #[error(
        "`{}` is registered through the agent's socket, and can only be put into maintenance over HTTP; to deregister it, stop the \
         proxy or gateway that runs with --register",
        Redacted::new(.0)
    )]
    HeldBySocket(String),
    #[error("the {field} `{}` belongs to another registration on this agent; use another one", Redacted::new(id))]
    IdInUse { field: &'static str, id: String },
    #[error(transparent)]
    Registry(#[from] RegisterError),
    #[error("the agent has not connected to a server since it started; retry when it is connected")]
    NeverConnected,
    #[error("the agent is busy with other registrations; retry later")]
    Busy,
    #[error("the agent cannot store the registration in its data directory: {0}")]
    Storage(io::Error),
    #[error("the agent could not list its data directory at startup; fix the cause in its log, and restart it")]
    Unlisted,
}

impl ServiceError {
    pub(super) fn invalid(field: &'static str, reason: impl Display) -> Self {
        Self::InvalidField { field, reason: reason.to_string() }
    }
}

impl From<InvalidInstance> for ServiceError {
    fn from(error: InvalidInstance) -> Self {
        Self::Registry(error.into())
    }
}
