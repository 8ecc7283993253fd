//! Sends in-process requests to the HTTP API, with the user's token, address and request ID.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    extract::ConnectInfo,
    http::{self, Extensions, StatusCode},
};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_base::tls::peer::ConnectionSlot;
use carrack_client::{
    Endpoint, Request, Response, acl::PermissionCheck, endpoints::CHECK_PERMISSIONS, header, warning::WarningCode,
};
use carrack_http::request::source::RequestSource;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tower::ServiceExt;
use uuid::Uuid;

use crate::{
    Ui,
    browser::BrowserRequest,
    limits::{Limit, Limits},
};

/// A page shows an error for a server or datacenter that does not respond within this time, and renders the rest.
const READ_TIMEOUT: Duration = Duration::from_millis(2500);
/// The limit for a response that itself waits for other servers, and reports those that are unreachable. A diagnosis
/// waits 8 s for another datacenter, and `ui.js` gives up on a page after 10 s.
const GATHER_TIMEOUT: Duration = Duration::from_millis(9500);
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The API's limit for one request.
const CHECKS_PER_REQUEST: usize = 64;

pub(crate) type Query<'a> = [(&'static str, &'a str)];

/// An error to show to the user.
#[derive(Clone, Debug)]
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
    token: Option<Uuid>,
    /// Every read adds its omissions, so that no page can present a filtered list as complete.
    pub(crate) limits: Limits,
    /// Whether a read has listed traffic from which a limit has dropped pairs.
    pub(crate) is_traffic_incomplete: AtomicBool,
}

impl<'a> Api<'a> {
    pub(crate) fn new(ui: &'a Ui, request: &BrowserRequest, token: Uuid) -> Self {
        Self { token: Some(token), ..Self::anonymous(ui, request) }
    }

    /// Creates a client for a visitor who has not signed in.
    pub(crate) fn anonymous(ui: &'a Ui, request: &BrowserRequest) -> Self {
        fn copy<T: Clone + Send + Sync + 'static>(from: &Extensions, to: &mut Extensions) {
            if let Some(value) = from.get::<T>() {
                to.insert(value.clone());
            }
        }

        // The other extensions hold the path variables of the UI's own route.
        let mut extensions = Extensions::new();
        for copy in [copy::<ConnectInfo<SocketAddr>>, copy::<ConnectionSlot>, copy::<RequestSource>] {
            copy(&request.parts.extensions, &mut extensions);
        }

        Self {
            router: &ui.api,
            extensions,
            token: None,
            limits: Limits::default(),
            is_traffic_incomplete: AtomicBool::new(false),
        }
    }

    /// Sends a request, and returns the response if it is successful.
    pub(crate) async fn send(&self, request: http::Request<Body>) -> Result<Response<()>, Failure> {
        require_success(self.exchange(request).await?)
    }

    /// Sends a request, and returns the response whatever its status.
    pub(crate) async fn exchange(&self, mut request: http::Request<Body>) -> Result<http::Response<Bytes>, Failure> {
        if let Some(token) = self.token {
            request.headers_mut().insert(header::TOKEN, token.to_string().try_into().map_err(Failure::internal)?);
        }
        *request.extensions_mut() = self.extensions.clone();

        let Ok(response) = self.router.clone().oneshot(request).await;
        let (head, body) = response.into_parts();
        let bytes = to_bytes(body, RESPONSE_BYTES_MAX).await.map_err(Failure::internal)?;
        Ok(http::Response::from_parts(head, bytes))
    }

    /// Sends a request, and decodes its response.
    pub(crate) async fn call<R: DeserializeOwned>(&self, request: Request<R>) -> Result<R, Failure> {
        Ok(self.send(encode(request, &[])?).await?.decode()?.value)
    }

    /// Reads the server's local state, so that pages also work without a quorum.
    pub(crate) async fn read<R>(&self, request: Request<R>, query: &Query<'_>) -> Result<Response<()>, Failure> {
        self.read_within(READ_TIMEOUT, request, query).await
    }

    async fn read_within<R>(
        &self,
        limit: Duration,
        request: Request<R>,
        query: &Query<'_>,
    ) -> Result<Response<()>, Failure> {
        let response = self.read_local_state(limit, request, query).await?;
        for omission in response.omissions() {
            self.limits.add(Limit::Filtered(omission));
        }
        if response.header_warnings().iter().any(|warning| warning.code == WarningCode::IncompleteTraffic) {
            self.is_traffic_incomplete.store(true, Ordering::Relaxed);
        }
        Ok(response)
    }

    /// Like [`Self::get`], for a list that the page does not show. Its omissions do not limit the page.
    pub(crate) async fn look_up<R: DeserializeOwned>(
        &self,
        endpoint: &'static Endpoint<(), R>,
        query: &Query<'_>,
    ) -> Result<R, Failure> {
        Ok(self.read_local_state(READ_TIMEOUT, endpoint.request(), query).await?.decode()?.value)
    }

    async fn read_local_state<R>(
        &self,
        limit: Duration,
        request: Request<R>,
        query: &Query<'_>,
    ) -> Result<Response<()>, Failure> {
        self.send_within(limit, encode(request.flag("stale", true), query)?).await
    }

    /// Reads after this server has applied every committed write. Needs a quorum.
    pub(crate) async fn read_consistent<R: DeserializeOwned>(&self, request: Request<R>) -> Result<R, Failure> {
        Ok(self.send_within(READ_TIMEOUT, encode(request.flag("consistent", true), &[])?).await?.decode()?.value)
    }

    async fn send_within(&self, limit: Duration, request: http::Request<Body>) -> Result<Response<()>, Failure> {
        let response = timeout(limit, self.send(request)).await;
        response.map_err(|_| Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the request got no response in time"))?
    }

    /// Like [`Self::read`], and decodes the response.
    pub(crate) async fn get<R: DeserializeOwned>(
        &self,
        endpoint: &'static Endpoint<(), R>,
        query: &Query<'_>,
    ) -> Result<R, Failure> {
        Ok(self.read(endpoint.request(), query).await?.decode()?.value)
    }

    /// Like [`Self::get`], for an endpoint that collects its response from other servers or datacenters.
    pub(crate) async fn gather<R: DeserializeOwned>(
        &self,
        endpoint: &'static Endpoint<(), R>,
        query: &Query<'_>,
    ) -> Result<R, Failure> {
        Ok(self.read_within(GATHER_TIMEOUT, endpoint.request(), query).await?.decode()?.value)
    }

    /// Returns whether the token passes each check.
    pub(crate) async fn check(&self, checks: Vec<PermissionCheck>) -> Result<Vec<bool>, Failure> {
        let mut allowed = Vec::new();
        for batch in checks.chunks(CHECKS_PER_REQUEST) {
            let request =
                CHECK_PERMISSIONS.with_body(&batch.to_vec()).flag("stale", true).query("ns", DEFAULT_NAMESPACE);
            allowed.extend(self.call(request).await?.iter().map(|result| result.allow));
        }
        Ok(allowed)
    }
}

pub(crate) fn require_success(response: http::Response<Bytes>) -> Result<Response<()>, Failure> {
    let (head, bytes) = response.into_parts();
    if !head.status.is_success() {
        return Err(Failure::new(head.status, String::from_utf8_lossy(&bytes)));
    }

    Ok(Response::new(head.headers, bytes.into()))
}

/// Converts a request for the router, and adds the parameters in `query` that are not empty.
pub(crate) fn encode<R>(mut request: Request<R>, query: &Query<'_>) -> Result<http::Request<Body>, Failure> {
    let non_empty = query.iter().filter(|(_, value)| !value.is_empty());
    request.query.extend(non_empty.map(|(name, value)| (*name, (*value).into())));

    let builder = http::Request::builder().method(&request.operation.method).uri(request.target());
    builder.body(request.body.map_or_else(Body::empty, Body::from)).map_err(Failure::internal)
}

pub(crate) fn permission(resource: &str, access: &str, namespace: Option<&str>) -> PermissionCheck {
    let resource = resource.into();
    let access = access.into();
    let namespace = namespace.map(str::to_owned);
    PermissionCheck { resource, access, namespace, ..PermissionCheck::default() }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::internal(error)
    }
}
