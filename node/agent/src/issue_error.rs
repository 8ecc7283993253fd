//! The errors of certificate issuance, which servers return and agents reconstruct from gRPC responses.

use std::{fmt::Display, time::Duration};

use carrack_authority::{
    spiffe::Identity,
    text::stable_text::{ACL_NOT_FOUND, PERMISSION_DENIED, RATE_LIMITED},
    x509::csr::CsrError,
};
use carrack_client::error_reason::ErrorReason;

/// Timeout for committing the record of a leaf. Clients use a longer timeout.
pub const ISSUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The HTTP header and gRPC metadata key that carries the machine-readable error code.
pub const ERROR_CODE: &str = "x-carrack-error-code";
/// The gRPC error code with which an agent distinguishes [`IssueError::Fenced`] from a halt.
pub const FENCED: &str = "fenced";
/// The error code for [`IssueError::HaltUnknown`]: a secondary has had no contact with the primary for too long to know
/// whether issuing is halted.
pub const HALT_UNKNOWN: &str = "halt_unknown";
/// The error code for [`IssueError::NoDiskSpace`]: too few servers have enough free disk space to record a certificate.
pub const NO_ROOM: &str = "no_room";

/// The reason why no leaf was issued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// The request is invalid.
    #[error("{0}")]
    InvalidRequest(String),
    /// The CSR is malformed, or requests something that is never issued.
    #[error("{}", carrack_ports::error_chain::format_chain(.0))]
    CsrRefused(CsrError),
    /// The identity in the CSR differs from the identity in the request.
    #[error("the CSR contains the identity {requested}, but the signing request is for {named}")]
    IdentityMismatch {
        /// The identity in the CSR.
        requested: Identity,
        /// The identity in the request.
        named: Identity,
    },
    /// The token lacks permission for the identity.
    #[error("{text}")]
    PermissionDenied {
        /// The complete error message, as it is sent over gRPC.
        text: String,
        reason: Option<ErrorReason>,
    },
    /// The CSR requests a DNS name that does not belong to its service, or that the root's name constraints exclude.
    #[error("{0}")]
    ForeignDnsName(String),
    /// Too many requests.
    #[error("{RATE_LIMITED}: {reason}")]
    RateLimited {
        /// The limit that was reached.
        reason: String,
        /// The time to wait before a retry.
        retry_after: Duration,
    },
    /// The limit on unexpired leaves, in total or for this token, is reached until some leaves expire.
    #[error("{RATE_LIMITED}: {0}")]
    QuotaExceeded(String),
    /// An operator has halted issuing.
    #[error("issuing is halted in this datacenter; an operator can resume it with `carrack ca unhalt`")]
    Halted,
    /// The datacenter is a former primary that is fenced. Clients see the same error code as in a halt.
    #[error("{0}")]
    Fenced(String),
    /// Issuing may be halted: this secondary has had no contact with the primary for too long.
    #[error("{0}")]
    HaltUnknown(String),
    /// Too few servers have enough free disk space for another record.
    #[error("{0}")]
    NoDiskSpace(String),
    /// This server is temporarily unable to issue.
    #[error("{0}")]
    Unavailable(String),
    /// The issuer was replaced while the leaf was being signed.
    #[error("{0}")]
    IssuerRefused(String),
    /// The commit timed out. The server discards the certificate, although its record may still be committed.
    #[error("outcome unknown: the certificate was not recorded within {} s and was discarded; request a new one", ISSUE_TIMEOUT.as_secs())]
    OutcomeUnknown,
}

impl IssueError {
    /// Creates a permission error whose message starts with Consul's prefix.
    pub fn denied(reason: impl Display) -> Self {
        Self::PermissionDenied { text: format!("{PERMISSION_DENIED}{reason}"), reason: None }
    }

    pub fn token_not_found() -> Self {
        Self::PermissionDenied { text: ACL_NOT_FOUND.into(), reason: Some(ErrorReason::TokenNotFound) }
    }

    pub fn namespace_not_found(namespace: &str) -> Self {
        let text = format!("{PERMISSION_DENIED}namespace `{namespace}` not found");
        Self::PermissionDenied { text, reason: Some(ErrorReason::NamespaceNotFound) }
    }
}
