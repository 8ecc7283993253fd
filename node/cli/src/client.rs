//! The CLI's client for the HTTP API. It adds the user's connection settings and namespace to each request, and names
//! the failed request in its errors.

pub mod connection;
mod credential_files;
pub mod login_file;
pub mod saved_login;
mod server_name;

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use carrack_authority::{
    spiffe::{DEFAULT_NAMESPACE, Name},
    x509::pem::CERTIFICATE,
};
use carrack_base::system::SystemEntropy;
use carrack_client::{
    ClientError, Endpoint, Refusal, Request, Response,
    endpoints::{DATACENTER, READ_NAMESPACE},
    header,
    value::Archive,
};
use parking_lot::Mutex;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde::de::DeserializeOwned;

use self::connection::Connection;
use super::{
    error::{CliError, ResponseIds, TokenSource, token_path},
    files,
    output::Output,
};
use crate::{files::NOT_PEM, namespace::NamespaceSelection};

/// Time limit for transferring and processing a backup of the maximum size.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(900);
/// How long to wait for the reason why an upload has failed.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait of a blocking query. Load balancers end a request without a response after 15 to 60 s by default.
pub const BLOCKING_WAIT: Duration = Duration::from_secs(12);
/// Maximum number of entries that are collected from the pages of a list.
const LIST_ENTRIES_MAX: usize = 1_000_000;

/// An HTTP API client for one server or agent.
#[derive(Clone)]
pub struct Client {
    /// The HTTP client, and the modification times of the CA files that it trusts.
    http: Arc<Mutex<(reqwest::Client, Vec<SystemTime>)>>,
    connection: Connection,
    /// The base URL of requests. Its host is the TLS server name.
    base_url: String,
    token_source: TokenSource,

    sends_namespace: bool,
    allows_stale_reads: bool,
    /// The datacenter that `--dc` selects.
    datacenter: Option<Name>,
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
            token_source: TokenSource::Settings,
            sends_namespace: true,
            allows_stale_reads: false,
            datacenter: None,
        })
    }

    /// Returns a client for another address, with the same token and trusted CAs. The new client sends the user's
    /// selected namespace even if this client omits it (see [`Self::unscoped`]). Its requests go to the
    /// datacenter of that address. A saved login is sent only to its own address.
    pub fn with_address(&self, address: String) -> Result<Self, CliError> {
        let keeps_token = self.token_source != TokenSource::SavedLogin || address == self.address();
        let token = self.connection.token.clone().filter(|_| keeps_token);
        Self::new(Connection { address, token, ..self.connection.clone() })
    }

    /// Returns a copy of this client that uses another token.
    pub fn with_token(&self, token: String) -> Self {
        let connection = Connection { token: Some(token), token_file: None, ..self.connection.clone() };
        Self { connection, token_source: TokenSource::Settings, ..self.clone() }
    }

    /// Returns a copy of this client for the sign-in routes. It sends no token, namespace or datacenter.
    #[must_use]
    pub fn for_sign_in(&self) -> Self {
        let connection = Connection { token: None, token_file: None, ..self.connection.clone() };
        Self { connection, token_source: TokenSource::SignIn, datacenter: None, ..self.unscoped() }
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

    /// Returns a copy of this client whose reads, including its lookups of namespaces, work without a quorum.
    #[must_use]
    pub fn with_stale_reads(&self) -> Self {
        Self { allows_stale_reads: true, ..self.clone() }
    }

    /// Has the server forward every request to `datacenter`, except those that name a datacenter themselves.
    #[must_use]
    pub fn in_datacenter(self, datacenter: Option<Name>) -> Self {
        Self { datacenter, ..self }
    }

    /// Returns whether `--dc` has selected a datacenter.
    pub const fn has_datacenter(&self) -> bool {
        self.datacenter.is_some()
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
    pub async fn list<T: DeserializeOwned>(&self, request: Request<Vec<T>>) -> Result<Response<Vec<T>>, CliError> {
        self.list_as(request).await
    }

    /// Like [`Self::list`], but decodes each object as `T`.
    pub async fn list_as<T: DeserializeOwned, R>(&self, request: Request<R>) -> Result<Response<Vec<T>>, CliError> {
        let response: Response<Vec<T>> = self.send_as(request).await?;

        let namespace = self.connection.namespace.as_deref().filter(|name| !matches!(*name, "*" | DEFAULT_NAMESPACE));
        if let Some(name) = namespace.filter(|_| response.is_empty()) {
            let lookup = self.send_raw(READ_NAMESPACE.request().variable(name)).await;
            // Only a 404 is an error, so a token that cannot read the namespace learns nothing from this check.
            if let Err(error @ CliError::Refused { status: 404, .. }) = lookup {
                return Err(error);
            }
        }

        Ok(response)
    }

    /// Sends a request, and decodes its JSON response.
    pub async fn send<R: DeserializeOwned>(&self, request: Request<R>) -> Result<Response<R>, CliError> {
        self.send_as(request).await
    }

    /// Like [`Self::send`], but decodes the response as `T`, such as a list of [`Preserved`](carrack_client::Preserved).
    pub async fn send_as<T: DeserializeOwned, R>(&self, request: Request<R>) -> Result<Response<T>, CliError> {
        let description = request.describe();
        self.send_raw(request).await?.decode().map_err(|error| self.error(description, error.into()))
    }

    /// Sends a request, and does not decode its response.
    pub async fn send_raw<R>(&self, request: Request<R>) -> Result<Response<()>, CliError> {
        let names_datacenter = request.query.iter().any(|(name, _)| *name == DATACENTER.name);
        let request = request.optional(DATACENTER.name, self.datacenter.as_ref().filter(|_| !names_datacenter));
        let request = request.flag("stale", self.allows_stale_reads);

        let description = request.describe();
        let namespace = self.connection.namespace.clone().filter(|_| self.sends_namespace);
        let client =
            carrack_client::Client::from_http(self.http().await, &self.base_url).with_token(self.token().await);
        client
            .send_raw(request.header(header::NAMESPACE, namespace))
            .await
            .map_err(|error| self.error(description, error))
    }

    fn error(&self, request: String, error: ClientError) -> CliError {
        let address = self.address().into();
        match error {
            ClientError::Tls(source) => CliError::Setup { what: "TLS", source: source.into() },
            ClientError::Transport(source) => CliError::Unreachable { address, request, source },
            ClientError::Refused(refusal) => {
                let Refusal { status, code, reason, text, request_id, namespace_choices } = *refusal;
                let is_token_path = self.connection.token.as_deref().is_some_and(token_path::is_path);
                CliError::Refused {
                    address,
                    request,
                    status,
                    reason,
                    text,
                    ids: Box::new(ResponseIds { code, request_id, namespace_choices }),
                    token_source: if is_token_path { TokenSource::MisplacedPath } else { self.token_source },
                }
            }
            ClientError::Pending(reason) => {
                let advice = "run `carrack status` against the leader to see why";
                let text = reason
                    .unwrap_or_else(|| format!("{request} was accepted but has not been carried out yet; {advice}"));
                CliError::Pending { text }
            }
            ClientError::ResponseTooLarge { bytes_max } => CliError::ResponseTooLarge { address, request, bytes_max },
            ClientError::InvalidResponse(source) => CliError::InvalidResponse { address, request, source },
        }
    }

    /// Reads every page of a list. `request` builds the request for a cursor. `split` returns a page's entries and, if
    /// more may follow, the cursor of the next page.
    pub async fn read_pages<R, Page: DeserializeOwned, T>(
        &self,
        request: impl Fn(Option<&String>) -> Request<R>,
        split: impl Fn(Page) -> (Vec<T>, Option<String>),
        output: &mut Output<'_>,
    ) -> Result<Vec<T>, CliError> {
        let mut collected = Vec::new();
        let mut cursor = None;

        loop {
            let response: Response<Page> = self.send_as(request(cursor.as_ref())).await?;
            if cursor.is_none() {
                response.header_warnings().iter().for_each(|warning| output.note(&warning.message));
            }

            let (entries, next) = split(response.value);
            if collected.len() >= LIST_ENTRIES_MAX {
                output.note(&format!("the list is truncated after {} entries; filter it", collected.len()));
                return Ok(collected);
            }

            collected.extend(entries);
            cursor = next;
            if cursor.is_none() {
                return Ok(collected);
            }
        }
    }

    /// Sends a blocking query that returns when the content hash differs from `hash`, or after `wait`. Also returns the
    /// response's content hash.
    pub async fn read_changed<R: DeserializeOwned>(
        &self,
        request: Request<R>,
        hash: Option<&str>,
        wait: Duration,
    ) -> Result<(R, Option<String>), CliError> {
        let response = self.send(request.optional("hash", hash).wait(wait)).await?;
        let hash = response.header(header::CONTENT_HASH);
        Ok((response.value, hash))
    }

    /// Uploads a backup.
    pub async fn upload_backup<R: DeserializeOwned>(
        &self,
        endpoint: &'static Endpoint<Archive, R>,
        archive: Vec<u8>,
    ) -> Result<Response<R>, CliError> {
        let probe =
            endpoint.request().header("Content-Length", Some(archive.len().to_string())).timeout(REFUSAL_TIMEOUT);
        let upload = endpoint.with_encoded_body(archive).header("Content-Type", Some("application/x-gzip".into()));
        let result = self.send(upload.timeout(BACKUP_TIMEOUT)).await;

        // A server closes the connection when it refuses an upload, which can discard its response. It refuses the same
        // headers without a body for the same reason.
        if matches!(result, Err(CliError::Unreachable { .. }))
            && let refused @ Err(CliError::Refused { status: 403 | 413, .. }) = self.send(probe).await
        {
            return refused;
        }
        result
    }
}

/// Splits a page of at most `page_size` entries. The cursor is a field of a full page's last entry.
pub fn split_page<T>(page_size: usize, cursor: fn(&T) -> String) -> impl Fn(Vec<T>) -> (Vec<T>, Option<String>) {
    move |page| {
        let next = page.get(page_size - 1).map(cursor);
        (page, next)
    }
}

/// Builds the HTTP client, and returns it with the base URL of its requests.
fn http_client(connection: &Connection) -> Result<(reqwest::Client, String), CliError> {
    let builder = carrack_client::Client::http_builder(tls(connection)?);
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
    paths.filter_map(|path| path.metadata().ok().filter(|metadata| metadata.is_file())?.modified().ok()).collect()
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
            let message = format!("no CA certificate is configured to verify {}", connection.address);
            return Err(CliError::usage(message, "pass the CA's PEM file with --cacert or CARRACK_CACERT"));
        }
        None => rustls::RootCertStore::empty(),
    };

    let builder = carrack_client::Client::tls_builder(roots);
    let builder = builder.map_err(|source| CliError::Setup { what: "TLS", source: source.into() })?;
    let Some(client_files) = connection.client_certificate.as_ref().filter(|_| is_https) else {
        return Ok(builder.with_no_client_auth());
    };

    let unusable = |path: &Path, reason: String| CliError::Certificate { what: path.display().to_string(), reason };
    let chain =
        CertificateDer::pem_slice_iter(files::certificates(&client_files.chain)?.as_bytes()).flatten().collect();
    let key = PrivateKeyDer::from_pem_slice(files::secret_text(&client_files.key)?.as_bytes());
    let key =
        key.map_err(|_| unusable(&client_files.key, "it contains no unencrypted private key in PEM format".into()))?;
    builder.with_client_auth_cert(chain, key).map_err(|error| unusable(&client_files.key, error.to_string()))
}

fn load_trust_store(path: &Path) -> Result<rustls::RootCertStore, CliError> {
    let mut roots = rustls::RootCertStore::empty();
    for path in files::list_files(path)? {
        let pem = files::pem(&path, CERTIFICATE)?;
        let unusable =
            |reason: String| CliError::Certificate { what: format!("the CA file {}", path.display()), reason };

        let count_before = roots.len();
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            let certificate = certificate.map_err(|_| unusable(NOT_PEM.into()))?;
            roots.add(certificate).map_err(|error| unusable(error.to_string()))?;
        }
        if roots.len() == count_before {
            return Err(unusable("the file contains no certificate".into()));
        }
    }
    Ok(roots)
}

#[cfg(test)]
mod tests;
