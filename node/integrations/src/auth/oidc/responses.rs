//! Parses the JSON responses and OAuth errors of a provider's endpoints.

use std::fmt;

use carrack_base::json_body;
use serde_json::Value;

use super::{Endpoint, OidcError, ProviderError, Refusal};
use crate::auth::provider_client::ProviderResponse;

/// An error code of RFC 6749 section 5.2 or RFC 8628 section 3.5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    AccessDenied,
    AuthorizationPending,
    ExpiredToken,
    InvalidClient,
    InvalidGrant,
    InvalidRequest,
    InvalidScope,
    SlowDown,
    UnauthorizedClient,
    UnsupportedGrantType,
}

impl ErrorCode {
    /// Parses a code. The alternative spellings are Microsoft Entra's.
    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "access_denied" | "authorization_declined" => Self::AccessDenied,
            "authorization_pending" => Self::AuthorizationPending,
            "expired_token" | "code_expired" => Self::ExpiredToken,
            "invalid_client" => Self::InvalidClient,
            "invalid_grant" | "bad_verification_code" => Self::InvalidGrant,
            "invalid_request" => Self::InvalidRequest,
            "invalid_scope" => Self::InvalidScope,
            "slow_down" => Self::SlowDown,
            "unauthorized_client" => Self::UnauthorizedClient,
            "unsupported_grant_type" => Self::UnsupportedGrantType,
            _ => return None,
        })
    }

    const fn explanation(self) -> &'static str {
        match self {
            Self::AccessDenied => "`access_denied`: the person or the provider's policy denied the sign-in",
            Self::AuthorizationPending => "`authorization_pending`: the sign-in is not approved yet",
            Self::ExpiredToken => "`expired_token`: the device code has expired; sign in again",
            Self::InvalidClient => "`invalid_client`; check OIDCClientID and OIDCClientSecret",
            Self::InvalidGrant => "`invalid_grant`: the code is wrong, has expired or was already used; sign in again",
            Self::InvalidRequest => "`invalid_request`; see the provider's log for the reason",
            Self::InvalidScope => "`invalid_scope`; check OIDCScopes",
            Self::SlowDown => "`slow_down`; try again later",
            Self::UnauthorizedClient => {
                "`unauthorized_client`; check OIDCClientSecret, and that the provider allows this flow for the client"
            }
            Self::UnsupportedGrantType => "`unsupported_grant_type`; enable this flow at the provider",
        }
    }
}

/// An OAuth error. Its `error_description` is discarded, because providers may quote credentials in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorResponse {
    pub code: ErrorCode,
    /// The number under which Microsoft Entra documents the cause.
    entra_code: Option<u64>,
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code.explanation())?;
        self.entra_code.map_or(Ok(()), |number| write!(f, " (AADSTS{number})"))
    }
}

/// Returns the JSON object of a successful response.
pub(super) fn parse_object(endpoint: Endpoint, response: &ProviderResponse) -> Result<Value, ProviderError> {
    let object = json_body::parse(&response.body).ok().filter(Value::is_object);

    // The error code takes precedence, because providers disagree on the status of errors such as a pending approval.
    if let Some(object) = &object
        && let Some(code) = object["error"].as_str().and_then(ErrorCode::parse)
    {
        let error = ErrorResponse { code, entra_code: object["error_codes"][0].as_u64() };
        return Err(ProviderError::Rejected { endpoint, error });
    }

    if !response.is_success() {
        return Err(ProviderError::Status { endpoint, status: response.status });
    }
    object.ok_or(ProviderError::NotJson(endpoint))
}

/// Returns a string field that must not be empty.
pub(super) fn required_text<'a>(
    endpoint: Endpoint,
    object: &'a Value,
    field: &'static str,
) -> Result<&'a str, ProviderError> {
    object[field].as_str().filter(|text| !text.is_empty()).ok_or(ProviderError::Field { endpoint, field })
}

/// Distinguishes a refused code from a failure of the token endpoint.
pub(super) fn classify_token_error(error: ProviderError) -> OidcError {
    match error {
        ProviderError::Rejected { error, .. }
            if matches!(error.code, ErrorCode::AccessDenied | ErrorCode::ExpiredToken | ErrorCode::InvalidGrant) =>
        {
            Refusal::Grant(error).into()
        }
        other => other.into(),
    }
}
