//! Sends requests over HTTP or HTTPS. The client limits response sizes, and uses neither proxies nor redirects.

use std::{sync::Arc, time::Duration};

use reqwest::{
    StatusCode,
    header::{CONTENT_TYPE, HeaderMap},
    redirect::Policy,
};
use serde::de::DeserializeOwned;

use crate::{
    Operation, Request, Response,
    endpoints::POLL_OIDC_DEVICE,
    error_reason::{ERROR_REASON, ErrorReason},
    header, oidc,
};

/// Time limit for connecting, after which the server counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes of an error response that are kept.
const ERROR_TEXT_BYTES_MAX: usize = 2048;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
    #[error("no response from the server")]
    Transport(#[source] reqwest::Error),
    #[error("the server rejected the request with status {}: {}", .0.status, .0.text)]
    Refused(Box<Refusal>),
    /// The server has recorded the request, but has not carried it out yet. The response may give the reason.
    #[error("{}", .0.as_deref().unwrap_or("the request was accepted but has not been carried out yet"))]
    Pending(Option<String>),
    #[error("the response exceeds the limit of {bytes_max} bytes")]
    ResponseTooLarge { bytes_max: usize },
    #[error("cannot parse the response")]
    InvalidResponse(#[from] serde_json::Error),
}

impl From<reqwest::Error> for ClientError {
    fn from(error: reqwest::Error) -> Self {
        Self::Transport(error.without_url())
    }
}

/// An error response.
#[derive(Debug)]
pub struct Refusal {
    pub status: u16,
    /// The stable error code. A load balancer's response has none.
    pub code: Option<String>,
    pub reason: Option<ErrorReason>,
    pub text: String,
    pub request_id: Option<String>,
    /// The namespaces that a refused sign-in could choose.
    pub namespace_choices: Vec<String>,
}

impl Refusal {
    fn new(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let text = match String::from_utf8_lossy(truncated(body)).trim() {
            "" => status.canonical_reason().unwrap_or("no reason given").to_owned(),
            text => replace_control_characters(text),
        };

        let status = status.as_u16();
        let reason = headers.get(ERROR_REASON).and_then(|value| ErrorReason::from_header(value.as_bytes()));
        let value = |name| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        Self {
            status,
            code: value(header::ERROR_CODE),
            reason,
            text,
            request_id: value(header::REQUEST_ID),
            namespace_choices: oidc::namespace_choices(headers),
        }
    }
}

/// A client for one server or agent. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    address: String,
    token: Option<String>,
}

impl Client {
    /// Creates a client for an address such as `https://host:8501`. It trusts only the CAs in `roots`.
    pub fn new(address: &str, roots: rustls::RootCertStore) -> Result<Self, ClientError> {
        let tls = Self::tls_builder(roots)?.with_no_client_auth();
        let http = Self::http_builder(tls).build()?;
        Ok(Self::from_http(http, address))
    }

    /// Creates a client from an HTTP client that was built with [`Self::http_builder`].
    pub fn from_http(http: reqwest::Client, address: &str) -> Self {
        Self { http, address: address.trim_end_matches('/').into(), token: None }
    }

    /// Starts a TLS configuration that uses aws-lc-rs and trusts only `roots`.
    pub fn tls_builder(
        roots: rustls::RootCertStore,
    ) -> Result<rustls::ConfigBuilder<rustls::ClientConfig, rustls::client::WantsClientCert>, rustls::Error> {
        let builder =
            rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots))
    }

    pub fn http_builder(tls: rustls::ClientConfig) -> reqwest::ClientBuilder {
        // A proxy would see the token, and a redirect would leak it to another host.
        let builder = reqwest::Client::builder().no_proxy().redirect(Policy::none());
        builder.tls_backend_preconfigured(tls).connect_timeout(CONNECT_TIMEOUT)
    }

    /// Sets the secret of the ACL token that every request presents.
    #[must_use]
    pub fn with_token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    /// Sends a request, and decodes its JSON response.
    pub async fn send<R: DeserializeOwned>(&self, request: Request<R>) -> Result<Response<R>, ClientError> {
        Ok(self.send_raw(request).await?.decode()?)
    }

    /// Sends a request, and does not decode its response.
    pub async fn send_raw<R>(&self, request: Request<R>) -> Result<Response<()>, ClientError> {
        let request = request.header(header::TOKEN, self.token.clone());
        let url = format!("{}{}", self.address, request.target());

        let mut builder = self.http.request(request.operation.method.clone(), url).timeout(request.timeout);
        if let Some(body) = request.body {
            builder = builder.body(body);
            if request.headers.iter().all(|(name, _)| CONTENT_TYPE != *name) {
                builder = builder.header(CONTENT_TYPE, "application/json");
            }
        }
        for (name, value) in request.headers {
            builder = builder.header(name, value);
        }

        execute(builder, request.operation, request.response_bytes_max).await
    }
}

async fn execute(
    request: reqwest::RequestBuilder,
    operation: &Operation,
    bytes_max: usize,
) -> Result<Response<()>, ClientError> {
    let mut response = request.send().await?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(ClientError::ResponseTooLarge { bytes_max });
        }
        body.extend_from_slice(&chunk);
    }

    match response.status() {
        // The response type of a device poll includes the pending case.
        StatusCode::ACCEPTED if operation.name != POLL_OIDC_DEVICE.operation.name => {
            let reason = serde_json::from_slice::<String>(truncated(&body)).ok();
            Err(ClientError::Pending(reason.as_deref().map(replace_control_characters)))
        }
        status if status.is_success() => Ok(Response::new(std::mem::take(response.headers_mut()), body)),
        status => Err(ClientError::Refused(Box::new(Refusal::new(status, response.headers(), &body)))),
    }
}

fn truncated(body: &[u8]) -> &[u8] {
    &body[..body.len().min(ERROR_TEXT_BYTES_MAX)]
}

/// Replaces control characters with spaces so that they cannot reach a terminal. Newlines are kept, because some error
/// responses include YAML to apply.
fn replace_control_characters(text: &str) -> String {
    text.chars().map(|character| if character.is_control() && character != '\n' { ' ' } else { character }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_keeps_its_lines_and_has_no_control_characters() {
        let refusal = Refusal::new(StatusCode::FORBIDDEN, &HeaderMap::new(), b"rules:\n- verbs: [get]\x1b[2J");
        assert_eq!(refusal.text, "rules:\n- verbs: [get] [2J");
    }
}
