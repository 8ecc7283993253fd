//! Sends in-process requests to the HTTP API, with the user's token, address and request ID.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    extract::ConnectInfo,
    http::{Extensions, Method, Request, Response, StatusCode},
};
use carrack_base::tls::peer::ConnectionSlot;
use carrack_daemon::audit::trail::RequestSource;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;
use tower::ServiceExt;
use uuid::Uuid;

use crate::{
    Ui,
    browser::{BrowserRequest, url},
};

/// A page shows an error for a server or datacenter that does not respond within this time, and renders the rest.
const READ_TIMEOUT: Duration = Duration::from_millis(2500);
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The limit of `POST /v1/acl/authorize`.
const CHECKS_PER_REQUEST: usize = 64;

pub(crate) type Query<'a> = [(&'a str, &'a str)];

/// An error to show to the user.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn forbidden(message: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub(crate) fn internal(error: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, format!("cannot build this page: {error}"))
    }
}

pub(crate) struct Api<'a> {
    router: &'a Router,
    extensions: Extensions,
    token: Uuid,
}

impl<'a> Api<'a> {
    pub(crate) fn new(ui: &'a Ui, request: &BrowserRequest, token: Uuid) -> Self {
        fn copy<T: Clone + Send + Sync + 'static>(from: &Extensions, to: &mut Extensions) {
            from.get::<T>().map(|value| to.insert(value.clone()));
        }
        // The other extensions hold the path variables of the UI's own route.
        let mut extensions = Extensions::new();
        for copy in [copy::<ConnectInfo<SocketAddr>>, copy::<ConnectionSlot>, copy::<RequestSource>] {
            copy(&request.parts.extensions, &mut extensions);
        }
        Self { router: &ui.api, extensions, token }
    }

    /// Sends a request, and returns the response if it is successful. A null `body` is omitted.
    pub(crate) async fn send(&self, method: Method, url: &str, body: &Value) -> Result<Response<Bytes>, Failure> {
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        let request = Request::builder().method(method).uri(url).header("x-consul-token", self.token.to_string());
        let mut request = request.body(body).map_err(Failure::internal)?;
        *request.extensions_mut() = self.extensions.clone();
        let Ok(response) = self.router.clone().oneshot(request).await;
        let (head, body) = response.into_parts();
        let bytes = to_bytes(body, RESPONSE_BYTES_MAX).await.map_err(Failure::internal)?;
        if !head.status.is_success() {
            return Err(Failure::new(head.status, String::from_utf8_lossy(&bytes)));
        }
        Ok(Response::from_parts(head, bytes))
    }

    /// Reads the server's local state, so that pages also work without a quorum.
    pub(crate) async fn read(&self, path: &str, query: &Query<'_>) -> Result<Response<Bytes>, Failure> {
        let url = url(path, query.iter().copied().chain([("stale", "true")]));
        let response = timeout(READ_TIMEOUT, self.send(Method::GET, &url, &Value::Null)).await;
        response.map_err(|_| Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the request got no response in time"))?
    }

    pub(crate) async fn bytes(&self, path: &str, query: &Query<'_>) -> Result<Bytes, Failure> {
        Ok(self.read(path, query).await?.into_body())
    }

    pub(crate) async fn get(&self, path: &str, query: &Query<'_>) -> Result<Value, Failure> {
        parse(&self.bytes(path, query).await?)
    }

    /// Returns whether the token passes each check. A check has the format of `POST /v1/acl/authorize`.
    pub(crate) async fn check(&self, checks: impl IntoIterator<Item = Value>) -> Result<Vec<bool>, Failure> {
        let (checks, mut allowed) = (Vec::from_iter(checks), Vec::new());
        for batch in checks.chunks(CHECKS_PER_REQUEST) {
            let response = self.send(Method::POST, "/v1/acl/authorize?stale&ns=default", &json!(batch)).await?;
            allowed.extend(parse::<Vec<Value>>(response.body())?.iter().map(|result| result["Allow"] == true));
        }
        Ok(allowed)
    }
}

pub(crate) fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Failure> {
    serde_json::from_slice(bytes).map_err(Failure::internal)
}

/// Returns a JSON string, or an empty string for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the items of a JSON array, or nothing for any other value.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
