//! Roots in AWS Private CA. The AWS SDK is slow to build, so the provider is behind the `aws-pca` feature.

#[cfg(feature = "aws-pca")]
mod provider;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::external::ExternalProviderPorts;
use crate::provider::CaProvider;

/// The settings of Consul's `aws-pca` provider. Each server gets its credentials from the standard AWS credential
/// chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AwsSettings {
    /// `ExistingARN`: the CA to use. If `None`, a CA is created for each root.
    pub existing_arn: Option<String>,
    /// `Region`: the AWS region of the CA. If `None`, the servers' region is used.
    pub region: Option<String>,
    /// `Endpoint`: a VPC endpoint or a test endpoint.
    pub endpoint: Option<String>,
    /// `DeleteOnExit`: whether a CA that carrack created is deleted when its root is removed from the trust bundle.
    pub deletes_on_exit: bool,
}

/// The reason why the AWS Private CA settings are unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AwsSettingsError {
    #[error("this build does not support AWS Private CA; build carrack with `--features aws-pca`")]
    NotBuilt,
    #[error("ExistingARN is not the ARN of a CA; expected arn:aws:acm-pca:REGION:ACCOUNT:certificate-authority/ID")]
    InvalidArn,
}

impl AwsSettings {
    /// Returns the human-readable location of the roots: the configured CA's ARN, or else the AWS region.
    pub fn location(&self) -> String {
        let region = || format!("AWS {}", self.region.as_deref().unwrap_or("in the servers' region"));
        self.existing_arn.clone().unwrap_or_else(region)
    }

    pub(crate) fn check(&self) -> Result<(), AwsSettingsError> {
        if !cfg!(feature = "aws-pca") {
            return Err(AwsSettingsError::NotBuilt);
        }

        let is_ca_arn = |arn: &str| arn.starts_with("arn:") && arn.split(':').nth(2) == Some("acm-pca");
        if self.existing_arn.as_ref().is_some_and(|arn| !is_ca_arn(arn)) {
            return Err(AwsSettingsError::InvalidArn);
        }
        Ok(())
    }

    #[cfg(feature = "aws-pca")]
    pub(crate) fn provider(&self, id: &str, ports: &ExternalProviderPorts) -> Arc<dyn CaProvider> {
        Arc::new(provider::AwsProvider::new(id, self.clone(), ports))
    }

    #[cfg(not(feature = "aws-pca"))]
    pub(crate) fn provider(&self, id: &str, _: &ExternalProviderPorts) -> Arc<dyn CaProvider> {
        Arc::new(UnsupportedAwsProvider(id.to_owned()))
    }
}

/// A stub that replaces the AWS provider in a build without `aws-pca`. It is used if another build has configured the
/// provider.
#[cfg(not(feature = "aws-pca"))]
struct UnsupportedAwsProvider(String);

#[cfg(not(feature = "aws-pca"))]
mod not_built {
    use carrack_authority::{
        roots::root::{CrossCert, NewRoot, Root},
        x509::SignedCertificate,
    };
    use futures::future::{BoxFuture, FutureExt, ready};

    use super::UnsupportedAwsProvider;
    use crate::provider::{CaProvider, CrossCertToSign, IssuerToSign, ProviderError, RootRequest};

    impl UnsupportedAwsProvider {
        fn refused<T: Send + 'static>(&self) -> BoxFuture<'static, Result<T, ProviderError>> {
            let reason = "this server's build does not support AWS Private CA; build carrack with \
                 `--features aws-pca`";
            ready(Err(ProviderError::Refused { provider: self.0.clone(), reason: reason.into() })).boxed()
        }
    }

    impl CaProvider for UnsupportedAwsProvider {
        fn name(&self) -> &str {
            &self.0
        }

        fn create_root(&self, _: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
            self.refused()
        }

        fn sign_issuer<'a>(
            &'a self,
            _: &'a Root,
            _: IssuerToSign,
        ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
            self.refused()
        }

        fn can_cross_sign(&self) -> bool {
            true
        }

        fn cross_sign<'a>(
            &'a self,
            _: &'a Root,
            _: CrossCertToSign,
        ) -> BoxFuture<'a, Result<CrossCert, ProviderError>> {
            self.refused()
        }
    }
}
