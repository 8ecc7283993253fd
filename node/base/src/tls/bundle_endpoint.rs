//! TLS client for another trust domain's SPIFFE bundle endpoint. It implements the `https_spiffe` profile, and produces
//! readable errors for both `https_spiffe` and `https_web`.

use std::{error::Error as StdError, io, sync::Arc, time::Duration};

use carrack_authority::{
    key::Der,
    spiffe::SpiffeUri,
    text::error_text::path_error,
    x509::{
        chain::{ChainError, Usage},
        svid::{SvidError, verify_svid},
    },
};
use reqwest::redirect::Policy;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::{
    clock::{TlsClock, timestamp},
    config::{bundle_endpoint_client, signature_algorithms},
};
use crate::{http_proxy::with_environment_proxy, network::http_client::builder_with_timeout};

const OUTSIDE_VALIDITY: &str =
    "the endpoint's certificate has expired or is not valid yet; check the clocks, or ask its operator to renew it";

/// The reason why the endpoint's certificate was rejected, with advice for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct EndpointRefusal(String);

/// A verifier that accepts only an X509-SVID with the expected SPIFFE ID, and ignores the host name.
#[derive(Debug)]
struct EndpointVerifier {
    id: SpiffeUri,
    roots: Vec<Der>,
}

impl EndpointVerifier {
    fn explain(&self, error: &SvidError) -> String {
        let id = &self.id;
        let domain = self.id.trust_domain();

        match error {
            SvidError::NoBundle(found) => {
                format!(
                    "the server {id} was expected, but the endpoint is in the trust domain {found}; check the URL \
                     and --spiffe-id"
                )
            }
            SvidError::Chain(ChainError::Untrusted(
                webpki::Error::UnknownIssuer
                | webpki::Error::InvalidSignatureForPublicKey
                | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_),
            )) => format!(
                "the endpoint's certificate is not signed by a root in the stored bundle of {domain}; if that trust \
                 domain has replaced its roots, get the current bundle from its operator and run `carrack bundle set \
                 {domain} FILE`"
            ),
            SvidError::Chain(ChainError::Untrusted(
                webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. },
            )) => OUTSIDE_VALIDITY.into(),
            SvidError::Chain(ChainError::Untrusted(webpki::Error::NameConstraintViolation)) => format!(
                "the endpoint's certificate violates the name constraints of a CA, or that CA has URI name \
                 constraints, which carrack does not support; ask the operator of {domain} to check its CAs"
            ),
            SvidError::Chain(ChainError::Untrusted(cause)) => format!(
                "the endpoint's certificate chain fails X.509 path validation: {}; inspect it with `openssl s_client \
                 -showcerts`",
                path_error(cause)
            ),
            other => format!(
                "the endpoint's certificate is not a valid X509-SVID: {other}; check the URL, and omit --spiffe-id \
                 if the endpoint has a Web PKI certificate"
            ),
        }
    }
}

impl ServerCertVerifier for EndpointVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain: Vec<_> = std::iter::once(end_entity).chain(intermediates).collect();
        let roots_of = |domain: &_| if domain == self.id.trust_domain() { self.roots.clone() } else { Vec::new() };

        let reason = match verify_svid(&chain, roots_of, timestamp(now), Usage::Server) {
            Ok(svid) if svid.id == self.id => return Ok(ServerCertVerified::assertion()),
            Ok(svid) => {
                format!(
                    "the server {} was expected, but the endpoint is {}; check the URL and --spiffe-id",
                    self.id, svid.id
                )
            }
            Err(error) => self.explain(&error),
        };

        Err(CertificateError::Other(OtherError(Arc::new(EndpointRefusal(reason)))).into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, signature_algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}

/// Builds an HTTP client for the `https_spiffe` profile. Every server, including the target of a redirect, must present
/// `id`. `roots` are the roots of `id`'s trust domain.
pub fn https_spiffe_client(
    roots: Vec<Der>,
    id: SpiffeUri,
    clock: &TlsClock,
    redirects: Policy,
    timeout: Duration,
) -> reqwest::Result<reqwest::Client> {
    let config = bundle_endpoint_client(Arc::new(EndpointVerifier { id, roots }), clock);
    let builder = builder_with_timeout(timeout).https_only(true).redirect(redirects).referer(false);
    with_environment_proxy(builder).tls_backend_preconfigured(config).build()
}

/// Explains why a request to a bundle endpoint failed, and what to do. This is needed because rustls errors print as
/// bare variant names.
pub fn explain_request_error(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "the endpoint did not respond in time; check that this server can reach it".into();
    }
    if let Some(tls) = find_tls_error(&error) {
        return explain_tls_error(tls);
    }

    let cause = causes(&error).last().unwrap_or(&error);
    if error.is_redirect() {
        format!("{cause}; ask the endpoint's operator for its current URL")
    } else {
        format!("the request to the endpoint failed: {cause}; check the URL and that this server can reach it")
    }
}

/// Returns the TLS error that caused a request to fail, if any.
pub fn find_tls_error(error: &reqwest::Error) -> Option<&Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&cause| {
        // `io::Error::source` skips the error that it wraps.
        let wrapped = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        wrapped.map(|inner| inner as &dyn StdError).or_else(|| cause.source())
    })
}

fn explain_tls_error(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else {
        return "the TLS connection to the endpoint failed; check that it serves TLS 1.2 or 1.3 and requires no client \
             certificate".into();
    };

    match error {
        CertificateError::Other(other) if other.0.is::<EndpointRefusal>() => other.0.to_string(),
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => OUTSIDE_VALIDITY.into(),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the endpoint's certificate is not valid for the host name in the URL; check the URL".into()
        }
        CertificateError::UnknownIssuer => {
            "the endpoint's certificate is not signed by a CA in this server's system trust store; if it is an \
             X509-SVID, run `carrack bundle federate` with --spiffe-id and --bundle"
                .into()
        }
        _ => "the endpoint's certificate or its handshake signature is invalid; inspect it with `openssl s_client \
             -showcerts`"
            .into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_validation_error_names_its_cause() {
        let verifier = EndpointVerifier { id: "spiffe://partner.test/server".parse().unwrap(), roots: Vec::new() };
        let explain = |cause| verifier.explain(&SvidError::Chain(ChainError::Untrusted(cause)));

        assert!(explain(webpki::Error::NameConstraintViolation).contains("URI name constraints"));
        assert!(explain(webpki::Error::PathLenConstraintViolated).contains("path length"));
    }
}
