//! TLS to a Vault server: `CAFile` and `CAPath`, the client certificate, and `TLSServerName`.

use std::sync::Arc;

use carrack_authority::x509::pem::{self, PemError};
use carrack_base::tls::bundle_endpoint::find_tls_error;
use carrack_ports::error_chain::format_chain;
use reqwest::{ClientBuilder, Identity};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        VerifierBuilderError, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::aws_lc_rs::default_provider,
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use zeroize::Zeroizing;

/// The contents of the configured TLS files.
#[derive(PartialEq, Eq)]
pub(super) struct TlsFiles {
    /// The trusted CA certificates in PEM. If `None`, the system trust store is used.
    pub(super) authorities: Option<String>,
    /// The client's certificate chain and its private key.
    pub(super) identity: Option<(Zeroizing<String>, Zeroizing<String>)>,
}

/// The reason why the TLS settings cannot be applied to a client.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsSetupError {
    #[error("TLSServerName is neither a DNS name nor an IP address")]
    InvalidServerName,
    #[error("CAFile or CAPath: {0}")]
    CaPem(PemError),
    #[error("CAFile or CAPath: certificate {number} is not valid X.509")]
    InvalidCa { number: usize },
    #[error("CAFile or CAPath: {0}")]
    Verifier(VerifierBuilderError),
    #[error("CertFile and KeyFile: {0}")]
    ClientPem(PemError),
    #[error("CertFile and KeyFile: {}", format_chain(.0))]
    ClientIdentity(reqwest::Error),
    #[error("KeyFile contains no unencrypted private key in PEM format")]
    MissingKey,
    #[error("CertFile and KeyFile: the key is of an unsupported type or does not match the certificate")]
    UnusableKey,
    #[error(transparent)]
    ProtocolVersions(Error),
}

/// Applies the TLS files to a client.
pub(super) fn configure(
    builder: ClientBuilder,
    files: &TlsFiles,
    server_name: Option<&str>,
) -> Result<ClientBuilder, TlsSetupError> {
    let Some(authorities) = &files.authorities else {
        // An error means that a crypto provider is already installed.
        let _ = default_provider().install_default();
        let Some((chain, key)) = &files.identity else { return Ok(builder) };
        let identity_pem = Zeroizing::new(format!("{}\n{}", chain.as_str(), key.as_str()));
        let identity = Identity::from_pem(identity_pem.as_bytes())
            .map_err(|error| TlsSetupError::ClientIdentity(error.without_url()))?;
        return Ok(builder.identity(identity));
    };

    let server_name = server_name.map(|name| ServerName::try_from(name.to_owned())).transpose();
    let server_name = server_name.map_err(|_| TlsSetupError::InvalidServerName)?;
    let verifier = Verifier::new(authorities, server_name)?;

    let config =
        ClientConfig::builder_with_provider(Arc::new(default_provider())).with_safe_default_protocol_versions();
    let config = config.map_err(TlsSetupError::ProtocolVersions)?;
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let config = match &files.identity {
        None => config.with_no_client_auth(),
        Some((chain, key)) => {
            let chain = decode(chain).map_err(TlsSetupError::ClientPem)?;
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
            let key = key.map_err(|_| TlsSetupError::MissingKey)?;
            let config = config.with_client_auth_cert(chain, key);
            config.map_err(|_| TlsSetupError::UnusableKey)?
        }
    };
    Ok(builder.tls_backend_preconfigured(config))
}

/// Explains why a server certificate was rejected, because rustls only prints the variant names of these errors.
pub(super) fn explain(error: &reqwest::Error) -> Option<String> {
    let Error::InvalidCertificate(error) = find_tls_error(error)? else { return None };
    let reason = match error {
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            "has expired or is not valid yet (check the clocks, or renew it)"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "is not valid for the expected name (set Address or TLSServerName to one of its subject alternative names)"
        }
        _ => "is not trusted (set CAFile to its CA, or to the certificate itself if it is self-signed)",
    };
    Some(format!("Vault's TLS certificate {reason}"))
}

fn decode(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let certificates = pem::decode_certificates(text)?;
    Ok(certificates.iter().map(|der| CertificateDer::from(der.as_bytes().to_vec())).collect())
}

/// A verifier that accepts a chain to a configured certificate, or that exact certificate, as Vault's own client does.
/// webpki alone rejects a server certificate with `CA:TRUE`, which `openssl req -x509` sets by default.
#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    server_name: Option<ServerName<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    fn new(authorities: &str, server_name: Option<ServerName<'static>>) -> Result<Self, TlsSetupError> {
        let trusted = decode(authorities).map_err(TlsSetupError::CaPem)?;
        let mut roots = RootCertStore::empty();
        for (number, certificate) in (1..).zip(&trusted) {
            roots.add(certificate.clone()).map_err(|_| TlsSetupError::InvalidCa { number })?;
        }

        let webpki = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider()));
        Ok(Self { trusted, server_name, webpki: webpki.build().map_err(TlsSetupError::Verifier)? })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let server_name = self.server_name.as_ref().unwrap_or(server_name);
        if !self.trusted.iter().any(|trusted| trusted.as_ref() == end_entity.as_ref()) {
            return self.webpki.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        }

        let (_, parsed) = x509_parser::parse_x509_certificate(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        let validity = parsed.validity();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }

        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
