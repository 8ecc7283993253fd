//! Downloads a key set, directly or through OpenID Connect discovery.

use std::{fmt, sync::Arc};

use carrack_base::{
    input_file,
    jwt::{
        key_set::{KeySet, KeySetError},
        printable,
    },
    log,
};
use reqwest::Url;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::auth::{
    endpoint::{EndpointError, RemoteEndpoint, RequestError},
    oidc::discovery::{APP_ID_QUERY, DISCOVERY_PATH, ProviderMetadata, split_discovery_url},
    provider_client::{ProviderClient, ProviderClientFactory, ProviderRequest, Redirects},
};

/// Size limit of a response. It fits the largest key set with a certificate in each key.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The reason why a key set cannot be fetched.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error("OpenID discovery failed: {error}")]
    Discovery { error: DiscoveryError },
    #[error(transparent)]
    Download(DownloadError),
    #[error("the `jwks_uri` of the discovery document: {0}")]
    DiscoveredDownload(DownloadError),
    #[error(transparent)]
    KeySet(#[from] KeySetError),
}

/// The OpenID discovery document is unavailable or invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum DiscoveryError {
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error("the OIDC discovery document is not valid JSON: {error}")]
    Json { error: serde_json::Error },
    #[error("the OIDC discovery document has no `issuer`")]
    NoIssuer,
    #[error("the issuer `{issuer}` in the OIDC discovery document does not match OIDCDiscoveryURL")]
    WrongIssuer { issuer: String },
    #[error("the OIDC discovery document has no `jwks_uri`")]
    NoJwksUri,
    #[error("`jwks_uri`: {error}")]
    InvalidJwksUri { error: EndpointError },
}

/// The reason why a document cannot be downloaded from an identity provider.
#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the identity provider responded with HTTP status {status}")]
    Status { status: u16 },
    #[error("the response is not UTF-8 text")]
    NotUtf8,
}

/// The location of a JWT key set. A direct URL and a discovery URL never share a cache entry, even if they are equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyEndpoint {
    /// The URL of the key set itself (`JWKSURL`).
    Jwks(RemoteEndpoint),
    /// The URL of an OpenID provider whose discovery document points to the key set (`OIDCDiscoveryURL`).
    Discovery(RemoteEndpoint),
}

pub(super) struct ProviderKeys {
    pub(super) keys: KeySet,
    /// The discovery document through which the keys were found.
    pub(super) metadata: Option<Arc<ProviderMetadata>>,
}

impl KeyEndpoint {
    pub(crate) const fn remote(&self) -> &RemoteEndpoint {
        let (Self::Jwks(remote) | Self::Discovery(remote)) = self;
        remote
    }

    pub(super) async fn fetch(self, factory: Arc<dyn ProviderClientFactory>) -> Result<ProviderKeys, FetchError> {
        let client = factory.client(self.remote(), Redirects::Follow)?;
        let (url, metadata) = match &self {
            Self::Jwks(remote) => (remote.url.clone(), None),
            Self::Discovery(remote) => {
                let discovered = discover(&*client, &remote.url).await;
                let (url, metadata) = discovered.map_err(|error| FetchError::Discovery { error })?;
                (url, Some(Arc::new(metadata)))
            }
        };

        let text = get(&*client, &url).await.map_err(|error| match self {
            Self::Jwks(_) => FetchError::Download(error),
            Self::Discovery(_) => FetchError::DiscoveredDownload(error),
        })?;

        let mut keys = KeySet::default();
        keys.add_jwks(&text).and_then(|()| keys.require_usable())?;
        if let Some(warning) = keys.warning() {
            log::warn!(url = %self, warning, "the key set of an auth method has unusable keys");
        }

        Ok(ProviderKeys { keys, metadata })
    }
}

/// Formats a URL without its credentials and query string, because unauthenticated clients see it in error messages.
impl fmt::Display for KeyEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Url::parse(&self.remote().url) {
            Ok(url) => write!(f, "{}{}", url.origin().ascii_serialization(), url.path()),
            Err(_) => f.write_str("an invalid URL"),
        }
    }
}

/// Fetches the OpenID discovery document, and returns its `jwks_uri` and its other metadata.
async fn discover(client: &dyn ProviderClient, url: &str) -> Result<(String, ProviderMetadata), DiscoveryError> {
    let (url, app_id) = split_discovery_url(url);
    let query = app_id.map(|id| format!("{APP_ID_QUERY}{id}")).unwrap_or_default();

    let text = get(client, &format!("{url}{DISCOVERY_PATH}{query}")).await?;
    let document: Value = serde_json::from_str(&text).map_err(|error| DiscoveryError::Json { error })?;

    let issuer = document["issuer"].as_str().ok_or(DiscoveryError::NoIssuer)?;
    if issuer.trim_end_matches('/') != url {
        return Err(DiscoveryError::WrongIssuer { issuer: printable(issuer) });
    }

    let jwks_uri = document["jwks_uri"].as_str().ok_or(DiscoveryError::NoJwksUri)?;
    RemoteEndpoint { url: jwks_uri.into(), ca: None }
        .check()
        .map_err(|error| DiscoveryError::InvalidJwksUri { error })?;
    Ok((jwks_uri.into(), ProviderMetadata::new(issuer, &document)))
}

async fn get(client: &dyn ProviderClient, url: &str) -> Result<Zeroizing<String>, DownloadError> {
    let request = ProviderRequest { url, form: None, authorization: None, response_bytes_max: RESPONSE_BYTES_MAX };
    let response = client.send(request).await?;
    if !response.is_success() {
        return Err(DownloadError::Status { status: response.status });
    }

    input_file::decode(&response.body).map_err(|_| DownloadError::NotUtf8)
}
