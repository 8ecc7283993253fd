//! Sends requests to a Vault or OpenBao server. The configured TLS files are read again for each request, so renewing
//! them needs no reload.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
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
};
use reqwest::{
    Method, Proxy, StatusCode, Url,
    dns::{Addrs, Name, Resolve, Resolving},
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
        "Vault rejected the credentials ({what}: {why}): they are wrong, revoked or expired; set new ones with \
         `carrack ca config`"
    )]
    Unauthenticated {
        /// The method and path of the request.
        what: String,
        /// Vault's error message.
        why: String,
    },
    /// Vault rejected a secret ID or a password, and counts that toward a lockout.
    #[error(
        "Vault rejected the credentials ({what}: {why}); replace them. To avoid Vault's user lockout, unchanged \
         credentials are retried only every {RETRY_MINUTES} minutes"
    )]
    LoginRejected { what: String, why: String },
    /// Vault denied a login with a secret ID or a password, possibly because of a lockout.
    #[error(
        "Vault denied the login ({what}: {why}), which it also does for valid credentials during a lockout. If `vault \
         read sys/locked-users` lists the role or user, unlock it or wait (15 minutes by default). Otherwise, check \
         the auth method's mount path and its allowed addresses"
    )]
    LoginDenied { what: String, why: String },
    /// Vault denied the request, but did not report the token as invalid.
    #[error("Vault does not allow {what}: {why}")]
    Forbidden {
        /// The method and path of the request.
        what: String,
        /// Vault's error message.
        why: String,
        /// Whether the token needs permission to create the mount for this request to succeed.
        needs_mount: bool,
    },
    /// Vault rejected the request for another reason.
    #[error("Vault rejected {what}: {why}")]
    Refused {
        /// The method and path of the request.
        what: String,
        /// Vault's error message.
        why: String,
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
    pub(super) async fn request(&self, asked: &VaultRequest<'_>) -> Result<Value, VaultError> {
        let mut answer = self.send_following_redirect(asked).await?;
        for pause in STALE_RETRY_PAUSES_MS {
            if answer.status() != StatusCode::PRECONDITION_FAILED {
                break;
            }
            sleep(Duration::from_millis(pause)).await;
            answer = self.send_following_redirect(asked).await?;
        }
        let status = answer.status().as_u16();
        let body = read_body(answer, RESPONSE_BYTES_MAX).await.map_err(VaultError::Unavailable)?;
        let read = serde_json::from_slice::<Value>(&body);
        let what = || format!("{} {}", asked.method, asked.path);
        let message = || {
            let errors = read.as_ref().ok().and_then(|body| body["errors"].as_array());
            let errors = errors.into_iter().flatten().filter_map(Value::as_str);
            let errors = errors.map(str::trim).collect::<Vec<_>>().join("; ");
            let shown: String = errors.chars().filter(|it| !it.is_control()).take(ERROR_CHARACTERS_MAX).collect();
            (!shown.is_empty()).then_some(shown)
        };
        let why = || message().unwrap_or_else(|| format!("status {status}"));
        match status {
            204 => Ok(Value::Null),
            200..=299 => read.map_err(|_| {
                VaultError::Unavailable(
                    "the response is not valid JSON; check that Address points to a Vault server".into(),
                )
            }),
            403 if asked.is_login() || why().contains("invalid token") => {
                Err(VaultError::Unauthenticated { what: what(), why: why() })
            }
            403 => Err(VaultError::Forbidden { what: what(), why: why(), needs_mount: asked.needs_mount() }),
            412 => Err(VaultError::Unavailable(format!(
                "the Vault replica has not caught up with the active server ({})",
                why()
            ))),
            429 => Err(VaultError::Unavailable("Vault is rate limiting requests; carrack will retry".into())),
            503 => Err(VaultError::Unavailable(format!(
                "Vault is sealed or not ready ({}); ask a Vault operator to unseal it",
                why()
            ))),
            _ => Err(VaultError::Refused {
                what: what(),
                why: why(),
                status,
                is_empty_list: status == 404 && message().is_none(),
            }),
        }
    }

    /// Sends a request and follows one redirect. A Vault standby redirects clients to the active server, unless it
    /// forwards their requests.
    async fn send_following_redirect(&self, asked: &VaultRequest<'_>) -> Result<reqwest::Response, VaultError> {
        let url = Url::parse(&self.settings.address).and_then(|address| address.join(&format!("/v1/{}", asked.path)));
        let url =
            url.map_err(|error| VaultError::Unavailable(format!("the configured Address cannot be used: {error}")))?;
        let answer = self.send_to(url.clone(), asked).await?;
        if !matches!(answer.status().as_u16(), 307 | 308) {
            return Ok(answer);
        }
        let location = answer.headers().get(LOCATION).and_then(|location| url.join(location.to_str().ok()?).ok());
        let is_local_http = |url: &Url| url.scheme() == "http" && url.host_str().is_some_and(is_loopback_host);
        let target = location.filter(|to| to.scheme() == "https" || (is_local_http(&url) && is_local_http(to)));
        let target = target.ok_or_else(|| {
            VaultError::Unavailable(
                "Vault redirected to an address without HTTPS, which would expose the token; check Vault's api_addr"
                    .into(),
            )
        })?;
        self.send_to(target, asked).await
    }

    async fn send_to(&self, mut url: Url, asked: &VaultRequest<'_>) -> Result<reqwest::Response, VaultError> {
        let files = self.files().await?;
        // The proxy depends on the real destination, not on `TLSServerName`.
        let proxy = proxy_for(&url);
        let (key, host) = (url.origin().ascii_serialization(), url.host_str().unwrap_or_default().to_owned());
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
        let cached = clients.get(&key).filter(|(read, _)| *read == files).map(|(_, client)| client.clone());
        let client = if let Some(client) = cached {
            client
        } else {
            let client =
                self.connect(&files, proxy, server_name.map(|_| host.as_str())).map_err(VaultError::Unavailable)?;
            if clients.len() >= CLIENTS_MAX {
                clients.clear();
            }
            clients.insert(key, (files, client.clone()));
            client
        };
        drop(clients);
        send(&client, url, asked).await
    }

    /// Builds an HTTP client. `real_host` is the host to connect to if the URL contains `TLSServerName` instead.
    fn connect(
        &self,
        files: &TlsFiles,
        proxy: Option<String>,
        real_host: Option<&str>,
    ) -> Result<reqwest::Client, String> {
        let mut builder = reqwest::Client::builder().no_proxy().redirect(Policy::none()).timeout(REQUEST_TIMEOUT);
        if let Some(proxy) = proxy {
            // The value may contain a password, so the error does not repeat it.
            builder = builder.proxy(Proxy::all(proxy).map_err(|_| "HTTPS_PROXY or ALL_PROXY is not a valid URL")?);
        } else if let Some(host) = real_host {
            builder = builder.dns_resolver(Arc::new(FixedHostResolver(host.trim_matches(['[', ']']).to_owned())));
        }
        tls::configure(builder, files, self.settings.tls_server_name.as_deref())?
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

async fn send(client: &reqwest::Client, url: Url, asked: &VaultRequest<'_>) -> Result<reqwest::Response, VaultError> {
    let mut request = client.request(asked.method.clone(), url).header("X-Vault-Request", "true");
    if let Some(token) = asked.token {
        request = request.header("X-Vault-Token", token);
    }
    if !asked.namespace.is_empty() {
        request = request.header("X-Vault-Namespace", asked.namespace);
    }
    if let Some(body) = asked.body {
        request = request.header(CONTENT_TYPE, "application/json").body(body.to_string());
    }
    request.send().await.map_err(|error| {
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
        let host = self.0.clone();
        Box::pin(async move {
            let found = tokio::net::lookup_host((host.as_str(), 0)).await?;
            Ok(Box::new(found.collect::<Vec<SocketAddr>>().into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests;
