//! Operator settings for roots in AWS Private CA. They include no credentials, because the standard AWS credential
//! sources are safer than storing credentials in the CA configuration.

/// The settings of Consul's `aws-pca` provider.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `ExistingARN`: the ARN of an existing CA to use.
    pub existing_arn: Option<String>,
    /// The AWS region. Defaults to the region in `existing_arn`, then to the one from the environment, profile or
    /// instance metadata.
    pub region: Option<String>,
    /// A custom service URL, for a VPC endpoint or a test.
    pub endpoint: Option<String>,
    /// `DeleteOnExit`: whether to delete the CA when another provider takes over. The caller acts on this setting.
    pub delete_on_exit: bool,
}

impl Settings {
    /// Returns the configured region, or else the region in the existing CA's ARN
    /// (`arn:PARTITION:acm-pca:REGION:ACCOUNT:certificate-authority/ID`).
    pub(crate) fn region(&self) -> Option<String> {
        let from_arn = || self.existing_arn.as_ref()?.split(':').nth(3).map(str::to_owned);
        self.region.clone().or_else(from_arn).filter(|region| !region.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_region_overrides_the_region_in_the_arn() {
        let arn = "arn:aws:acm-pca:eu-central-1:123456789012:certificate-authority/1";
        let from_arn = Settings { existing_arn: Some(arn.into()), ..Settings::default() };
        assert_eq!(from_arn.region().as_deref(), Some("eu-central-1"));

        let explicit = Settings { region: Some("eu-west-1".into()), ..from_arn };
        assert_eq!(explicit.region().as_deref(), Some("eu-west-1"));

        let bad = Settings { existing_arn: Some("my CA".into()), ..Settings::default() };
        assert_eq!(bad.region(), None);
    }
}
