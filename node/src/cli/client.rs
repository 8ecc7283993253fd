//! The CLI's JSON client for the HTTP API. It limits response sizes, trusts only the configured CAs, and names the
//! failed request in its errors.

pub mod connection;
mod server_name;

use std::{
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime},
};

use carrack_api::http::{
    error::ERROR_CODE,
    response::{CONTENT_HASH, REQUEST_ID},
};
use carrack_authority::{
    spiffe::{DEFAULT_NAMESPACE, Name},
    x509::pem::CERTIFICATE,
};
use carrack_base::system::SystemEntropy;
use carrack_client::error_reason::{ERROR_REASON, ErrorReason};
use carrack_client::url::encode_path_segment;
use carrack_daemon::backup::ARCHIVE_BYTES_MAX;
use reqwest::{
    Method, Response, StatusCode,
    header::{HeaderMap, HeaderValue},
    redirect::Policy,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use zeroize::Zeroizing;

use self::connection::Connection;
use super::{
    error::{CliError, ResponseIds},
    files,
    leaf::inspect::NOT_PEM,
    namespace::scope::NamespaceSelection,
    output::Output,
};

/// Time limit for connecting, after which the server counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a non-blocking request. A write may wait a few seconds for a leader, and a CA configuration change
/// waits up to 30 s for its new root.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for transferring and processing a backup of the maximum size.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(900);
/// How long to wait for the reason why an upload has failed.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait of a blocking query. Load balancers end a request without a response after 15 to 60 s by default.
pub(super) const BLOCKING_WAIT: Duration = Duration::from_secs(12);
/// Extra time allowed for a blocking query beyond its `wait`. Consul adds up to a sixteenth of the wait as jitter.
const BLOCKING_SLACK: Duration = Duration::from_secs(60);
/// Maximum size of a response body. A page of 10,000 issuance records is about 8 MiB.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of entries that are collected from the pages of a list.
const LIST_ENTRIES_MAX: usize = 1_000_000;
/// Maximum number of bytes of an error response that are shown.
const ERROR_TEXT_BYTES_MAX: usize = 2048;

/// An HTTP API client for one server or agent.
#[derive(Clone)]
pub struct Client {
    /// The HTTP client, and the modification times of the CA files that it trusts.
    http: Arc<Mutex<(reqwest::Client, Vec<SystemTime>)>>,
    connection: Connection,
    /// The base URL of requests. Its host is the TLS server name.
    base_url: String,
    header: Option<(&'static str, String)>,
    sends_namespace: bool,
    /// The media type of request bodies.
    media_type: &'static str,
    response_bytes_max: usize,
}

impl Client {
    /// Creates a client for the server in `connection`, without connecting yet.
    pub fn new(connection: Connection) -> Result<Self, CliError> {
        let modified = ca_modification_times(&connection);
        let (http, base_url) = http_client(&connection)?;
        Ok(Self {
            http: Arc::new(Mutex::new((http, modified))),
            base_url,
            connection,
            header: None,
            sends_namespace: true,
            media_type: "application/json",
            response_bytes_max: RESPONSE_BYTES_MAX,
        })
    }

    /// Returns an HTTP client that trusts the current CA files. If they are unusable, the previous ones stay trusted.
    fn http(&self) -> reqwest::Client {
        let modified = ca_modification_times(&self.connection);
        let mut current = self.http.lock().unwrap_or_else(PoisonError::into_inner);
        if current.1 != modified {
            match http_client(&self.connection) {
                Ok((http, _)) => current.0 = http,
                Err(error) => tracing::warn!(%error, "cannot reread the CA file; keeping the previous certificates"),
            }
            current.1 = modified;
        }
        current.0.clone()
    }

    /// Returns a client for another address, with the same token and trusted CAs. The new client sends the user's
    /// selected namespace even if this client omits it (see [`Self::unscoped`]).
    pub fn with_address(&self, address: String) -> Result<Self, CliError> {
        Self::new(Connection { address, ..self.connection.clone() })
    }

    /// Returns a copy of this client that uses another token.
    pub fn with_token(&self, token: String) -> Self {
        let connection = Connection { token: Some(token), token_file: None, ..self.connection.clone() };
        Self { connection, ..self.clone() }
    }

    /// Returns a copy of this client that sends no namespace with its requests. [`Self::selection`] on the copy still
    /// returns the namespace that the user selected.
    #[must_use]
    pub fn unscoped(&self) -> Self {
        Self { sends_namespace: false, ..self.clone() }
    }

    /// Returns a copy of this client that sends requests for another namespace.
    #[must_use]
    pub fn in_namespace(&self, namespace: &str) -> Self {
        let connection = Connection { namespace: Some(namespace.to_owned()), ..self.connection.clone() };
        Self { connection, sends_namespace: true, ..self.clone() }
    }

    /// Returns whether requests carry a token.
    pub fn has_token(&self) -> bool {
        self.connection.token.is_some()
    }

    /// Returns the server's address.
    pub fn address(&self) -> &str {
        &self.connection.address
    }

    /// Returns the namespace that the user selected with the flag or the environment.
    pub fn selection(&self) -> NamespaceSelection {
        NamespaceSelection::from_validated(self.connection.namespace.as_deref())
    }

    /// Returns the namespace by which lists are filtered, or `None` if the user selected no namespace or `*`.
    pub fn listed_namespace(&self) -> Option<Name> {
        self.connection.namespace.as_deref().and_then(|name| Name::parse_namespace(name).ok())
    }

    /// Returns whether the user selected all namespaces with `*`.
    pub fn lists_every_namespace(&self) -> bool {
        self.connection.namespace.as_deref() == Some("*")
    }

    /// Lists objects in the selected namespace. If the list is empty, checks that the namespace exists and fails if it
    /// does not.
    pub async fn list(&self, path: &str) -> Result<Value, CliError> {
        let answer = self.read(path, &[]).await?;
        let named = self.connection.namespace.as_deref().filter(|name| !matches!(*name, "*" | DEFAULT_NAMESPACE));
        if let Some(name) = named.filter(|_| answer.as_array().is_some_and(Vec::is_empty)) {
            let found = self.read(&format!("/v1/namespace/{}", encode_path_segment(name)), &[]).await;
            // Only a 404 is an error, so a token that cannot read the namespace learns nothing from this check.
            if let Err(error @ CliError::Refused { status: 404, .. }) = found {
                return Err(error);
            }
        }
        Ok(answer)
    }

    /// Sends a GET request and parses the JSON response. The values in `query` are URL-encoded here.
    pub async fn read(&self, path: &str, query: &[(&str, String)]) -> Result<Value, CliError> {
        let body = self.send(Method::GET, path, query, None, REQUEST_TIMEOUT).await?;
        self.parse_json(&format!("GET {path}"), &body)
    }

    /// Reads every page of a list. `next` splits a response into its entries and, if more may follow, the value of the
    /// query parameter `cursor` for the next page.
    pub async fn read_pages(
        &self,
        path: &str,
        query: &[(&str, String)],
        cursor: &str,
        next: impl Fn(Value) -> (Value, Option<String>),
        output: &mut Output<'_>,
    ) -> Result<Value, CliError> {
        let (mut all, mut position) = (Vec::new(), None::<String>);
        loop {
            let query = Vec::from_iter(query.iter().cloned().chain(position.clone().map(|value| (cursor, value))));
            let (entries, after) = next(self.read(path, &query).await?);
            let entries: Vec<Value> = self.typed(path, &entries)?;
            // An older server ignores the cursor, and returns the first page again.
            if (after.is_some() && after == position) || all.len() >= LIST_ENTRIES_MAX {
                output.note(&format!(
                    "the list is truncated after {} entries; filter it, or upgrade the servers",
                    all.len()
                ));
                return Ok(all.into());
            }
            all.extend(entries);
            position = after;
            if position.is_none() {
                return Ok(all.into());
            }
        }
    }

    /// Sends a blocking query, which the server may hold for up to `wait`.
    pub async fn read_blocking(&self, path: &str, query: &[(&str, String)], wait: Duration) -> Result<Value, CliError> {
        let body = self.send(Method::GET, path, query, None, wait + BLOCKING_SLACK).await?;
        self.parse_json(&format!("GET {path}"), &body)
    }

    /// Sends a blocking query that returns when the content hash differs from `hash`, or after `wait`.
    ///
    /// Returns the response and its content hash, if it has one. The response may contain a private key, so the raw
    /// body is zeroized.
    pub async fn read_changed<T: DeserializeOwned>(
        &self,
        path: &str,
        hash: Option<&str>,
        wait: Duration,
    ) -> Result<(T, Option<String>), CliError> {
        let wanted = hash.map(|hash| ("hash", hash.to_owned()));
        let query: Vec<_> = wanted.into_iter().chain([("wait", format!("{}s", wait.as_secs()))]).collect();
        let (headers, body) = self.request_with_headers(Method::GET, path, &query, None, wait + BLOCKING_SLACK).await?;
        let body = Zeroizing::new(body);
        let read = serde_json::from_slice(&body);
        let read = read.map_err(|source| self.invalid_response(&format!("GET {path}"), source))?;
        let hash = headers.get(CONTENT_HASH).and_then(|hash| hash.to_str().ok()).map(str::to_owned);
        Ok((read, hash))
    }

    /// Sends a GET request and returns the response as text.
    pub async fn read_text(&self, path: &str, query: &[(&str, String)]) -> Result<String, CliError> {
        let body = self.send(Method::GET, path, query, None, REQUEST_TIMEOUT).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Sends a PUT request and parses the JSON response. An empty response becomes null.
    pub async fn write(&self, path: &str, body: &(impl Serialize + Sync)) -> Result<Value, CliError> {
        self.write_with_method(Method::PUT, path, body).await
    }

    /// Like [`Self::write`], but sends a POST request.
    pub async fn post(&self, path: &str, body: &(impl Serialize + Sync)) -> Result<Value, CliError> {
        self.write_with_method(Method::POST, path, body).await
    }

    /// Like [`Self::post`], and also returns the server's note for the user, if there is one.
    pub async fn post_with_note(&self, path: &str, body: &Value) -> Result<(Value, Option<String>), CliError> {
        let body = Some(body.to_string().into_bytes());
        let (headers, response) = self.request_with_headers(Method::POST, path, &[], body, REQUEST_TIMEOUT).await?;
        let note = headers.get("x-carrack-note").map(|note| String::from_utf8_lossy(note.as_bytes()).into_owned());
        Ok((self.parse_json(&format!("POST {path}"), &response)?, note))
    }

    async fn write_with_method(
        &self,
        method: Method,
        path: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<Value, CliError> {
        let request = format!("{method} {path}");
        let body = serde_json::to_vec(body).map_err(|source| self.invalid_response(&request, source))?;
        let answer = self.send(method, path, &[], Some(body), REQUEST_TIMEOUT).await?;
        if answer.is_empty() { Ok(Value::Null) } else { self.parse_json(&request, &answer) }
    }

    /// Like [`Self::write`], but also sends the header `name` if `value` is present.
    pub async fn write_with_header(
        &self,
        path: &str,
        body: &(impl Serialize + Sync),
        name: &'static str,
        value: Option<String>,
    ) -> Result<Value, CliError> {
        let header = value.map(|value| (name, value));
        Self { header, ..self.clone() }.write(path, body).await
    }

    /// Downloads a backup.
    pub async fn download_backup(&self, path: &str, query: &[(&str, String)]) -> Result<Vec<u8>, CliError> {
        let client = Self { response_bytes_max: ARCHIVE_BYTES_MAX, ..self.clone() };
        client.send(Method::GET, path, query, None, BACKUP_TIMEOUT).await
    }

    /// Uploads a backup and parses the JSON response.
    pub async fn upload_backup(&self, method: Method, path: &str, archive: Vec<u8>) -> Result<Value, CliError> {
        let (request, client) = (format!("{method} {path}"), Self { media_type: "application/x-gzip", ..self.clone() });
        let header = Some(("Content-Length", archive.len().to_string()));
        let mut sent = client.send(method.clone(), path, &[], Some(archive), BACKUP_TIMEOUT).await;
        // A server closes the connection when it refuses an upload, which can discard its response. It refuses the same
        // headers without a body for the same reason.
        if matches!(sent, Err(CliError::Unreachable { .. }))
            && let refused @ Err(CliError::Refused { status: 403 | 413, .. }) =
                (Self { header, ..client }).send(method, path, &[], None, REFUSAL_TIMEOUT).await
        {
            sent = refused;
        }
        self.parse_json(&request, &sent?)
    }

    /// Sends a JSON body that takes as long to transfer and process as a backup, and parses the JSON response.
    pub async fn upload_json(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Value, CliError> {
        self.parse_json(&format!("{method} {path}"), &self.send(method, path, &[], Some(body), BACKUP_TIMEOUT).await?)
    }

    /// Reads a response of up to `bytes_max` bytes, and its `X-Consul-Index`, which is zero if it is absent.
    pub async fn read_with_index(
        &self,
        path: &str,
        query: &[(&str, String)],
        bytes_max: usize,
    ) -> Result<(Value, u64), CliError> {
        let client = Self { response_bytes_max: bytes_max, ..self.clone() };
        let (headers, body) = client.request_with_headers(Method::GET, path, query, None, REQUEST_TIMEOUT).await?;
        let index = headers.get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        Ok((self.parse_json(&format!("GET {path}"), &body)?, index.unwrap_or_default()))
    }

    /// Sends a DELETE request.
    pub async fn delete(&self, path: &str) -> Result<(), CliError> {
        self.send(Method::DELETE, path, &[], None, REQUEST_TIMEOUT).await.map(|_| ())
    }

    /// Deserializes a JSON response. `request` names the request in the error message.
    pub fn typed<T: DeserializeOwned>(&self, request: &str, answer: &Value) -> Result<T, CliError> {
        T::deserialize(answer).map_err(|source| self.invalid_response(request, source))
    }

    fn parse_json(&self, request: &str, body: &[u8]) -> Result<Value, CliError> {
        serde_json::from_slice(body).map_err(|source| self.invalid_response(request, source))
    }

    fn invalid_response(&self, request: &str, source: serde_json::Error) -> CliError {
        CliError::InvalidResponse { address: self.address().into(), request: request.into(), source }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, String)],
        body: Option<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CliError> {
        self.request_with_headers(method, path, query, body, timeout).await.map(|(_, body)| body)
    }

    async fn request_with_headers(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, String)],
        body: Option<Vec<u8>>,
        timeout: Duration,
    ) -> Result<(HeaderMap, Vec<u8>), CliError> {
        let request = format!("{method} {path}");
        let unreachable = |source: reqwest::Error| CliError::Unreachable {
            address: self.address().into(),
            request: request.clone(),
            source: source.without_url(),
        };
        let mut builder = self.http().request(method, format!("{}{path}", self.base_url)).query(query).timeout(timeout);
        if let Some(token) = self.connection.current_token() {
            builder = builder.header("X-Consul-Token", token);
        }
        if let Some(namespace) = self.connection.namespace.as_ref().filter(|_| self.sends_namespace) {
            builder = builder.header("X-Consul-Namespace", namespace);
        }
        if let Some((name, value)) = &self.header {
            builder = builder.header(*name, value);
        }
        if let Some(body) = body {
            builder = builder.header("Content-Type", self.media_type).body(body);
        }
        let response = builder.send().await.map_err(unreachable)?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body = read_bounded_body(response, self.response_bytes_max).await.map_err(unreachable)?;
        let body = body.ok_or_else(|| CliError::ResponseTooLarge {
            address: self.address().into(),
            request: request.clone(),
            bytes_max: self.response_bytes_max,
        })?;
        match status {
            // A 202 means that the request is recorded but not carried out yet, so it must not count as success.
            StatusCode::ACCEPTED => Err(CliError::Pending { text: pending_message(&request, &body) }),
            status if status.is_success() => Ok((headers, body)),
            status => Err(self.error_from_response(request, status, &headers, &body)),
        }
    }

    fn error_from_response(&self, request: String, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> CliError {
        let text = String::from_utf8_lossy(&body[..body.len().min(ERROR_TEXT_BYTES_MAX)]);
        let text = match text.trim() {
            "" => status.canonical_reason().unwrap_or("no reason given").to_owned(),
            text => replace_control_characters(text),
        };
        let status = status.as_u16();
        let reason = ErrorReason::from_response(headers.get(ERROR_REASON).map(HeaderValue::as_bytes), status, &text);
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let ids = Box::new(ResponseIds { code: header(ERROR_CODE), request_id: header(REQUEST_ID) });
        CliError::Refused { address: self.address().into(), request, status, reason, text, ids }
    }
}

/// Splits a page that is an array of at most `page_size` entries, whose field `key` is the cursor.
pub(super) fn split_page(page_size: usize, key: &str) -> impl Fn(Value) -> (Value, Option<String>) {
    move |page| {
        let after = page.get(page_size - 1).and_then(|last| last[key].as_str()).map(str::to_owned);
        (page, after)
    }
}

/// Replaces control characters with spaces so that they cannot reach the terminal. Newlines are kept, because some
/// error responses include YAML to apply.
fn replace_control_characters(text: &str) -> String {
    text.chars().map(|it| if it.is_control() && it != '\n' { ' ' } else { it }).collect()
}

/// Returns the message of a 202 response. Falls back to a generic message for older servers, which send none.
fn pending_message(request: &str, body: &[u8]) -> String {
    let text = serde_json::from_slice::<String>(&body[..body.len().min(ERROR_TEXT_BYTES_MAX)]);
    text.map_or_else(
        |_| {
            format!(
                "{request} was accepted but has not been carried out yet; run `carrack status` against the leader to \
             see why"
            )
        },
        |text| replace_control_characters(&text),
    )
}

/// Reads the response body. Returns `None` if it exceeds the size limit.
async fn read_bounded_body(mut response: Response, bytes_max: usize) -> Result<Option<Vec<u8>>, reqwest::Error> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}

/// Builds the HTTP client, and returns it with the base URL of its requests.
fn http_client(connection: &Connection) -> Result<(reqwest::Client, String), CliError> {
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls(connection)?)
        // A proxy would see the token, and a redirect would leak it to another host.
        .no_proxy()
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT);
    let (base_url, builder) = match server_name::redirect(connection)? {
        Some((base_url, resolver)) => (base_url, builder.dns_resolver(Arc::new(resolver))),
        None => (connection.address.clone(), builder),
    };
    let http = builder.build().map_err(|source| CliError::Setup { what: "the HTTP client", source: source.into() })?;
    Ok((http, base_url))
}

/// Omits standard input and pipes, which can be read only once.
fn ca_modification_times(connection: &Connection) -> Vec<SystemTime> {
    let paths = connection.cacert.iter().flat_map(|path| files::list_files(path).unwrap_or_default());
    paths.filter_map(|path| path.metadata().ok().filter(|it| it.is_file())?.modified().ok()).collect()
}

/// Builds a TLS configuration that uses aws-lc-rs and trusts only the connection's CAs.
fn tls(connection: &Connection) -> Result<rustls::ClientConfig, CliError> {
    let is_https = connection.address.starts_with("https://");
    if is_https {
        SystemEntropy::seed();
    }
    let roots = match &connection.cacert {
        Some(path) => load_trust_store(path)?,
        None if is_https => {
            let what = format!("no CA certificate is configured to verify {}", connection.address);
            return Err(CliError::usage(what, "pass the CA's PEM file with --cacert or CARRACK_CACERT"));
        }
        None => rustls::RootCertStore::empty(),
    };
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|source| CliError::Setup { what: "TLS", source: source.into() })?;
    let builder = builder.with_root_certificates(roots);
    let Some(client) = connection.client_certificate.as_ref().filter(|_| is_https) else {
        return Ok(builder.with_no_client_auth());
    };
    let unusable = |path: &Path, why: String| CliError::Certificate { what: path.display().to_string(), why };
    let chain = CertificateDer::pem_slice_iter(files::certificates(&client.chain)?.as_bytes()).flatten().collect();
    let key = PrivateKeyDer::from_pem_slice(files::secret_text(&client.key)?.as_bytes());
    let key = key.map_err(|_| unusable(&client.key, "it contains no unencrypted private key in PEM format".into()))?;
    builder.with_client_auth_cert(chain, key).map_err(|error| unusable(&client.key, error.to_string()))
}

fn load_trust_store(path: &Path) -> Result<rustls::RootCertStore, CliError> {
    let mut roots = rustls::RootCertStore::empty();
    for path in files::list_files(path)? {
        let pem = files::pem(&path, CERTIFICATE)?;
        let unusable = |why: String| CliError::Certificate { what: format!("the CA file {}", path.display()), why };
        let before = roots.len();
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            let certificate = certificate.map_err(|_| unusable(NOT_PEM.into()))?;
            roots.add(certificate).map_err(|error| unusable(error.to_string()))?;
        }
        if roots.len() == before {
            return Err(unusable("the file contains no certificate".into()));
        }
    }
    Ok(roots)
}

#[cfg(test)]
mod tests;
