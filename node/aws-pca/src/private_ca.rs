//! Sets up the AWS Private CA client, and reads the status and certificate of a CA.

use std::{error::Error as _, time::Duration};

use aws_config::{BehaviorVersion, Region, retry::RetryConfig, timeout::TimeoutConfig};
use aws_credential_types::provider::{ProvideCredentials, error::CredentialsError};
use aws_sdk_acmpca::{
    Client,
    types::{CertificateAuthority, CertificateAuthorityStatus, CertificateAuthorityUsageMode},
};
use tokio::time::timeout;

use crate::{
    KeyAlgorithm, Settings,
    error::{AwsError, causes, map_sdk_error},
    http_client::{ProxySelector, host, is_loopback},
};

/// Timeout for discovering the region, and separately the credentials, from the environment, profile, container or
/// instance metadata. Outside of AWS, the metadata service may never respond.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one attempt of an AWS request. `REQUEST_TIMEOUT` limits all attempts together, including backoff.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of attempts for a request that is throttled or fails in transit.
const ATTEMPTS_MAX: u32 = 5;
const FIRST_RETRY_AFTER: Duration = Duration::from_millis(200);

/// A client for AWS Private CA. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct PrivateCa {
    pub(crate) client: Client,
}

/// The certificate and chain of a CA in AWS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The CA's own certificate, as PEM.
    pub pem: String,
    /// The certificates of the parent CAs as PEM, nearest first. Empty for a root.
    pub chain_pem: String,
    /// The algorithm of the CA's key.
    pub key: KeyAlgorithm,
}

impl PrivateCa {
    /// Creates a client, resolving the region and credentials through the standard AWS provider chains. Sends no
    /// request to AWS Private CA.
    pub async fn open(settings: &Settings) -> Result<Self, AwsError> {
        let timeouts = TimeoutConfig::builder()
            .connect_timeout(ATTEMPT_TIMEOUT)
            .operation_attempt_timeout(ATTEMPT_TIMEOUT)
            .operation_timeout(REQUEST_TIMEOUT);
        let retries = RetryConfig::standard().with_max_attempts(ATTEMPTS_MAX).with_initial_backoff(FIRST_RETRY_AFTER);

        let mut loader =
            aws_config::defaults(BehaviorVersion::latest()).timeout_config(timeouts.build()).retry_config(retries);
        loader = loader.http_client(ProxySelector::from_env());
        if let Some(region) = settings.region() {
            loader = loader.region(Region::new(region));
        }
        if let Some(endpoint) = &settings.endpoint {
            loader = loader.endpoint_url(endpoint);
        }

        let config = timeout(DISCOVERY_TIMEOUT, loader.load()).await.map_err(|_| AwsError::NoRegion)?;
        if config.region().is_none() {
            return Err(AwsError::NoRegion);
        }
        if !config.endpoint_url().is_none_or(is_secure) {
            return Err(AwsError::InsecureEndpoint);
        }

        let no_credentials = |reason| AwsError::NoCredentials { reason };
        let provider = config
            .credentials_provider()
            .ok_or_else(|| no_credentials("no credential provider is configured".into()))?;
        let credentials = timeout(DISCOVERY_TIMEOUT, provider.provide_credentials()).await;
        let credentials = credentials.map_err(|_| {
            no_credentials(format!("no credential provider responded within {} s", DISCOVERY_TIMEOUT.as_secs()))
        })?;
        credentials.map_err(|error| no_credentials(describe_credentials_error(&error)))?;

        Ok(Self { client: Client::new(&config) })
    }

    /// Fetches the certificate and chain of a CA, which must be active.
    pub async fn certificate(&self, arn: &str) -> Result<Certificate, AwsError> {
        const ACTION: &str = "GetCertificateAuthorityCertificate";
        let key = self.active_key(arn).await?;

        let request = self.client.get_certificate_authority_certificate().certificate_authority_arn(arn);
        let response = request.send().await.map_err(map_sdk_error(ACTION, arn))?;

        let pem = expect_pem(response.certificate, ACTION, arn)?;
        Ok(Certificate { pem, chain_pem: response.certificate_chain.unwrap_or_default(), key })
    }

    /// Returns whether the CA is in short-lived certificate mode, in which AWS limits every certificate to seven days.
    pub async fn is_short_lived(&self, arn: &str) -> Result<bool, AwsError> {
        Ok(self.describe(arn).await?.usage_mode() == Some(&CertificateAuthorityUsageMode::ShortLivedCertificate))
    }

    /// Returns the key algorithm of a CA. Fails if the CA is not active.
    pub(crate) async fn active_key(&self, arn: &str) -> Result<KeyAlgorithm, AwsError> {
        let ca = self.describe(arn).await?;
        match status_of(&ca, arn)? {
            CertificateAuthorityStatus::Active => key_of(&ca, arn),
            other => Err(not_active(arn, other)),
        }
    }

    pub(crate) async fn describe(&self, arn: &str) -> Result<CertificateAuthority, AwsError> {
        let request = self.client.describe_certificate_authority().certificate_authority_arn(arn);
        let response = request.send().await.map_err(map_sdk_error(DESCRIBE, arn))?;
        response.certificate_authority.ok_or_else(|| missing_field(DESCRIBE, arn, "a CA"))
    }
}

/// Returns whether the endpoint uses TLS or is on loopback.
fn is_secure(endpoint: &str) -> bool {
    endpoint.starts_with("https://") || (endpoint.starts_with("http://") && is_loopback(&host(endpoint)))
}

/// Formats a credentials error on one line. If no credentials were found, the SDK's message is a heading followed by
/// one line per provider that it tried.
fn describe_credentials_error(error: &CredentialsError) -> String {
    match (error, error.source()) {
        (CredentialsError::CredentialsNotLoaded(_), Some(providers)) => {
            providers.to_string().lines().skip(1).map(str::trim).collect::<Vec<_>>().join("; ")
        }
        _ => causes(error),
    }
}

const DESCRIBE: &str = "DescribeCertificateAuthority";

pub(crate) fn status_of<'a>(
    ca: &'a CertificateAuthority,
    arn: &str,
) -> Result<&'a CertificateAuthorityStatus, AwsError> {
    ca.status().ok_or_else(|| missing_field(DESCRIBE, arn, "the CA's status"))
}

fn key_of(ca: &CertificateAuthority, arn: &str) -> Result<KeyAlgorithm, AwsError> {
    let algorithm = ca.certificate_authority_configuration().map(|configuration| configuration.key_algorithm());
    let algorithm = algorithm.ok_or_else(|| missing_field(DESCRIBE, arn, "the CA's key algorithm"))?;
    KeyAlgorithm::from_sdk(algorithm)
        .ok_or_else(|| AwsError::UnsupportedKey { arn: arn.into(), algorithm: algorithm.as_str().into() })
}

/// Builds the error for a CA that is not active, with advice that depends on its status.
pub(crate) fn not_active(arn: &str, status: &CertificateAuthorityStatus) -> AwsError {
    let next = match status {
        CertificateAuthorityStatus::Creating => "retry in a minute",
        CertificateAuthorityStatus::PendingCertificate => "install the CA's certificate in AWS, then retry",
        CertificateAuthorityStatus::Disabled => "enable the CA in AWS, or use another CA",
        CertificateAuthorityStatus::Deleted => {
            "restore the deleted CA in AWS before its restoration period ends, or use another CA"
        }
        _ => "use another CA",
    };

    AwsError::NotActive { arn: arn.into(), status: status.as_str().into(), next }
}

/// Returns `text` if it starts with a PEM certificate header, and fails otherwise.
pub(crate) fn expect_pem(text: Option<String>, action: &'static str, about: &str) -> Result<String, AwsError> {
    let pem = text.filter(|text| text.trim_start().starts_with("-----BEGIN CERTIFICATE-----"));
    pem.ok_or_else(|| missing_field(action, about, "a certificate"))
}

pub(crate) fn missing_field(action: &'static str, about: &str, missing: &'static str) -> AwsError {
    AwsError::InvalidResponse { action, about: about.into(), missing }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::PathLength;

    #[test]
    fn plain_http_is_allowed_only_on_loopback() {
        for secure in
            ["https://vpce-1.acm-pca.example", "http://127.0.0.1:5000", "http://[::1]:5000/", "http://localhost"]
        {
            assert!(is_secure(secure), "{secure}");
        }

        for insecure in
            ["http://acm-pca.example", "http://localhost:80@acm-pca.example", "http://127.0.0.1.example", "ftp://a"]
        {
            assert!(!is_secure(insecure), "{insecure}");
        }
    }

    /// Compiles only if every client future is `Send`, which a server's tasks require.
    #[test]
    fn client_futures_are_send() {
        fn expect_send<T: Send>(_: impl FnOnce(&'static PrivateCa) -> T) {}
        expect_send(|ca| ca.certificate("arn"));
        expect_send(|ca| ca.create_root("name", KeyAlgorithm::EcP256, "mesh.example", SystemTime::UNIX_EPOCH));
        expect_send(|ca| ca.sign("arn", "csr", PathLength::Zero, None, SystemTime::UNIX_EPOCH, "name"));
        expect_send(|ca| ca.delete("arn"));
    }
}
