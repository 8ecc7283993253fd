//! A datacenter of one server in this process, and requests to its routers without a network.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::ConnectInfo,
    http::{HeaderMap, Request, StatusCode},
};
use carrack_api::http::{ApiState, Listener, RouteKeys, router};
use carrack_base::config::{self, Layers, Purpose};
use carrack_server::ServerPorts;
use carrack_startup::{Server, StartMode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

/// How long a condition may take to come true on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest response body that a test reads.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A datacenter of one server, bootstrapped, with its routers.
pub(super) struct Datacenter {
    pub(super) server: Server,
    pub(super) api_state: Arc<ApiState>,
    pub(super) management: String,
    directory: TempDir,
}

/// A fully read response.
#[derive(Debug)]
pub(super) struct TestResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) text: String,
}

/// A request builder.
#[derive(Clone)]
pub(super) struct TestRequest<'a> {
    datacenter: &'a Datacenter,
    method: &'static str,
    path: String,
    token: Option<String>,
    body: Vec<u8>,
    peer: Option<SocketAddr>,
    listener: Listener,
    headers: Vec<(&'static str, String)>,
}

impl Datacenter {
    /// Starts the server, waits until it can issue certificates, and bootstraps the ACL system.
    pub(super) async fn begin() -> Self {
        let mut datacenter = Self::begin_without_tokens().await;
        let token = datacenter.put("/v1/acl/bootstrap").ok().await;
        datacenter.management = token["SecretID"].as_str().unwrap().to_owned();
        datacenter
    }

    /// Like `begin`, without bootstrapping the ACL system.
    pub(super) async fn begin_without_tokens() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let flags = BTreeMap::from([
            ("data_dir", directory.path().join("a").display().to_string()),
            ("node_name", "a".to_owned()),
            ("trust_domain", "test.carrack".to_owned()),
            ("without_recovery", "true".to_owned()),
            ("listen.address", "127.0.0.1".to_owned()),
            ("listen.wan", "off".to_owned()),
            ("listen.http", "off".to_owned()),
            ("listen.https", "off".to_owned()),
        ]);
        let layers = Layers { file: None, environment: BTreeMap::new(), flags, ..Layers::default() };
        let mut config = config::load(&layers, Purpose::Bootstrap).unwrap().config;
        // Any free port will do, because nothing connects to these listeners.
        for address in [&mut config.listen.raft, &mut config.listen.grpc] {
            address.set_port(0);
        }

        // Runtime shutdown drops the server's tasks one by one. That must not exit the shared test process.
        let fatal = std::sync::Arc::new(|reason: &str| tracing::error!("the server cannot go on: {reason}"));
        let ports = ServerPorts { fatal, ..ServerPorts::for_host().unwrap() };
        let server = Server::start(config, StartMode::Bootstrap, ports).await.unwrap();

        let api_state = ApiState::new(server.context().clone(), RouteKeys::new(server.keys()));
        let datacenter = Self { server, api_state, management: String::new(), directory };
        datacenter.until(|datacenter| datacenter.server.context().issuance.service.issuer().is_some()).await;
        datacenter
    }

    /// The server's data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.directory.path().join("a")
    }

    /// Waits until a condition holds.
    pub(super) async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !condition(self) {
            assert!(Instant::now() < deadline, "task errors: {:?}", self.server.context().status.task_errors.list());
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) fn get(&self, path: &str) -> TestRequest<'_> {
        self.ask("GET", path)
    }

    pub(super) fn put(&self, path: &str) -> TestRequest<'_> {
        self.ask("PUT", path)
    }

    pub(super) fn delete(&self, path: &str) -> TestRequest<'_> {
        self.ask("DELETE", path)
    }

    pub(super) fn ask(&self, method: &'static str, path: &str) -> TestRequest<'_> {
        TestRequest {
            datacenter: self,
            method,
            path: path.to_owned(),
            token: None,
            body: Vec::new(),
            peer: Some("127.0.0.1:4000".parse().unwrap()),
            listener: Listener::LoopbackHttp,
            headers: Vec::new(),
        }
    }

    /// The secret of a new token for a service, and its accessor id.
    pub(super) async fn service_token(&self, service: &str) -> (String, String) {
        let body = json!({ "ServiceIdentities": [{ "ServiceName": service }] });
        let token = self.put("/v1/acl/token").managed().json(&body).ok().await;
        (token["SecretID"].as_str().unwrap().to_owned(), token["AccessorID"].as_str().unwrap().to_owned())
    }

    /// The secret of a new token with one policy of these rules.
    pub(super) async fn token_with_rules(&self, name: &str, rules: &str) -> String {
        let policy = json!({ "Name": name, "Rules": rules });
        self.put("/v1/acl/policy").managed().json(&policy).ok().await;
        let token = self.put("/v1/acl/token").managed().json(&json!({ "Policies": [{ "Name": name }] })).ok().await;
        token["SecretID"].as_str().unwrap().to_owned()
    }
}

impl TestRequest<'_> {
    pub(super) fn managed(self) -> Self {
        let secret = self.datacenter.management.clone();
        self.token(&secret)
    }

    pub(super) fn token(mut self, secret: &str) -> Self {
        self.token = Some(secret.to_owned());
        self
    }

    pub(super) fn json(self, body: &Value) -> Self {
        let body = body.to_string();
        self.body(body)
    }

    pub(super) fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub(super) fn from(mut self, peer: Option<&str>, listener: Listener) -> Self {
        self.peer = peer.map(|peer| peer.parse().unwrap());
        self.listener = listener;
        self
    }

    /// Sends the request and reads the whole response.
    pub(super) async fn send(self) -> TestResponse {
        let mut request = Request::builder().method(self.method).uri(&self.path);
        if let Some(token) = &self.token {
            request = request.header("X-Consul-Token", token);
        }
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let mut request = request.body(Body::from(self.body)).unwrap();
        if let Some(peer) = self.peer {
            request.extensions_mut().insert(ConnectInfo(peer));
        }

        let router: Router = router(&self.datacenter.api_state, self.listener);
        let response = timeout(WAIT_TIMEOUT, router.oneshot(request)).await.expect("the request timed out").unwrap();

        let (parts, body) = response.into_parts();
        let bytes = to_bytes(body, RESPONSE_BYTES_MAX).await.unwrap();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        TestResponse { status: parts.status, headers: parts.headers, text }
    }

    /// Sends the request and expects status 200, with a JSON or empty body.
    pub(super) async fn ok(self) -> Value {
        self.expect(200).await.json()
    }

    /// Sends the request and expects `status`.
    pub(super) async fn expect(self, status: u16) -> TestResponse {
        let request_line = format!("{} {}", self.method, self.path);
        let response = self.send().await;
        assert_eq!(response.status.as_u16(), status, "{request_line}: {}", response.text);
        response
    }
}

impl TestResponse {
    /// The error message. The Vault API wraps it in JSON.
    pub(super) fn sentence(&self) -> String {
        let errors = serde_json::from_str::<Value>(&self.text).ok().map(|body| body["errors"][0].clone());
        errors.and_then(|sentence| sentence.as_str().map(str::to_owned)).unwrap_or_else(|| self.text.clone())
    }

    pub(super) fn json(&self) -> Value {
        if self.text.is_empty() { Value::Null } else { serde_json::from_str(&self.text).unwrap() }
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map(|value| value.to_str().unwrap()).unwrap_or_default()
    }

    pub(super) fn code(&self) -> &str {
        self.header("x-carrack-error-code")
    }

    /// The reason header.
    pub(super) fn reason(&self) -> &str {
        self.header("x-carrack-error-reason")
    }

    /// Checks the error code, and that the message contains `fragment`.
    #[track_caller]
    pub(super) fn assert_error(&self, code: &str, fragment: &str) {
        assert!(self.code() == code && self.text.contains(fragment), "{}: {}", self.code(), self.text);
    }

    pub(super) fn index(&self) -> u64 {
        self.header("x-consul-index").parse().unwrap()
    }
}
