//! The device flow (RFC 8628), in which the person approves the sign-in in a browser on another machine.

use std::time::Duration;

use carrack_authority::{spiffe::Name, time::Timestamp};
use serde_json::Value;

use super::{
    Endpoint, ErrorCode, Oidc, OidcError, Person, ProviderError, RequestFault, Settings,
    claims::printable_text,
    connection::{Connection, SecretLocation},
    discovery::ProviderMetadata,
    responses::{classify_token_error, required_text},
};

/// The amount by which [`DevicePoll::SlowDown`] lengthens the polling interval.
pub const SLOW_DOWN_STEP: Duration = Duration::from_secs(5);
const DEFAULT_INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const DEFAULT_LIFETIME: Duration = Duration::from_secs(600);
const LIFETIME_MAX: Duration = Duration::from_secs(1800);
/// Size limit of a device code, which the caller carries in its encrypted state.
const DEVICE_CODE_BYTES_MAX: usize = 2048;
pub(super) const DEVICE_GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";
const ENDPOINT: Endpoint = Endpoint::DeviceAuthorization;

/// A device flow that waits for the person's approval.
pub struct DeviceAuthorization {
    /// The credential for polling. The caller must encrypt it.
    pub device_code: String,
    /// The PKCE verifier for the polls. The caller must encrypt it.
    pub verifier: String,
    /// The code that the person enters at `verification_uri`.
    pub user_code: String,
    pub verification_uri: String,
    /// The minimum time between polls.
    pub interval: Duration,
    pub expires_in: Duration,
}

/// The result of one poll.
#[derive(Debug, PartialEq, Eq)]
pub enum DevicePoll {
    Pending,
    /// The approval is pending, and the client must poll less often.
    SlowDown,
    Approved(Person),
}

impl Oidc {
    /// Requests a device code and a user code from the provider.
    pub async fn start_device_flow(
        &self,
        method: &Name,
        settings: &Settings,
    ) -> Result<DeviceAuthorization, OidcError> {
        check_enabled(settings)?;
        let connection = self.connect(method, settings).await?;
        connection.check_device_endpoint()?;

        // RFC 8628 has no PKCE, but Keycloak can require it. Other providers ignore unknown parameters.
        let verifier = self.random_text();
        let response = connection.request_device_code(&verifier).await?;
        Ok(DeviceAuthorization::parse(&response, &connection.metadata, verifier)?)
    }

    /// Queries the provider once for the person's approval. `now` is called after the provider has responded.
    pub async fn poll_device_flow(
        &self,
        method: &Name,
        settings: &Settings,
        device_code: &str,
        verifier: &str,
        now: impl FnOnce() -> Timestamp,
    ) -> Result<DevicePoll, OidcError> {
        check_enabled(settings)?;
        let connection = self.connect(method, settings).await?;

        let grant = [("grant_type", DEVICE_GRANT), ("device_code", device_code), ("code_verifier", verifier)];

        match connection.request_tokens(&grant).await {
            // The device code is spent.
            Ok(tokens) => connection.identify(&tokens, None, now).await.map(DevicePoll::Approved).map_err(abort),
            Err(ProviderError::Rejected { error, .. }) if error.code == ErrorCode::AuthorizationPending => {
                Ok(DevicePoll::Pending)
            }
            Err(ProviderError::Rejected { error, .. }) if error.code == ErrorCode::SlowDown => Ok(DevicePoll::SlowDown),
            Err(ProviderError::Status { status: 429, .. }) => Ok(DevicePoll::SlowDown),
            // A client must stop polling after any other OAuth error (RFC 8628 section 3.5).
            Err(error @ (ProviderError::Rejected { .. } | ProviderError::Status { status: 400 | 401, .. })) => {
                Err(abort(classify_token_error(error)))
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Connection<'_> {
    pub(super) fn check_device_endpoint(&self) -> Result<(), OidcError> {
        if !self.metadata.has(ENDPOINT) {
            return Err(RequestFault::DeviceFlowUnsupported.into());
        }
        self.metadata.url(ENDPOINT)?;
        Ok(())
    }

    /// Sends the credentials in the form if the provider offers that, because some providers ignore the header at this
    /// endpoint. Others accept only the client's registered method, so a refusal is retried with the header.
    async fn request_device_code(&self, verifier: &str) -> Result<Value, ProviderError> {
        let parameters = self.settings.request_parameters(verifier);
        let parameters: Vec<_> = parameters.iter().map(|(name, value)| (*name, value.as_str())).collect();

        if self.metadata.offers_post {
            let may_retry = self.metadata.offers_basic && self.settings.secret.is_some();
            match self.post(ENDPOINT, &parameters, SecretLocation::Form).await {
                Err(ProviderError::Rejected { error, .. }) if may_retry && error.code == ErrorCode::InvalidClient => {}
                result => return result,
            }
        }
        self.post(ENDPOINT, &parameters, SecretLocation::BasicHeader).await
    }
}

impl DeviceAuthorization {
    pub(super) fn parse(
        response: &Value,
        metadata: &ProviderMetadata,
        verifier: String,
    ) -> Result<Self, ProviderError> {
        let invalid = |field| ProviderError::Field { endpoint: ENDPOINT, field };

        let device_code = required_text(ENDPOINT, response, "device_code")?;
        if device_code.len() > DEVICE_CODE_BYTES_MAX {
            return Err(invalid("device_code"));
        }

        // Google uses the field name from a draft of the RFC.
        let uri = printable_text(response.get("verification_uri").unwrap_or(&response["verification_url"]));
        let uri = uri.and_then(|uri| metadata.parse_url(uri).ok()).ok_or_else(|| invalid("verification_uri"))?;

        Ok(Self {
            device_code: device_code.into(),
            verifier,
            user_code: printable_text(&response["user_code"]).ok_or_else(|| invalid("user_code"))?.into(),
            verification_uri: uri.into(),
            interval: positive_seconds(&response["interval"]).unwrap_or(DEFAULT_INTERVAL).min(INTERVAL_MAX),
            expires_in: positive_seconds(&response["expires_in"]).unwrap_or(DEFAULT_LIFETIME).min(LIFETIME_MAX),
        })
    }
}

fn abort(error: OidcError) -> OidcError {
    match error {
        OidcError::Unavailable(error) => OidcError::Aborted(error),
        other => other,
    }
}

const fn check_enabled(settings: &Settings) -> Result<(), RequestFault> {
    if settings.allows_device_flow() { Ok(()) } else { Err(RequestFault::DeviceFlowDisabled) }
}

/// Reads a number of seconds, which some providers send as a string.
fn positive_seconds(value: &Value) -> Option<Duration> {
    let seconds = value.as_u64().or_else(|| value.as_str()?.parse().ok())?;
    (seconds > 0).then(|| Duration::from_secs(seconds))
}
