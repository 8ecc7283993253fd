//! Errors from AWS Private CA. Each names the operation, the CA, the reason that AWS gave and the next step. Errors
//! never contain credentials.

use std::{error::Error, time::Duration};

use aws_sdk_acmpca::error::{ProvideErrorMetadata, SdkError};

/// Maximum number of characters of an AWS error message to quote.
const MESSAGE_CHARACTERS_MAX: usize = 400;

/// An error from an AWS Private CA operation.
#[derive(Debug, thiserror::Error)]
pub enum AwsError {
    /// No AWS credentials were found.
    #[error(
        "no AWS credentials found for this server: {reason}; attach an IAM role to its machine or pod, or set \
         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, in its environment"
    )]
    NoCredentials {
        /// The credential sources that were tried.
        reason: String,
    },
    /// No AWS region is configured.
    #[error(
        "no region is configured for AWS Private CA; set the region in the CA configuration, or set AWS_REGION in \
         the server's environment"
    )]
    NoRegion,
    /// The endpoint is remote and does not use TLS.
    #[error(
        "the AWS Private CA endpoint must begin with https://, because responses from a remote host over plain HTTP \
         can be forged"
    )]
    InsecureEndpoint,
    /// AWS rejected a request.
    #[error("AWS Private CA rejected {action} for {about}: {code}: {message}; {next}")]
    Refused {
        /// The operation name, as in the AWS API reference.
        action: &'static str,
        /// The CA's ARN, or its name if it is still being created.
        about: String,
        /// The AWS error code.
        code: String,
        /// The first line of the AWS error message, truncated.
        message: String,
        /// Advice for the operator.
        next: String,
    },
    /// The request failed without a usable response, for example because it timed out.
    #[error(
        "no usable response from AWS Private CA to {action} for {about}: {reason}; check that this server can reach \
         the endpoint, and retry (a retry does not duplicate work that AWS has started)"
    )]
    NoResponse {
        action: &'static str,
        /// The CA's ARN or name.
        about: String,
        reason: String,
    },
    /// The response lacks a required field.
    #[error(
        "the response from AWS Private CA to {action} for {about} is missing {missing}; check that the endpoint is \
         AWS Private CA"
    )]
    InvalidResponse {
        action: &'static str,
        /// The CA's ARN or name.
        about: String,
        /// A description of the missing field.
        missing: &'static str,
    },
    /// The CA is not active, so it cannot sign.
    #[error("the CA {arn} is {status}, but it must be ACTIVE to sign; {next}")]
    NotActive {
        arn: String,
        /// The CA's status, as reported by AWS.
        status: String,
        /// Advice for the operator.
        next: &'static str,
    },
    /// The CA has an unsupported key algorithm.
    #[error(
        "the CA {arn} has the unsupported key algorithm {algorithm}; use a CA with EC_prime256v1, EC_secp384r1, \
         RSA_2048, RSA_3072 or RSA_4096"
    )]
    UnsupportedKey {
        arn: String,
        /// The key algorithm, as reported by AWS.
        algorithm: String,
    },
    /// An asynchronous AWS operation did not finish in time.
    #[error("AWS Private CA did not finish creating {what} for {about} within {} s; retry to resume the operation", .within.as_secs())]
    NotReady {
        /// The resource that was being created: a certificate, a key or a CSR.
        what: &'static str,
        /// The CA's ARN.
        about: String,
        /// The timeout that expired.
        within: Duration,
    },
    /// The account has too many CAs to search.
    #[error(
        "the CA `{name}` was not found in the first {pages_max} pages of CAs that AWS lists, and no new CA was \
         created; delete unused CAs, or configure an existing one"
    )]
    TooManyCas {
        name: String,
        /// The number of pages that were searched.
        pages_max: usize,
    },
    /// A validity date cannot be represented in an AWS request.
    #[error("a certificate from {about} cannot have a validity date before 1970; check this server's clock")]
    BadDate {
        /// The CA's ARN.
        about: String,
    },
}

/// Returns a function that converts the SDK error of a request into an [`AwsError`].
pub(crate) fn map_sdk_error<E>(action: &'static str, about: &str) -> impl FnOnce(SdkError<E>) -> AwsError
where
    E: ProvideErrorMetadata + Error + 'static,
{
    let about = about.to_owned();
    move |error| {
        let Some(status) = error.raw_response().map(|response| response.status()) else {
            return AwsError::NoResponse { action, about, reason: causes(&error) };
        };
        if error.as_service_error().is_none() {
            let reason = format!("the response with HTTP status {status} cannot be read: {}", causes(&error));
            return AwsError::NoResponse { action, about, reason };
        }

        let code = error.code().map_or_else(|| format!("HTTP {status}"), str::to_owned);
        let message = first_line(error.message().unwrap_or("AWS gave no reason"));
        AwsError::Refused { action, about, next: next_step(&code, action), code, message }
    }
}

/// Returns whether AWS reports that the operation is still in progress.
pub(crate) fn is_in_progress<E: ProvideErrorMetadata>(error: &SdkError<E>) -> bool {
    error.code() == Some("RequestInProgressException")
}

/// Formats an error and its sources. Never uses `Debug`, whose output includes headers that contain credentials.
pub(crate) fn causes(error: &dyn Error) -> String {
    let mut texts = vec![first_line(&error.to_string())];
    let mut source = error.source();
    while let Some(error) = source {
        let text = first_line(&error.to_string());
        if texts.last() != Some(&text) {
            texts.push(text);
        }
        source = error.source();
    }

    texts.join(": ")
}

/// Returns the first line of a message, truncated. After a signature error, AWS echoes the signed request in the later
/// lines, including its session token.
fn first_line(message: &str) -> String {
    let line = message.lines().next().unwrap_or_default();
    line.chars().take(MESSAGE_CHARACTERS_MAX).flat_map(char::escape_debug).collect()
}

fn next_step(code: &str, action: &str) -> String {
    match code {
        "AccessDeniedException" | "AccessDenied" => {
            format!("allow acm-pca:{action} in the IAM policy of this server's role or user")
        }
        "UnrecognizedClientException"
        | "InvalidClientTokenId"
        | "ExpiredTokenException"
        | "ExpiredToken"
        | "InvalidSignatureException"
        | "IncompleteSignatureException"
        | "MissingAuthenticationTokenException" => "check this server's AWS credentials and its clock".into(),
        "ThrottlingException" | "Throttling" | "TooManyRequestsException" | "RequestLimitExceeded" => {
            "the request was throttled on several attempts; retry later, or ask AWS to raise the account's quota".into()
        }
        "LimitExceededException" => "delete unused resources, or ask AWS to raise the account's quota".into(),
        "ResourceNotFoundException" | "InvalidArnException" => "check the ARN and the region".into(),
        // Some regions do not support the default key storage security standard. The AWS message then names a parameter
        // that operators cannot set in carrack.
        "InvalidArgsException" if action == "CreateCertificateAuthority" => {
            "create a root CA in AWS yourself, and set ExistingARN in the CA configuration to its ARN".into()
        }
        "InvalidStateException" => "check the status of the CA in AWS".into(),
        _ => "fix the problem that the AWS message describes, or retry if it is an internal AWS error".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_truncated_and_escaped_first_line_is_quoted() {
        let message = "The signature does not match.\n\nThe Canonical String was 'x-amz-security-token:SECRET'";
        assert_eq!(first_line(message), "The signature does not match.");
        assert_eq!(first_line(&"a".repeat(1000)).len(), MESSAGE_CHARACTERS_MAX);
        assert_eq!(first_line("a\u{1b}[31m"), "a\\u{1b}[31m");
    }
}
