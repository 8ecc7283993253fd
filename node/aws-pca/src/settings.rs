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
        let of_arn = || self.existing_arn.as_ref()?.split(':').nth(3).map(str::to_owned);
        self.region.clone().or_else(of_arn).filter(|region| !region.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_the_one_that_is_set_or_that_of_the_existing_ca() {
        let arn = "arn:aws:acm-pca:eu-central-1:123456789012:certificate-authority/1";
        let of_arn = Settings { existing_arn: Some(arn.into()), ..Settings::default() };
        assert_eq!(of_arn.region().as_deref(), Some("eu-central-1"));
        let set = Settings { region: Some("eu-west-1".into()), ..of_arn };
        assert_eq!(set.region().as_deref(), Some("eu-west-1"));
        let bad = Settings { existing_arn: Some("my CA".into()), ..Settings::default() };
        assert_eq!(bad.region(), None);
    }
}
