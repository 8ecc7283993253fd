//! Logs in with the token that a platform has issued to the agent's pod.

use std::{path::Path, time::Duration};

use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use carrack_authority::cluster::agent::SIDECAR_META_KEY;
use carrack_base::{identifiers::parse_uuid, input_file::read_text, jwt::platform_token::TOKEN_BYTES_MAX};
use carrack_client::error_reason::{ERROR_REASON, ErrorReason};
use carrack_http::{
    error::HttpError,
    forwarding::message::{ForwardedRequest, ForwardedResponse},
};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{Callers, IdentityError, LOGIN_TIMEOUT};
use crate::http::forwarded_request::send_to_server;

/// The reason why a login with the platform's token has failed.
pub(super) enum LoginFailure {
    Refused(String),
    /// A server has responded that it cannot have the token reviewed.
    PlatformUnavailable(String),
    Unavailable(String),
}

impl From<LoginFailure> for IdentityError {
    fn from(failure: LoginFailure) -> Self {
        match failure {
            LoginFailure::Refused(reason) => Self::Denied(reason),
            LoginFailure::PlatformUnavailable(reason) | LoginFailure::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

/// Reads the file for each login, because the platform rotates the token.
pub(super) async fn read_token(file: &Path) -> Result<String, IdentityError> {
    match read_text(file, TOKEN_BYTES_MAX).await {
        Ok(text) => Ok(text.trim().into()),
        Err(error) => {
            Err(IdentityError::Unavailable(format!("cannot read the platform token from {}: {error}", file.display())))
        }
    }
}

impl Callers {
    pub(super) async fn log_in_with_platform_token(
        &self,
        method: &str,
        token: &str,
        timeout: Duration,
    ) -> Result<Uuid, LoginFailure> {
        let mut body = json!({ "AuthMethod": method, "BearerToken": token });
        if self.sidecar.is_some() {
            body["Meta"] = json!({ SIDECAR_META_KEY: "true" });
        }

        let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let response = self.post("/v1/acl/login", content_type, body.to_string(), timeout).await.map_err(|error| {
            LoginFailure::Unavailable(format!(
                "cannot log in, which needs a server and the platform of the auth method `{method}`: {error}"
            ))
        })?;
        read_login_response(&response)
    }

    /// Deletes a login token. Returns whether it is known to be gone.
    pub(super) async fn log_out(&self, secret: Uuid) -> bool {
        let bearer = HeaderValue::try_from(format!("Bearer {secret}")).expect("a UUID is a valid header value");
        let response = self.post("/v1/acl/logout", (header::AUTHORIZATION, bearer), String::new(), LOGIN_TIMEOUT).await;

        response.is_ok_and(|response| matches!(response.status, StatusCode::OK | StatusCode::FORBIDDEN))
    }

    async fn post(
        &self,
        path: &str,
        header: (HeaderName, HeaderValue),
        body: String,
        timeout: Duration,
    ) -> Result<ForwardedResponse, HttpError> {
        let request = ForwardedRequest {
            method: Method::POST,
            path_and_query: path.into(),
            headers: vec![header],
            body: body.into(),
            caller: None,
        };
        send_to_server(&self.link, &self.state_cache, request, timeout).await
    }
}

fn read_login_response(response: &ForwardedResponse) -> Result<Uuid, LoginFailure> {
    let status = response.status;
    let text = String::from_utf8_lossy(&response.body).into_owned();

    if status == StatusCode::OK {
        let body = serde_json::from_str::<Value>(&text);
        let secret = body.ok().and_then(|body| parse_uuid(body["SecretID"].as_str()?));
        return secret.ok_or_else(|| LoginFailure::Unavailable("the server's login response cannot be read".into()));
    }
    if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS {
        return Err(LoginFailure::Refused(text));
    }

    let reason = response.headers.iter().find(|(name, _)| name == ERROR_REASON).map(|(_, value)| value.as_bytes());
    if reason.and_then(ErrorReason::from_header) == Some(ErrorReason::PlatformUnavailable) {
        return Err(LoginFailure::PlatformUnavailable(text));
    }
    Err(LoginFailure::Unavailable(text))
}
