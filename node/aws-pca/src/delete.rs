//! Deletes a CA for the `DeleteOnExit` setting. AWS charges a monthly fee even for an unused CA.

use aws_sdk_acmpca::types::CertificateAuthorityStatus;

use crate::{
    PrivateCa,
    error::{AwsError, map_sdk_error},
    private_ca::status_of,
};

/// Number of days during which AWS can restore a deleted CA. This is the minimum that AWS accepts.
const RESTORABLE_DAYS: i32 = 7;

impl PrivateCa {
    /// Disables and deletes a CA. AWS can restore it on request for seven days. Does nothing if the CA is already
    /// deleted.
    pub async fn delete(&self, arn: &str) -> Result<(), AwsError> {
        match status_of(&self.describe(arn).await?, arn)? {
            CertificateAuthorityStatus::Deleted => return Ok(()),
            CertificateAuthorityStatus::Active => self.disable(arn).await?,
            _ => {}
        }

        let request = self.client.delete_certificate_authority().certificate_authority_arn(arn);
        let response = request.permanent_deletion_time_in_days(RESTORABLE_DAYS).send().await;
        response.map(drop).map_err(map_sdk_error("DeleteCertificateAuthority", arn))
    }

    async fn disable(&self, arn: &str) -> Result<(), AwsError> {
        let request = self.client.update_certificate_authority().certificate_authority_arn(arn);
        let response = request.status(CertificateAuthorityStatus::Disabled).send().await;
        response.map(drop).map_err(map_sdk_error("UpdateCertificateAuthority", arn))
    }
}
