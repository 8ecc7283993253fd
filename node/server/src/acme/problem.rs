//! The errors of the ACME server, which clients receive as problem documents (RFC 8555 section 6.7).

use std::time::Duration;

use carrack_agent::issue_error::IssueError;
use carrack_authority::Rejection;
use carrack_base::jwt::{
    flattened::{ALGORITHMS, JwsError},
    token::TokenError,
};
use carrack_raft::{ProposeError, ReadError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// `Retry-After` for a condition that usually clears within seconds, such as an election.
const RETRY_SOON: Duration = Duration::from_secs(5);
/// `Retry-After` for a condition that lasts until an operator acts, or until records expire.
const RETRY_LATER: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProblemType {
    AccountDoesNotExist,
    AlreadyRevoked,
    #[serde(rename = "badCSR")]
    BadCsr,
    BadNonce,
    BadPublicKey,
    BadRevocationReason,
    BadSignatureAlgorithm,
    ExternalAccountRequired,
    InvalidContact,
    Malformed,
    OrderNotReady,
    RateLimited,
    RejectedIdentifier,
    ServerInternal,
    Unauthorized,
    UnsupportedContact,
    UnsupportedIdentifier,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub kind: ProblemType,
    pub status: u16,
    pub detail: String,
    pub retry_after: Option<Duration>,
    /// The URL of the account that already has a key (RFC 8555 section 7.3.5).
    pub location: Option<String>,
}

impl ProblemType {
    pub fn with(self, detail: impl ToString) -> Problem {
        let status = if matches!(self, Self::Unauthorized | Self::OrderNotReady) { 403 } else { 400 };
        Problem { kind: self, status, detail: detail.to_string(), retry_after: None, location: None }
    }
}

impl Problem {
    #[must_use]
    pub fn status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    pub(super) fn not_found(detail: impl ToString) -> Self {
        ProblemType::Malformed.with(detail).status(404)
    }

    pub(crate) fn unavailable(detail: impl ToString) -> Self {
        Self { retry_after: Some(RETRY_SOON), ..ProblemType::ServerInternal.with(detail).status(503) }
    }

    pub(super) fn rate_limited(detail: impl ToString, retry_after: Duration) -> Self {
        Self { retry_after: Some(retry_after), ..ProblemType::RateLimited.with(detail).status(429) }
    }

    /// Returns whether it is worth retrying before the client gets a response.
    pub(super) fn is_transient(&self) -> bool {
        self.kind == ProblemType::ServerInternal && self.retry_after == Some(RETRY_SOON)
    }

    pub(super) const fn is_denial(&self) -> bool {
        matches!(
            self.kind,
            ProblemType::Unauthorized | ProblemType::RejectedIdentifier | ProblemType::AccountDoesNotExist
        )
    }

    pub fn document(&self) -> Value {
        let kind = format!("urn:ietf:params:acme:error:{}", json!(self.kind).as_str().unwrap_or_default());
        let mut document = json!({ "type": kind, "status": self.status, "detail": self.detail });
        if self.kind == ProblemType::BadSignatureAlgorithm {
            document["algorithms"] = json!(ALGORITHMS.map(|algorithm| algorithm.name()));
        }
        document
    }
}

impl From<JwsError> for Problem {
    fn from(error: JwsError) -> Self {
        let kind = match error {
            JwsError::Token(TokenError::Unsigned | TokenError::Algorithm { .. }) => ProblemType::BadSignatureAlgorithm,
            JwsError::Key(_) => ProblemType::BadPublicKey,
            JwsError::Form | JwsError::Token(_) | JwsError::Signature => ProblemType::Malformed,
        };
        kind.with(format!("the JWS is refused: {error}"))
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::LimitReached { .. } => Self::rate_limited(format!("{rejection}; retry later"), RETRY_LATER),
            Rejection::GrantRefused { reason } => ProblemType::Unauthorized.with(reason),
            Rejection::NotFound { .. } => Self::not_found(rejection),
            Rejection::AlreadyExists { .. } => ProblemType::Malformed.with(rejection).status(409),
            Rejection::Invalid { .. } => ProblemType::Malformed.with(rejection),
            rejection => Self::unavailable(rejection),
        }
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        Self::unavailable(error)
    }
}

impl From<ProposeError> for Problem {
    fn from(error: ProposeError) -> Self {
        Self::unavailable(error)
    }
}

impl From<IssueError> for Problem {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::InvalidRequest(_) | IssueError::CsrRefused(_) | IssueError::IdentityMismatch { .. } => {
                ProblemType::BadCsr.with(error)
            }
            IssueError::PermissionDenied { .. } => ProblemType::Unauthorized.with(error),
            IssueError::ForeignDnsName(_) => ProblemType::RejectedIdentifier.with(error),
            IssueError::RateLimited { retry_after, .. } => Self::rate_limited(error, retry_after),
            IssueError::QuotaExceeded(_) => Self::rate_limited(error, RETRY_LATER),
            IssueError::Halted | IssueError::Fenced(_) | IssueError::HaltUnknown(_) | IssueError::NoDiskSpace(_) => {
                Self { retry_after: Some(RETRY_LATER), ..Self::unavailable(error) }
            }
            IssueError::Unavailable(_) | IssueError::IssuerRefused(_) | IssueError::OutcomeUnknown => {
                Self::unavailable(error)
            }
        }
    }
}
