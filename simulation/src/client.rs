//! An HTTP API client for simulated workloads. It connects either to servers over TLS or to the agent on its own host.
//! Every request has a deadline, and the client can reopen any connection.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use carrack_authority::x509::pem;
use carrack_base::{
    grpc_client::connect,
    network::Network,
    tls::{
        client::{Alpn, ClientDialer, ServerRoots},
        clock::TlsClock,
    },
};
use carrack_client::error_reason::{ERROR_REASON, ErrorReason};
use carrack_http::{error::ERROR_CODE, request::parameters::BOOTSTRAP_SECRET};
use carrack_ports::BoxedStream;
use carrack_server::acme;
use futures::{TryFutureExt, future::BoxFuture};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{HeaderMap, Request, client::conn::http1::SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tonic::{Status, transport::Channel};

use crate::{
    invariants::observations::{ClientEvent, Observation},
    world::{agent::HTTP_PORT, network::SimulatedNetwork, shared::RunContext},
};

/// The port of the HTTP API with TLS.
pub const HTTPS_PORT: u16 = 8501;
/// The maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The way a client connects: to a server over TLS, or to the local agent over loopback.
enum ClientTransport {
    /// Connects to a server over TLS.
    Tls(ClientDialer),
    /// Connects to the agent on the client's own host.
    Loopback,
}

/// An HTTP API client that keeps one connection per host.
pub struct Client {
    transport: ClientTransport,
    token: Option<String>,
    bootstrap_secret: Option<String>,
    shared: Arc<RunContext>,
    connections: BTreeMap<String, SendRequest<Full<Bytes>>>,
}

/// A response from the HTTP API.
#[derive(Clone, Debug)]
pub struct ApiResponse {
    /// The HTTP status.
    pub status: u16,
    /// `X-Carrack-Error-Code`; empty if the response has none.
    pub code: String,
    /// `X-Carrack-Error-Reason`.
    pub reason: Option<ErrorReason>,
    /// `X-Consul-Index`.
    pub index: Option<u64>,
    /// Whether an agent served the response from its cache.
    pub is_cached: bool,
    pub headers: HeaderMap,
    /// The HTTP body.
    pub body: Bytes,
}

impl ApiResponse {
    /// Returns whether the status is 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Parses the body as JSON. Returns `Value::Null` if the body is not valid JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Returns the first 200 characters of the body.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).chars().take(200).collect()
    }

    /// Returns whether the server reported that the write may or may not have been committed.
    pub fn is_unknown(&self) -> bool {
        self.code == "outcome_unknown"
    }
}

/// The reason why a request got no response. Unless the request was never sent, it may still have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestFailure {
    /// The request was never sent.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have reached the server, but the client received no response.
    #[error("no response: {0}")]
    NoAnswer(String),
}

/// A request to the HTTP API, with its timeout.
#[derive(Clone, Debug)]
pub struct ApiRequest<'a> {
    /// The HTTP method.
    pub method: &'a str,
    /// The path, including the query string.
    pub path: &'a str,
    /// The HTTP body.
    pub body: Option<Value>,
    /// The timeout for the whole request, including the time to connect.
    pub within: Duration,
}

impl Client {
    /// Creates a TLS client that trusts the datacenter's server CA.
    pub fn new(shared: &Arc<RunContext>, server_ca: &str, token: Option<String>) -> Self {
        Self {
            transport: ClientTransport::Tls(dialer(shared, server_ca)),
            token,
            bootstrap_secret: None,
            shared: shared.clone(),
            connections: BTreeMap::new(),
        }
    }

    /// Creates a client for the agent on the same host.
    pub fn for_agent(shared: &Arc<RunContext>, token: Option<String>) -> Self {
        Self {
            transport: ClientTransport::Loopback,
            token,
            bootstrap_secret: None,
            shared: shared.clone(),
            connections: BTreeMap::new(),
        }
    }

    /// Sets the ACL token for subsequent requests.
    pub fn set_token(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// Sets the bootstrap secret to send with subsequent requests. The secret authorizes the creation of the first
    /// management token.
    pub fn set_bootstrap_secret(&mut self, secret: Option<Vec<u8>>) {
        self.bootstrap_secret = secret.map(|secret| String::from_utf8_lossy(&secret).trim().to_owned());
    }

    /// Sends a request to `host`. The connection is reused for the next request.
    pub async fn call(&mut self, host: &str, call: ApiRequest<'_>) -> Result<ApiResponse, RequestFailure> {
        let body = call.body.as_ref().map(Value::to_string).unwrap_or_default();
        self.call_with(host, call, Bytes::from(body)).await
    }

    /// Like [`Self::call`], but sends the raw `body` instead of the request's JSON body.
    pub async fn call_with(
        &mut self,
        host: &str,
        call: ApiRequest<'_>,
        body: Bytes,
    ) -> Result<ApiResponse, RequestFailure> {
        let result = timeout(call.within, self.exchange(host, &call, body)).await;
        let result = result.unwrap_or_else(|_| Err(RequestFailure::NoAnswer("the request timed out".into())));

        if result.is_err() {
            self.connections.remove(host);
        }
        result
    }

    async fn exchange(
        &mut self,
        host: &str,
        call: &ApiRequest<'_>,
        body: Bytes,
    ) -> Result<ApiResponse, RequestFailure> {
        let name = if matches!(self.transport, ClientTransport::Loopback) { "localhost" } else { host };
        let mut request = Request::builder().method(call.method).uri(call.path).header("host", name);
        if let Some(token) = &self.token {
            request = request.header("X-Consul-Token", token);
        }
        if call.path.starts_with(acme::PREFIX) {
            request = request.header("content-type", "application/jose+json");
        }
        if let Some(secret) = &self.bootstrap_secret {
            request = request.header(BOOTSTRAP_SECRET, secret);
        }
        let request = request.body(Full::new(body)).map_err(|error| RequestFailure::NotSent(error.to_string()))?;

        let connection = self.connection(host).await?;
        let response =
            connection.send_request(request).await.map_err(|error| RequestFailure::NoAnswer(error.to_string()))?;

        let status = response.status().as_u16();
        let index = response.headers().get("X-Consul-Index").and_then(|index| index.to_str().ok()?.parse().ok());
        let code =
            response.headers().get(ERROR_CODE).and_then(|code| code.to_str().ok()).unwrap_or_default().to_owned();
        let reason = response.headers().get(ERROR_REASON);
        let reason = reason.and_then(|reason| ErrorReason::from_header(reason.as_bytes()));
        let is_cached = response.headers().get("X-Cache").is_some_and(|cache| cache == "HIT");
        let headers = response.headers().clone();

        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| RequestFailure::NoAnswer(error.to_string()))?.to_bytes();

        let what = format!("the response from {host} to {} {}", call.method, call.path);
        let scanned =
            if matches!(self.transport, ClientTransport::Loopback) { without_key(&body) } else { body.clone() };
        self.shared.observe(Observation::Client(ClientEvent::ResponseReceived { what, body: scanned }));

        Ok(ApiResponse { status, code, reason, index, is_cached, headers, body })
    }

    async fn stream(&self, host: &str) -> std::io::Result<BoxedStream> {
        match &self.transport {
            ClientTransport::Tls(original) => {
                let refreshed =
                    server_ca_if_outdated(&self.shared, host).map(|server_ca| dialer(&self.shared, &server_ca));
                Ok(Box::new(refreshed.as_ref().unwrap_or(original).dial(&format!("{host}:{HTTPS_PORT}")).await?))
            }
            ClientTransport::Loopback => SimulatedNetwork.connect(&format!("127.0.0.1:{HTTP_PORT}")).await,
        }
    }

    async fn connection(&mut self, host: &str) -> Result<&mut SendRequest<Full<Bytes>>, RequestFailure> {
        let is_open = match self.connections.get_mut(host) {
            Some(connection) => connection.ready().await.is_ok(),
            None => false,
        };

        if !is_open {
            let not_sent = |error: &dyn std::fmt::Display| RequestFailure::NotSent(error.to_string());
            let stream = self.stream(host).await.map_err(|error| not_sent(&error))?;
            let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
            let (connection, driver) = handshake.map_err(|error| not_sent(&error))?;
            tokio::spawn(async move { drop(driver.await) });
            self.connections.insert(host.to_owned(), connection);
        }

        self.connections.get_mut(host).ok_or_else(|| RequestFailure::NotSent("the connection is closed".into()))
    }
}

/// Returns the current server CA bundle if the client's original `server-ca.pem` is outdated. That file stays valid for
/// two replacements of the server CA (docs/operations/rotation.md), but not for a third. In a composed run, a datacenter
/// can return to any earlier server CA, so the operator always copies the file from the server.
fn server_ca_if_outdated(shared: &RunContext, host: &str) -> Option<String> {
    const REPLACEMENTS_MAX: u64 = 2;

    let applied = shared.servers.get(host)?.context()?.replica.state();
    let roots = applied.state.roots().server();
    let is_outdated = roots.activation() > 1 + REPLACEMENTS_MAX || shared.scenario.is_composed();
    is_outdated.then(|| pem::encode_certificates(roots.bundle().iter().map(|root| &root.material.certificate)))
}

fn dialer(shared: &RunContext, server_ca: &str) -> ClientDialer {
    let clock = shared.clock.clone();
    let roots = ServerRoots::from_pem(server_ca).expect("failed to parse the server CA bundle as PEM");
    ClientDialer::new(Arc::new(SimulatedNetwork), roots, &TlsClock::new(move || clock.now()), Alpn::Http1)
}

/// Removes the leaf's private key from an agent's response before the scan for leaked keys. It is the only key that the
/// response may contain.
fn without_key(body: &Bytes) -> Bytes {
    let Ok(Value::Object(mut response)) = serde_json::from_slice(body) else { return body.clone() };
    match response.remove("PrivateKeyPEM") {
        Some(_) => Value::Object(response).to_string().into(),
        None => body.clone(),
    }
}

/// Creates a gRPC channel over the connections that `dial` opens.
pub(crate) async fn channel<S, D>(dial: D) -> Result<Channel, Status>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    D: Fn() -> BoxFuture<'static, std::io::Result<S>> + Send + 'static,
{
    let dial = move || dial().map_ok(|stream| Box::new(stream) as BoxedStream);
    connect(|endpoint| endpoint, dial).await.map_err(|error| Status::unavailable(error.to_string()))
}
