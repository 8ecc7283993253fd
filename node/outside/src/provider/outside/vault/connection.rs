//! Requests to a Vault or OpenBao server. The files that the settings name are read again for each connection, so that whoever renews them
//! tells nobody.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use carrack_authority::x509::pem::{self, PEM_BYTES_MAX};
use carrack_host::written_text::read_text;
use reqwest::{
    Certificate, Identity, Method, Url,
    dns::{Addrs, Name, Resolve, Resolving},
    header::{CONTENT_TYPE, LOCATION},
    redirect::Policy,
};
use serde_json::Value;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

use super::settings::VaultSettings;
use crate::platform::remote::{body_of, failed};

/// How long one request may take: a server that is sealed or far away is not waited for.
const ANSWERS_WITHIN: Duration = Duration::from_secs(8);
/// The longest answer: the list of a mount's issuers.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// How much of its own words is repeated.
const SHOWN_CHARACTERS: usize = 300;
/// How many files of `CAPath` are read.
const CA_FILES_MAX: usize = 256;

/// What cannot be had from a Vault, in words for an operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Trouble {
    /// It gives no answer that can be used.
    #[error("{0}")]
    Away(String),
    /// It does not know who asks: no policy helps.
    #[error(
        "it refuses the credentials ({what}: {why}): they are wrong, were revoked, or have ended; give others with `carrack ca config`"
    )]
    Unknown {
        /// What was asked for.
        what: String,
        /// What it said.
        why: String,
    },
    /// It refuses the token that, for what it says, is one.
    #[error("it does not allow {what}: {why}")]
    Forbidden {
        /// What was asked for.
        what: String,
        /// What it said.
        why: String,
    },
    /// It refuses what was asked.
    #[error("it refuses {what}: {why}")]
    Refused {
        /// What was asked for.
        what: String,
        /// What it said.
        why: String,
    },
}

/// What is asked.
pub(super) struct Asked<'a> {
    pub(super) method: Method,
    /// Below `/v1/`.
    pub(super) path: &'a str,
    pub(super) namespace: &'a str,
    pub(super) token: Option<&'a str>,
    pub(super) body: Option<&'a Value>,
}

impl Asked<'_> {
    /// Whether credentials are shown for a token.
    fn is_login(&self) -> bool {
        self.token.is_none() && self.path.starts_with("auth/")
    }
}

/// The connections to one server.
pub(super) struct Connection {
    settings: Arc<VaultSettings>,
    open: Mutex<Option<(Files, reqwest::Client)>>,
}

/// What the settings' files hold.
#[derive(PartialEq, Eq)]
struct Files {
    authorities: Option<String>,
    identity: Option<(Zeroizing<String>, Zeroizing<String>)>,
}

impl Connection {
    pub(super) fn new(settings: Arc<VaultSettings>) -> Self {
        Self { settings, open: Mutex::const_new(None) }
    }

    /// The answer's JSON; null where it has none.
    pub(super) async fn ask(&self, asked: &Asked<'_>) -> Result<Value, Trouble> {
        let client = self.client().await?;
        let url = self.url(asked.path)?;
        let mut answer = send(&client, url, asked).await?;
        // A standby sends clients to the active server, unless it forwards what they ask.
        if matches!(answer.status().as_u16(), 307 | 308) {
            let to =
                answer.headers().get(LOCATION).and_then(|to| to.to_str().ok()).and_then(|to| to.parse::<Url>().ok());
            let is_as_safe = |to: &Url| to.scheme() == "https" || self.settings.address.starts_with("http://");
            let to =
                to.filter(is_as_safe).ok_or_else(|| Trouble::Away("it sends elsewhere, to no HTTPS address".into()))?;
            answer = send(&client, to, asked).await?;
        }
        let status = answer.status().as_u16();
        let body = body_of(answer, ANSWER_BYTES_MAX).await.map_err(Trouble::Away)?;
        let read = serde_json::from_slice::<Value>(&body);
        let what = || format!("{} {}", asked.method, asked.path);
        let why = || {
            let errors = read.as_ref().ok().and_then(|body| body["errors"].as_array());
            let errors = errors.into_iter().flatten().filter_map(Value::as_str);
            let errors = errors.map(str::trim).collect::<Vec<_>>().join("; ");
            let shown: String = errors.chars().filter(|it| !it.is_control()).take(SHOWN_CHARACTERS).collect();
            if shown.is_empty() { format!("status {status}") } else { shown }
        };
        match status {
            204 => Ok(Value::Null),
            200..=299 => {
                read.map_err(|_| Trouble::Away("it answers with something that is no JSON: is it a Vault?".into()))
            }
            403 if asked.is_login() || why().contains("invalid token") => {
                Err(Trouble::Unknown { what: what(), why: why() })
            }
            403 => Err(Trouble::Forbidden { what: what(), why: why() }),
            429 => Err(Trouble::Away("it limits the rate of requests: they are tried again".into())),
            503 => Err(Trouble::Away(format!("it is sealed or not ready ({}): an operator of it unseals it", why()))),
            _ => Err(Trouble::Refused { what: what(), why: why() }),
        }
    }

    /// With a server name of its own the URL has that, and leads to the address all the same.
    fn url(&self, path: &str) -> Result<Url, Trouble> {
        let bad = |error: &dyn std::fmt::Display| Trouble::Away(format!("its Address cannot be used: {error}"));
        let mut url = Url::parse(&self.settings.address).map_err(|error| bad(&error))?;
        url.set_path(&format!("/v1/{path}"));
        if let Some(name) = &self.settings.tls_server_name {
            url.set_host(Some(name)).map_err(|error| bad(&error))?;
        }
        Ok(url)
    }

    async fn client(&self) -> Result<reqwest::Client, Trouble> {
        let files = self.files().await?;
        let mut open = self.open.lock().await;
        if let Some((_, client)) = open.as_ref().filter(|(read, _)| *read == files) {
            return Ok(client.clone());
        }
        let client = self.connect(&files).map_err(Trouble::Away)?;
        *open = Some((files, client.clone()));
        Ok(client)
    }

    fn connect(&self, files: &Files) -> Result<reqwest::Client, String> {
        // An error says that it is there already.
        drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
        let mut builder = reqwest::Client::builder().redirect(Policy::none()).timeout(ANSWERS_WITHIN);
        if self.settings.tls_server_name.is_some() {
            let address = Url::parse(&self.settings.address).map_err(|error| error.to_string())?;
            let host = address.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
            builder = builder.dns_resolver(Arc::new(AddressOf(host)));
        }
        if let Some(authorities) = &files.authorities {
            let read = pem::decode_certificates(authorities).map_err(|error| format!("CAFile or CAPath: {error}"))?;
            let read = read.iter().map(|der| Certificate::from_der(der.as_bytes())).collect::<Result<Vec<_>, _>>();
            builder = builder.tls_certs_only(read.map_err(|error| format!("CAFile or CAPath: {}", failed(error)))?);
        }
        if let Some((certificates, key)) = &files.identity {
            let both = Zeroizing::new(format!("{}\n{}", certificates.as_str(), key.as_str()));
            let identity = Identity::from_pem(both.as_bytes());
            builder = builder.identity(identity.map_err(|error| format!("CertFile and KeyFile: {}", failed(error)))?);
        }
        builder.build().map_err(failed)
    }

    async fn files(&self) -> Result<Files, Trouble> {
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
        Ok(Files { authorities: (!authorities.is_empty()).then_some(authorities), identity })
    }
}

async fn send(client: &reqwest::Client, url: Url, asked: &Asked<'_>) -> Result<reqwest::Response, Trouble> {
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
    request.send().await.map_err(|error| Trouble::Away(format!("it does not answer: {}", failed(error))))
}

async fn ca_files(directory: Option<&str>) -> Result<Vec<PathBuf>, Trouble> {
    let Some(directory) = directory else { return Ok(Vec::new()) };
    let failed =
        |error: std::io::Error| Trouble::Away(format!("CAPath {directory} cannot be read on this server: {error}"));
    let mut entries = tokio::fs::read_dir(directory).await.map_err(failed)?;
    let mut paths = Vec::new();
    while let Some(entry) = entries.next_entry().await.map_err(failed)? {
        // Names with a dot first are a mounted volume's own.
        let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
        if !is_hidden && tokio::fs::metadata(entry.path()).await.is_ok_and(|found| found.is_file()) {
            paths.push(entry.path());
        }
        if paths.len() > CA_FILES_MAX {
            return Err(Trouble::Away(format!("CAPath {directory} has more than {CA_FILES_MAX} files")));
        }
    }
    paths.sort();
    Ok(paths)
}

/// The text of a file that the settings name.
pub(super) async fn read(path: &Path) -> Result<Zeroizing<String>, Trouble> {
    let text = read_text(path, PEM_BYTES_MAX).await;
    text.map_err(|error| Trouble::Away(format!("{} cannot be read on this server: {error}", path.display())))
}

/// Leads every name to one host.
struct AddressOf(String);

impl Resolve for AddressOf {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move {
            let found = tokio::net::lookup_host((host.as_str(), 0)).await?;
            Ok(Box::new(found.collect::<Vec<SocketAddr>>().into_iter()) as Addrs)
        })
    }
}
