//! A server of a platform: where it is, and whose certificates count there.

use std::{sync::Arc, time::Duration};

use carrack_authority::x509::pem;
use carrack_raft::error_chain::chain_of;
use reqwest::redirect::Policy;
use rustls_pki_types::CertificateDer;

/// A URL, and the CA of its server if the system's are not to count.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remote {
    pub url: String,
    pub ca: Option<String>,
}

impl Remote {
    /// What came over plain HTTP from another machine could be anybody's.
    pub fn check(&self) -> Result<(), String> {
        let url = reqwest::Url::parse(&self.url).map_err(|error| format!("the URL is refused: {error}"))?;
        let is_here = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        if url.scheme() != "https" && !(url.scheme() == "http" && is_here) {
            return Err("the URL must begin with https://".into());
        }
        self.roots().map(drop)
    }

    fn roots(&self) -> Result<Option<rustls::RootCertStore>, String> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let certificates =
            pem::decode_certificates(ca).map_err(|error| format!("the CA certificate is refused: {error}"))?;
        let mut roots = rustls::RootCertStore::empty();
        for certificate in &certificates {
            let added = roots.add(CertificateDer::from(certificate.as_bytes().to_vec()));
            added.map_err(|error| format!("the CA certificate is refused: {error}"))?;
        }
        Ok(Some(roots))
    }

    /// A client that keeps its connections, follows no redirect, and gives up on a request after `within`.
    pub fn client(&self, within: Duration) -> Result<reqwest::Client, String> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let builder = reqwest::Client::builder().redirect(Policy::none()).timeout(within);
        let builder = match self.roots()? {
            Some(roots) => {
                let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider));
                let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
                builder.tls_backend_preconfigured(config.with_root_certificates(roots).with_no_client_auth())
            }
            None => {
                // The system's roots. An error says that it is there already.
                drop(provider.install_default());
                builder
            }
        };
        builder.build().map_err(|error| chain_of(&error))
    }
}

/// Why a request has no answer. The URL is left out: it is said elsewhere, or not for whoever asks.
pub fn failed(error: reqwest::Error) -> String {
    chain_of(&error.without_url())
}

/// The body of an answer, if it is not longer than this.
pub async fn body_of(mut answer: reqwest::Response, bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut body = Vec::new();
    while let Some(part) = answer.chunk().await.map_err(failed)? {
        body.extend_from_slice(&part);
        if body.len() > bytes_max {
            return Err(format!("the answer has more than {bytes_max} bytes"));
        }
    }
    Ok(body)
}
