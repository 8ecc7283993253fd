//! Builds HTTP clients for external endpoints, such as identity providers, from a URL and an optional CA certificate.

use std::{str::FromStr, sync::Arc, time::Duration};

use carrack_authority::x509::pem::{self, PemError};
use carrack_base::{http_proxy::with_environment_proxy, network::http_client::builder_with_timeout};
use carrack_ports::error_chain::format_chain;
use reqwest::{Url, redirect::Policy};
use rustls_pki_types::CertificateDer;

/// The maximum number of redirects that one request follows.
const REDIRECTS_MAX: usize = 10;

/// The error of [`Url::parse`], which reqwest does not re-export.
pub type UrlError = <Url as FromStr>::Err;

/// An endpoint's settings are invalid, or its client cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("the URL is invalid: {error}")]
    InvalidUrl { error: UrlError },
    #[error("the URL must begin with https://")]
    NotHttps,
    #[error("the URL of a bundle endpoint must not contain a user name or password")]
    Userinfo,
    #[error("the CA certificate is invalid: {error}")]
    MalformedCa { error: PemError },
    #[error("the CA certificate is invalid: {error}")]
    UnusableCa { error: rustls::Error },
    #[error(transparent)]
    Tls(rustls::Error),
    #[error("{}", format_chain(.0))]
    Client(reqwest::Error),
}

/// A request received no complete response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{}", format_chain(.0))]
    Transport(reqwest::Error),
    #[error("the response has more than {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
}

impl From<reqwest::Error> for RequestError {
    /// Removes the URL, which may contain credentials.
    fn from(error: reqwest::Error) -> Self {
        Self::Transport(error.without_url())
    }
}

/// The reason why a redirect is not followed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum RedirectError {
    #[error("the server sent more than {REDIRECTS_MAX} redirects")]
    TooMany,
    #[error("the server redirected to a URL with a user name or password")]
    Userinfo,
    #[error("the server redirected to a URL that does not use HTTPS")]
    NotHttps,
}

/// An external endpoint: its URL, and an optional CA certificate that replaces the system trust store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteEndpoint {
    pub url: String,
    pub ca: Option<String>,
}

impl RemoteEndpoint {
    /// Validates the URL and the CA certificate. Plain HTTP is allowed only on loopback, because responses from a
    /// remote host could be forged.
    pub fn check(&self) -> Result<(), EndpointError> {
        let url = Url::parse(&self.url).map_err(|error| EndpointError::InvalidUrl { error })?;
        if url.scheme() != "https" && !is_loopback_http(&url) {
            return Err(EndpointError::NotHttps);
        }

        self.roots().map(drop)
    }

    fn roots(&self) -> Result<Option<rustls::RootCertStore>, EndpointError> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let certificates = pem::decode_certificates(ca).map_err(|error| EndpointError::MalformedCa { error })?;

        let mut roots = rustls::RootCertStore::empty();
        for certificate in &certificates {
            let added = roots.add(CertificateDer::from(certificate.as_bytes().to_vec()));
            added.map_err(|error| EndpointError::UnusableCa { error })?;
        }
        Ok(Some(roots))
    }

    /// Builds a client that reuses connections, follows no redirects, and times out requests after `timeout`.
    pub fn client(&self, timeout: Duration) -> Result<reqwest::Client, EndpointError> {
        self.build_client(timeout, Policy::none())
    }

    /// Builds a client for public documents such as key sets. It follows redirects, so it must never send a bearer
    /// token.
    pub fn redirecting_client(&self, timeout: Duration) -> Result<reqwest::Client, EndpointError> {
        self.build_client(timeout, redirect_policy(check_redirect))
    }

    /// Builds a client for a SPIFFE bundle endpoint with the `https_web` profile.
    pub fn bundle_client(&self, timeout: Duration) -> Result<reqwest::Client, EndpointError> {
        self.build_client(timeout, bundle_redirects())
    }

    fn build_client(&self, timeout: Duration, redirects: Policy) -> Result<reqwest::Client, EndpointError> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let builder = with_environment_proxy(builder_with_timeout(timeout)).redirect(redirects).referer(false);

        let builder = match self.roots()? {
            Some(roots) => {
                let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider));
                let config = config.with_safe_default_protocol_versions().map_err(EndpointError::Tls)?;
                builder.tls_backend_preconfigured(config.with_root_certificates(roots).with_no_client_auth())
            }
            None => {
                // Use the system trust store, which needs a default crypto provider. An error only means that a
                // provider is already installed.
                drop(provider.install_default());
                builder
            }
        };

        builder.build().map_err(EndpointError::Client)
    }
}

/// Checks the URL of a SPIFFE bundle endpoint (SPIFFE Federation sections 5.2.1.1 and 5.2.2.1).
/// Plain HTTP on loopback is allowed unless the endpoint must present an SVID.
pub fn check_bundle_url(url: &str, requires_svid: bool) -> Result<(), EndpointError> {
    let url = Url::parse(url).map_err(|error| EndpointError::InvalidUrl { error })?;
    if url.scheme() != "https" && (requires_svid || !is_loopback_http(&url)) {
        Err(EndpointError::NotHttps)
    } else if has_userinfo(&url) {
        Err(EndpointError::Userinfo)
    } else {
        Ok(())
    }
}

/// Returns a redirect policy that follows redirects only to valid bundle endpoint URLs.
pub fn bundle_redirects() -> Policy {
    redirect_policy(|previous, target| {
        if has_userinfo(target) {
            return Err(RedirectError::Userinfo);
        }
        check_redirect(previous, target)
    })
}

fn redirect_policy(check: fn(&[Url], &Url) -> Result<(), RedirectError>) -> Policy {
    Policy::custom(move |attempt| match check(attempt.previous(), attempt.url()) {
        Ok(()) => attempt.follow(),
        Err(reason) => attempt.error(reason),
    })
}

fn has_userinfo(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

pub(crate) fn is_loopback_http(url: &Url) -> bool {
    url.scheme() == "http" && matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"))
}

/// Checks a redirect target. `previous` starts with the original URL. Plain HTTP is allowed only while every URL in the
/// chain is HTTP on loopback.
fn check_redirect(previous: &[Url], target: &Url) -> Result<(), RedirectError> {
    if previous.len() > REDIRECTS_MAX {
        return Err(RedirectError::TooMany);
    }

    if target.scheme() == "https" || previous.iter().chain([target]).all(is_loopback_http) {
        Ok(())
    } else {
        Err(RedirectError::NotHttps)
    }
}

/// Describes a failed request without its URL. Callers either report the URL themselves or must not reveal it to the
/// client.
pub fn describe_request_error(error: reqwest::Error) -> String {
    format_chain(&error.without_url())
}

/// Reads a response body, and fails if it exceeds `bytes_max`.
pub async fn read_body(mut response: reqwest::Response, bytes_max: usize) -> Result<Vec<u8>, RequestError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > bytes_max {
            return Err(RequestError::TooLarge { bytes_max });
        }
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundle_urls_use_https_without_userinfo() {
        for (url, for_web, for_spiffe) in [
            ("https://a.example:8443/bundle?a=b", true, true),
            ("http://localhost/bundle", true, false),
            ("http://a.example/bundle", false, false),
            ("https://user@a.example/bundle", false, false),
            ("https://:password@a.example/bundle", false, false),
        ] {
            let accepted = [false, true].map(|requires_svid| check_bundle_url(url, requires_svid).is_ok());
            assert_eq!(accepted, [for_web, for_spiffe], "{url}");
        }
    }

    #[test]
    fn redirects_never_downgrade_to_http() {
        for (from, to, is_followed) in [
            ("https://a.example", "https://b.example", true),
            ("http://localhost", "https://b.example", true),
            ("http://localhost", "http://127.0.0.1:8080", true),
            ("https://a.example", "http://a.example", false),
            ("https://a.example", "http://127.0.0.1", false),
            ("https://localhost", "http://localhost", false),
            ("http://localhost", "http://b.example", false),
        ] {
            let result = check_redirect(&[from.parse().unwrap()], &to.parse().unwrap());
            assert_eq!(result.is_ok(), is_followed, "{from} to {to}");
        }
    }
}
