//! Issues certificates from a CA in AWS. The subject and SANs come from the CSR, and all other fields from the AWS
//! template.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_sdk_acmpca::{
    primitives::Blob,
    types::{Validity, ValidityPeriodType},
};
use sha2::{Digest as _, Sha256};

use crate::{
    KeyAlgorithm, PrivateCa,
    error::{AwsError, is_in_progress, map_sdk_error},
    poll_backoff::PollBackoff,
    private_ca::{expect_pem, missing_field},
};

/// Timeout for a certificate to be issued after AWS has accepted the request. Issuance usually takes about a second.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The path length constraint of a subordinate CA certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathLength {
    /// Path length 0, for an issuer that signs only leaves.
    Zero,
    /// Path length 1, for another root that is being cross-signed.
    One,
}

/// The parameters of an `IssueCertificate` request.
pub(crate) struct IssueParameters<'a> {
    /// The template name, which is the last part of the template's ARN.
    pub(crate) template: &'static str,
    /// The key algorithm of the signing CA.
    pub(crate) signer: KeyAlgorithm,
    pub(crate) csr_pem: &'a str,
    pub(crate) not_before: Option<SystemTime>,
    pub(crate) not_after: SystemTime,
    /// A name that is combined with the CSR to derive the idempotency token.
    pub(crate) name: &'a str,
}

impl PrivateCa {
    /// Signs a subordinate CA's CSR with the CA `arn`. If `not_before` is `None`, AWS uses the signing time minus one
    /// hour. AWS rejects a `not_after` that is later than the CA's own. Repeating the call with the same name and CSR
    /// within five minutes returns the same certificate.
    pub async fn sign(
        &self,
        arn: &str,
        csr_pem: &str,
        path_length: PathLength,
        not_before: Option<SystemTime>,
        not_after: SystemTime,
        name: &str,
    ) -> Result<String, AwsError> {
        let template = match path_length {
            PathLength::Zero => "SubordinateCACertificate_PathLen0/V1",
            PathLength::One => "SubordinateCACertificate_PathLen1/V1",
        };

        let signer = self.active_key(arn).await?;
        self.issue(arn, IssueParameters { template, signer, csr_pem, not_before, not_after, name }).await
    }

    pub(crate) async fn issue(&self, arn: &str, parameters: IssueParameters<'_>) -> Result<String, AwsError> {
        const ACTION: &str = "IssueCertificate";

        let request = self
            .client
            .issue_certificate()
            .certificate_authority_arn(arn)
            .template_arn(template_arn(arn, parameters.template))
            .signing_algorithm(parameters.signer.signing_algorithm())
            .csr(Blob::new(parameters.csr_pem))
            .set_validity_not_before(parameters.not_before.map(|time| validity(time, arn)).transpose()?)
            .validity(validity(parameters.not_after, arn)?)
            .idempotency_token(idempotency_token(&[
                "certificate",
                arn,
                parameters.template,
                parameters.csr_pem,
                parameters.name,
            ]));
        let response = request.send().await.map_err(map_sdk_error(ACTION, arn))?;

        let certificate =
            response.certificate_arn.ok_or_else(|| missing_field(ACTION, arn, "the certificate's ARN"))?;
        self.wait_for_certificate(arn, &certificate).await
    }

    async fn wait_for_certificate(&self, arn: &str, certificate: &str) -> Result<String, AwsError> {
        const ACTION: &str = "GetCertificate";

        let mut backoff = PollBackoff::new(ISSUE_TIMEOUT);
        loop {
            let request = self.client.get_certificate().certificate_authority_arn(arn).certificate_arn(certificate);
            match request.send().await {
                Ok(response) => return expect_pem(response.certificate, ACTION, arn),
                Err(error) if is_in_progress(&error) => {}
                Err(error) => return Err(map_sdk_error(ACTION, arn)(error)),
            }

            if !backoff.wait_for_next_attempt().await {
                return Err(AwsError::NotReady { what: "a certificate", about: arn.into(), within: ISSUE_TIMEOUT });
            }
        }
    }
}

/// Builds a template's ARN in the same partition as the CA: standard, China or GovCloud.
fn template_arn(arn: &str, template: &str) -> String {
    let partition = arn.split(':').nth(1).unwrap_or("aws");
    format!("arn:{partition}:acm-pca:::template/{template}")
}

fn validity(time: SystemTime, about: &str) -> Result<Validity, AwsError> {
    let bad_date = || AwsError::BadDate { about: about.into() };
    let since_epoch = time.duration_since(UNIX_EPOCH).map_err(|_| bad_date())?;
    let seconds = i64::try_from(since_epoch.as_secs()).map_err(|_| bad_date())?;

    let validity = Validity::builder().r#type(ValidityPeriodType::Absolute).value(seconds).build();
    validity.map_err(|_| bad_date())
}

/// Derives a deterministic idempotency token from `parts`, whose order matters. AWS allows at most 36 characters.
pub(crate) fn idempotency_token(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.len().to_be_bytes());
        hash.update(part);
    }
    hex::encode(&hash.finalize()[..TOKEN_BYTES])
}

const TOKEN_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idempotency_token_is_deterministic_unambiguous_and_short() {
        assert_eq!(idempotency_token(&["a", "b"]), idempotency_token(&["a", "b"]));
        assert_ne!(idempotency_token(&["a", "b"]), idempotency_token(&["ab"]));
        assert_eq!(idempotency_token(&[&"a".repeat(1000)]).len(), 32);
    }

    #[test]
    fn template_arn_uses_the_partition_of_the_ca() {
        let arn = "arn:aws-us-gov:acm-pca:us-gov-west-1:123456789012:certificate-authority/1";
        assert_eq!(template_arn(arn, "T/V1"), "arn:aws-us-gov:acm-pca:::template/T/V1");
    }
}
