//! Sends requests to a Vault or OpenBao server. The configured TLS files are read again for each request, so renewing
//! them needs no reload.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use carrack_authority::x509::pem::PEM_BYTES_MAX;
use carrack_base::telemetry::{
    expiry::{WatchedCertificate, validities},
    labels::CertificateKind,
};
use carrack_base::{
    file_worker,
    http_proxy::{is_loopback_host, proxy_for},
    input_file::read_text,
    network::http_client::{builder_with_timeout, resolve_host},
};
use reqwest::{
    Method, Proxy, StatusCode, Url,
    dns::{Name, Resolve, Resolving},
    header::{CONTENT_TYPE, LOCATION},
    redirect::Policy,
};
use serde_json::Value;
use tokio::{sync::Mutex, time::sleep};
use zeroize::Zeroizing;

use super::{
    lockout::RETRY_MINUTES,
    settings::VaultSettings,
    tls::{self, TlsFiles},
};
use crate::auth::endpoint::{describe_request_error, read_body};

/// Timeout of one request, so that a sealed or unreachable Vault does not block the caller.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Size limit of a response. The largest response is the list of a mount's issuers.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of characters that are quoted from Vault's error message.
const ERROR_CHARACTERS_MAX: usize = 300;
/// Maximum number of files in `CAPath`.
const CA_FILES_MAX: usize = 256;
/// Delays between retries after HTTP 412. A Vault replica returns that status until it has caught up with a recent
/// write.
const STALE_RETRY_PAUSES_MS: [u64; 5] = [100, 200, 400, 800, 1600];
/// Maximum number of cached clients: one for the configured server, and one for each redirect target.
const CLIENTS_MAX: usize = 4;

/// A failed Vault request, with a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum VaultError {
    /// Vault is unreachable or returned an unusable response.
    #[error("{0}")]
    Unavailable(String),
    /// Authentication failed, so changing the policy does not help.
    #[error(
        "Vault rejected the credentials ({operation}: {reason}): they are wrong, revoked or expired; set new ones with \
         `carrack ca config`"
    )]
    Unauthenticated {
        /// The method and path of the request.
        operation: String,
        /// Vault's error message.
        reason: String,
    },
    /// Vault rejected a secret ID or a password, and counts that toward a lockout.
    #[error(
        "Vault rejected the credentials ({operation}: {reason}); replace them. To avoid Vault's user lockout, \
         unchanged credentials are retried only every {RETRY_MINUTES} minutes"
    )]
    LoginRejected { operation: String, reason: String },
    /// Vault denied a login with a secret ID or a password, possibly because of a lockout.
    #[error(
        "Vault denied the login ({operation}: {reason}), which it also does for valid credentials during a lockout. \
         If `vault read sys/locked-users` lists the role or user, unlock it or wait (15 minutes by default). \
         Otherwise, check the auth method's mount path and its allowed addresses"
    )]
    LoginDenied { operation: String, reason: String },
    /// Vault denied the request, but did not report the token as invalid.
    #[error("Vault does not allow {operation}: {reason}")]
    Forbidden {
        /// The method and path of the request.
        operation: String,
        /// Vault's error message.
        reason: String,
        /// Whether the token needs permission to create the mount for this request to succeed.
        needs_mount: bool,
    },
    /// Vault rejected the request for another reason.
    #[error("Vault rejected {operation}: {reason}")]
    Refused {
        /// The method and path of the request.
        operation: String,
        /// Vault's error message.
        reason: String,
        /// The HTTP status of the response.
        status: u16,
        /// Whether the response is a 404 without an error message, which is how Vault returns an empty list.
        is_empty_list: bool,
    },
}

/// A request to the Vault API.
pub(super) struct VaultRequest<'a> {
    pub(super) method: Method,
    /// The path relative to `/v1/`, with an optional query string.
    pub(super) path: &'a str,
    pub(super) namespace: &'a str,
    pub(super) token: Option<&'a str>,
    pub(super) body: Option<&'a Value>,
}

impl VaultRequest<'_> {
    /// Returns whether this request exchanges credentials for a token.
    fn is_login(&self) -> bool {
        self.token.is_none() && self.path.starts_with("auth/")
    }

    /// Returns whether a 403 response means that the mount must be created. Reading the certificates of an existing
    /// mount needs no permission.
    fn needs_mount(&self) -> bool {
        self.path.starts_with("sys/mounts/") || (self.method == Method::GET && self.path.ends_with("/json"))
    }
}

/// An HTTP client for one Vault server.
pub(super) struct Connection {
    settings: Arc<VaultSettings>,
    /// The clients by host and port, with the TLS files that they were built from.
    clients: Mutex<BTreeMap<String, (TlsFiles, reqwest::Client)>>,
}

impl Connection {
    pub(super) fn new(settings: Arc<VaultSettings>) -> Self {
        Self { settings, clients: Mutex::default() }
    }

    /// Sends a request and returns the JSON body of the response, or null if it has no content.
    pub(super) async fn request(&self, request: &VaultRequest<'_>) -> Result<Value, VaultError> {
        let mut response = self.send_following_redirect(request).await?;
        for pause in STALE_RETRY_PAUSES_MS {
            if response.status() != StatusCode::PRECONDITION_FAILED {
                break;
            }
            sleep(Duration::from_millis(pause)).await;
            response = self.send_following_redirect(request).await?;
        }

        let status = response.status().as_u16();
        let body = read_body(response, RESPONSE_BYTES_MAX).await;
        let body = body.map_err(|error| VaultError::Unavailable(error.to_string()))?;
        let json = serde_json::from_slice::<Value>(&body);

        let operation = || format!("{} {}", request.method, request.path);
        let message = || json.as_ref().ok().and_then(error_message);
        let reason = || message().unwrap_or_else(|| format!("status {status}"));
        match status {
            204 => Ok(Value::Null),
            200..=299 => json.map_err(|_| {
                VaultError::Unavailable(
                    "the response is not valid JSON; check that Address points to a Vault server".into(),
                )
            }),
            403 if request.is_login() || reason().contains("invalid token") => {
                Err(VaultError::Unauthenticated { operation: operation(), reason: reason() })
            }
            403 => Err(VaultError::Forbidden {
                operation: operation(),
                reason: reason(),
                needs_mount: request.needs_mount(),
            }),
            412 => Err(VaultError::Unavailable(format!(
                "the Vault replica has not caught up with the active server ({})",
                reason()
            ))),
            429 => Err(VaultError::Unavailable("Vault is rate limiting requests; carrack will retry".into())),
            503 => Err(VaultError::Unavailable(format!(
                "Vault is sealed or not ready ({}); ask a Vault operator to unseal it",
                reason()
            ))),
            _ => Err(VaultError::Refused {
                operation: operation(),
                reason: reason(),
                status,
                is_empty_list: status == 404 && message().is_none(),
            }),
        }
    }

    /// Sends a request and follows one redirect. A Vault standby redirects clients to the active server, unless it
    /// forwards their requests.
    async fn send_following_redirect(&self, request: &VaultRequest<'_>) -> Result<reqwest::Response, VaultError> {
        let url = Url::parse(&self.settings.address).and_then(|address| address.join(&format!("/v1/{}", request.path)));
        let url =
            url.map_err(|error| VaultError::Unavailable(format!("the configured Address cannot be used: {error}")))?;
        let response = self.send_to(url.clone(), request).await?;
        if !matches!(response.status().as_u16(), 307 | 308) {
            return Ok(response);
        }

        let location = response.headers().get(LOCATION).and_then(|location| url.join(location.to_str().ok()?).ok());
        let is_local_http = |url: &Url| url.scheme() == "http" && url.host_str().is_some_and(is_loopback_host);
        let target = location.filter(|to| to.scheme() == "https" || (is_local_http(&url) && is_local_http(to)));
        let target = target.ok_or_else(|| {
            VaultError::Unavailable(
                "Vault redirected to an address without HTTPS, which would expose the token; check Vault's api_addr"
                    .into(),
            )
        })?;

        self.send_to(target, request).await
    }

    async fn send_to(&self, mut url: Url, request: &VaultRequest<'_>) -> Result<reqwest::Response, VaultError> {
        let files = self.files().await?;
        // The proxy depends on the real destination, not on `TLSServerName`.
        let proxy = proxy_for(&url);
        let origin = url.origin().ascii_serialization();
        let host = url.host_str().unwrap_or_default().to_owned();

        // reqwest takes the SNI and the name to verify from the URL. So `TLSServerName` goes into the URL, and a custom
        // resolver maps it to the real host. That does not work for an IP address or through a proxy. With `CAFile`,
        // carrack's own verifier checks the name in those cases.
        let server_name = self.settings.tls_server_name.as_deref().filter(|name| {
            let is_resolved_here = proxy.is_none() && name.parse::<IpAddr>().is_err();
            url.scheme() == "https" && (is_resolved_here || files.authorities.is_none())
        });
        if let Some(name) = server_name {
            url.set_host(Some(name))
                .map_err(|error| VaultError::Unavailable(format!("TLSServerName is invalid: {error}")))?;
        }

        let mut clients = self.clients.lock().await;
        let cached =
            clients.get(&origin).filter(|(cached_files, _)| *cached_files == files).map(|(_, client)| client.clone());
        let client = if let Some(client) = cached {
            client
        } else {
            let client =
                self.connect(&files, proxy, server_name.map(|_| host.as_str())).map_err(VaultError::Unavailable)?;
            if clients.len() >= CLIENTS_MAX {
                clients.clear();
            }
            clients.insert(origin, (files, client.clone()));
            client
        };
        drop(clients);

        send(&client, url, request).await
    }

    /// Builds an HTTP client. `real_host` is the host to connect to if the URL contains `TLSServerName` instead.
    fn connect(
        &self,
        files: &TlsFiles,
        proxy: Option<String>,
        real_host: Option<&str>,
    ) -> Result<reqwest::Client, String> {
        let mut builder = builder_with_timeout(REQUEST_TIMEOUT).no_proxy().redirect(Policy::none());
        if let Some(proxy) = proxy {
            // The value may contain a password, so the error does not repeat it.
            builder = builder.proxy(Proxy::all(proxy).map_err(|_| "HTTPS_PROXY or ALL_PROXY is not a valid URL")?);
        } else if let Some(host) = real_host {
            builder = builder.dns_resolver(Arc::new(FixedHostResolver(host.trim_matches(['[', ']']).to_owned())));
        }

        tls::configure(builder, files, self.settings.tls_server_name.as_deref())
            .map_err(|error| error.to_string())?
            .build()
            .map_err(describe_request_error)
    }

    /// Returns the certificates in the TLS files. Every request reports files that are unreadable.
    pub(super) async fn certificates(&self) -> Vec<WatchedCertificate> {
        let Ok(TlsFiles { authorities, identity }) = self.files().await else { return Vec::new() };
        let authority = authorities.and_then(|pem| validities(&pem).pop());
        let client = identity.and_then(|(chain, _)| validities(&chain).first().copied());

        let watch = |(setting, validity): (&str, Option<_>)| {
            Some(WatchedCertificate::new(CertificateKind::Provider, setting, validity?))
        };
        [("CAFile", authority), ("CertFile", client)].into_iter().filter_map(watch).collect()
    }

    async fn files(&self) -> Result<TlsFiles, VaultError> {
        let VaultSettings { ca_file, ca_path, cert_file, key_file, .. } = &*self.settings;
        let mut authorities = String::new();
        for path in ca_file.iter().map(Into::into).chain(ca_files(ca_path.as_deref()).await?) {
            authorities.push_str(&read(&path).await?);
            authorities.push('\n');
        }

        let identity = match (cert_file, key_file) {
            (Some(certificates), Some(key)) => Some((read(certificates.as_ref()).await?, read(key.as_ref()).await?)),
            _ => None,
        };
        Ok(TlsFiles { authorities: (!authorities.is_empty()).then_some(authorities), identity })
    }
}

/// Returns the errors in a response body as one truncated line, or `None` if there are none.
fn error_message(body: &Value) -> Option<String> {
    let errors: Vec<&str> = body["errors"].as_array()?.iter().filter_map(Value::as_str).map(str::trim).collect();
    let joined = errors.join("; ");

    let message: String =
        joined.chars().filter(|character| !character.is_control()).take(ERROR_CHARACTERS_MAX).collect();
    (!message.is_empty()).then_some(message)
}

async fn send(client: &reqwest::Client, url: Url, request: &VaultRequest<'_>) -> Result<reqwest::Response, VaultError> {
    let mut builder = client.request(request.method.clone(), url).header("X-Vault-Request", "true");
    if let Some(token) = request.token {
        builder = builder.header("X-Vault-Token", token);
    }
    if !request.namespace.is_empty() {
        builder = builder.header("X-Vault-Namespace", request.namespace);
    }
    if let Some(body) = request.body {
        builder = builder.header(CONTENT_TYPE, "application/json").body(body.to_string());
    }

    builder.send().await.map_err(|error| {
        VaultError::Unavailable(tls::explain(&error).unwrap_or_else(|| {
            let cause = describe_request_error(error);
            format!("cannot reach Vault: {cause}; check that it is running and reachable from this server")
        }))
    })
}

async fn ca_files(directory: Option<&str>) -> Result<Vec<PathBuf>, VaultError> {
    let Some(directory) = directory else { return Ok(Vec::new()) };
    let failed = |error: std::io::Error| {
        VaultError::Unavailable(format!("CAPath {directory} cannot be read on this server: {error}"))
    };

    let paths = file_worker::run(directory.as_ref(), list_ca_files).await.map_err(failed)?;
    if paths.len() > CA_FILES_MAX {
        return Err(VaultError::Unavailable(format!("CAPath {directory} has more than {CA_FILES_MAX} files")));
    }
    Ok(paths)
}

/// Stops after one file more than [`CA_FILES_MAX`].
fn list_ca_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();

    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;

        // Skip dotfiles, which mounted volumes use for their own bookkeeping.
        let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
        if !is_hidden && entry.path().is_file() {
            paths.push(entry.path());
        }
        if paths.len() > CA_FILES_MAX {
            break;
        }
    }

    paths.sort();
    Ok(paths)
}

/// Reads a file that the settings refer to.
pub(super) async fn read(path: &Path) -> Result<Zeroizing<String>, VaultError> {
    let text = read_text(path, PEM_BYTES_MAX).await;
    text.map_err(|error| VaultError::Unavailable(format!("{} cannot be read on this server: {error}", path.display())))
}

/// A DNS resolver that resolves every name to one fixed host.
struct FixedHostResolver(String);

impl Resolve for FixedHostResolver {
    fn resolve(&self, _: Name) -> Resolving {
        resolve_host(&self.0)
    }
}

#[cfg(test)]
mod tests;
