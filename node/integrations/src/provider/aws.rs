//! Roots in AWS Private CA. AWS' SDK takes long to build, so only a build with the feature `aws-pca` has it, as packages do.

#[cfg(feature = "aws-pca")]
mod provider;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::external::OutsidePorts;
use crate::provider::CaProvider;

/// Consul's settings of its provider `aws-pca`. Credentials come to each server as to every program for AWS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AwsSettings {
    /// `ExistingARN`: the CA to use; `None`: one is made for each root.
    pub existing_arn: Option<String>,
    /// `Region`
    pub region: Option<String>,
    /// `Endpoint`: of a VPC, or of a test.
    pub endpoint: Option<String>,
    /// `DeleteOnExit`: what was made here is deleted when its root leaves the bundle.
    pub deletes_on_exit: bool,
}

impl AwsSettings {
    /// See [`super::Settings::place`].
    pub fn place(&self) -> String {
        let of_account = || format!("AWS {}", self.region.as_deref().unwrap_or("in the servers' region"));
        self.existing_arn.clone().unwrap_or_else(of_account)
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if !cfg!(feature = "aws-pca") {
            return Err(
                "this build has no AWS Private CA: install a package of carrack, or build it with `--features aws-pca`"
                    .into(),
            );
        }
        if self
            .existing_arn
            .as_ref()
            .is_some_and(|arn| !arn.starts_with("arn:") || arn.split(':').nth(2) != Some("acm-pca"))
        {
            return Err(
                "ExistingARN is no CA's: it looks like arn:aws:acm-pca:REGION:ACCOUNT:certificate-authority/ID".into(),
            );
        }
        Ok(())
    }

    #[cfg(feature = "aws-pca")]
    pub(crate) fn provider(&self, id: &str, ports: &OutsidePorts) -> Arc<dyn CaProvider> {
        Arc::new(provider::AwsProvider::new(id, self.clone(), ports))
    }

    #[cfg(not(feature = "aws-pca"))]
    pub(crate) fn provider(&self, id: &str, _: &OutsidePorts) -> Arc<dyn CaProvider> {
        Arc::new(NotBuilt(id.to_owned()))
    }
}

/// What stands for the provider in a build without it, where another build has configured it.
#[cfg(not(feature = "aws-pca"))]
struct NotBuilt(String);

#[cfg(not(feature = "aws-pca"))]
mod not_built {
    use carrack_authority::{
        root::{Bridge, NewRoot, Root},
        x509::SignedCertificate,
    };
    use futures::future::{BoxFuture, FutureExt, ready};

    use super::NotBuilt;
    use crate::provider::{BridgeToSign, CaProvider, IssuerToSign, ProviderError, RootRequest};

    impl NotBuilt {
        fn refused<T: Send + 'static>(&self) -> BoxFuture<'static, Result<T, ProviderError>> {
            let reason = "this server's build has no AWS Private CA: install a package of carrack, or build it with `--features aws-pca`";
            ready(Err(ProviderError::Refused { provider: self.0.clone(), reason: reason.into() })).boxed()
        }
    }

    impl CaProvider for NotBuilt {
        fn name(&self) -> &str {
            &self.0
        }

        fn make_root(&self, _: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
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

        fn cross_sign<'a>(&'a self, _: &'a Root, _: BridgeToSign) -> BoxFuture<'a, Result<Bridge, ProviderError>> {
            self.refused()
        }
    }
}
