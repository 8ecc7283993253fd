//! A minimal client for a server's HTTP API, comparable to `curl`.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use serde_json::Value;
use tokio::runtime::Runtime;

/// Request timeout. It is shorter than the timeout of `wait::until`, which leaves time for a retry.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The headers as name and value pairs, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: String,
}

impl HttpResponse {
    /// Returns the value of the first header called `name`.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// Panics if the body is not JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in {}: {}", self.status, self.body))
    }
}

/// A client of the HTTP API of one server.
#[derive(Clone, Debug)]
pub struct Http {
    client: reqwest::Client,
    base: String,
    token: Option<String>,
    headers: Vec<(String, String)>,
}

impl Http {
    /// Creates a client for the server at `address`, without an ACL token.
    ///
    /// # Panics
    /// Panics if the client cannot be built.
    pub fn new(address: SocketAddr) -> Self {
        Self::for_url(format!("http://{address}"), rustls::RootCertStore::empty())
    }

    pub(crate) fn for_url(base: String, roots: rustls::RootCertStore) -> Self {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.expect("TLS 1.3 is unsupported").with_root_certificates(roots);

        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.with_no_client_auth())
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(TIMEOUT)
            .build();
        let client = client.expect("failed to build the HTTP client");

        Self { client, base, token: None, headers: Vec::new() }
    }

    /// Returns a copy of the client that sends this ACL token.
    pub fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.into()), ..self.clone() }
    }

    /// Returns the client's ACL token.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Returns a copy of the client that adds this header to every request.
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name.into(), value.into()));
        client
    }

    /// Sends a request and blocks until the response arrives. Must not be called from async code.
    pub fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Result<HttpResponse, String> {
        runtime().block_on(self.send_async(method, path, body))
    }

    /// Sends a request. An error means that no response arrived.
    pub async fn send_async(&self, method: &str, path: &str, body: Option<&Value>) -> Result<HttpResponse, String> {
        let method = method.parse().map_err(|error| format!("{error}"))?;
        let request = self.client.request(method, format!("{}{path}", self.base));
        self.execute(if let Some(body) = body { request.json(body) } else { request }).await
    }

    /// Posts a form whose fields are already URL-encoded.
    pub fn post_form(&self, path: &str, form: &str) -> Result<HttpResponse, String> {
        self.post(path, "application/x-www-form-urlencoded", form)
    }

    /// Posts a body with this media type.
    pub fn post(&self, path: &str, media_type: &str, body: &str) -> Result<HttpResponse, String> {
        let request = self.client.post(format!("{}{path}", self.base)).body(body.to_owned());
        runtime().block_on(self.execute(request.header("content-type", media_type)))
    }

    async fn execute(&self, mut request: reqwest::RequestBuilder) -> Result<HttpResponse, String> {
        if let Some(token) = &self.token {
            request = request.header("X-Consul-Token", token);
        }
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }

        let response = request.send().await.map_err(|error| format!("{error:?}"))?;
        let status = response.status().as_u16();
        let header = |(name, value): (&reqwest::header::HeaderName, &reqwest::header::HeaderValue)| {
            (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        let headers = response.headers().iter().map(header).collect();
        let body = response.text().await.map_err(|error| format!("{error:?}"))?;
        Ok(HttpResponse { status, headers, body })
    }

    /// Sends a GET request and parses the JSON body. Any status other than 200 is an error that includes the response.
    pub fn read(&self, path: &str) -> Result<Value, String> {
        let response = self.send("GET", path, None)?;
        match response.status {
            200 => serde_json::from_str(&response.body).map_err(|error| format!("{path}: {error}")),
            status => Err(format!("{path}: {status} {}", response.body)),
        }
    }
}

/// Sends a GET request, and returns the response whatever its status. Panics if no response arrives.
#[track_caller]
pub fn get(client: &Http, path: &str) -> HttpResponse {
    client.send("GET", path, None).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Sends a PUT request, and asserts that its status is 200.
#[track_caller]
pub fn put(client: &Http, path: &str, body: &Value) -> HttpResponse {
    let response = client.send("PUT", path, Some(body)).expect("the HTTP request failed");
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    response
}

/// Returns the ID under which the audit log records the request.
pub fn request_id(response: &HttpResponse) -> &str {
    response.header("x-carrack-request-id").expect("the response has no request ID")
}

/// Returns the runtime that synchronous tests use for async calls.
pub fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| Runtime::new().expect("failed to create a runtime"))
}
