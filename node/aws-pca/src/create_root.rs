//! Creates a root CA in AWS: create the CA, fetch its CSR, self-sign it, and import the certificate. After a crash at
//! any step, the next call finds the CA by its subject and resumes.

use std::time::{Duration, SystemTime};

use aws_sdk_acmpca::{
    primitives::Blob,
    types::{
        Asn1Subject, CertificateAuthority, CertificateAuthorityConfiguration, CertificateAuthorityStatus,
        CertificateAuthorityType, ResourceOwner, Tag,
    },
};

use crate::{
    KeyAlgorithm, PrivateCa,
    error::{AwsError, is_in_progress, map_sdk_error},
    issue::{IssueParameters, idempotency_token},
    poll_backoff::PollBackoff,
    private_ca::{missing_field, not_active, status_of},
};

/// Timeout for a CA to be created after AWS has accepted the request.
const CREATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of pages to search when listing CAs. A page has up to 100 CAs, and an account usually has at most
/// 200.
const PAGES_MAX: usize = 20;
/// The tag that identifies a CA to operators and IAM policies.
const NAME_TAG: &str = "carrack:name";
/// Maximum length of the organization name in a subject (RFC 5280 appendix A.1).
const ORGANIZATION_CHARACTERS_MAX: usize = 64;

impl PrivateCa {
    /// Creates the root CA with this name in this trust domain, or finishes a partially created one, and returns its
    /// ARN. An existing active root is left unchanged.
    pub async fn create_root(
        &self,
        name: &str,
        key: KeyAlgorithm,
        trust_domain: &str,
        not_after: SystemTime,
    ) -> Result<String, AwsError> {
        let common_name = common_name(name, trust_domain);
        let arn = match self.find(name, &common_name).await? {
            Some(arn) => arn,
            None => self.create(name, key, &common_name, trust_domain).await?,
        };
        if self.is_active_already(&arn).await? {
            return Ok(arn);
        }

        let Err(error) = self.activate(&arn, name, key, not_after).await else { return Ok(arn) };

        // Activation may have failed because another server imported its own certificate first. In that case the CA is
        // already active.
        match self.active_key(&arn).await {
            Ok(_) => Ok(arn),
            Err(_) => Err(error),
        }
    }

    /// Performs the read-only first step of [`Self::create_root`], which checks the endpoint, the credentials and the
    /// permission to list CAs.
    pub async fn check_access(&self, name: &str, trust_domain: &str) -> Result<(), AwsError> {
        self.find(name, &common_name(name, trust_domain)).await.map(drop)
    }

    /// Returns the ARN of the CA whose subject has this common name, or `None` if there is none or it is deleted.
    pub async fn find_by_common_name(&self, common_name: &str) -> Result<Option<String>, AwsError> {
        self.find(common_name, common_name).await
    }

    /// Searches the account's CAs for `common_name`, skipping deleted and failed ones. `name` is used only in errors.
    async fn find(&self, name: &str, common_name: &str) -> Result<Option<String>, AwsError> {
        let mut next_page = None;
        for _ in 0..PAGES_MAX {
            let request = self.client.list_certificate_authorities().resource_owner(ResourceOwner::SelfValue);
            let response = request.set_next_token(next_page).send().await;
            let response = response.map_err(map_sdk_error("ListCertificateAuthorities", name))?;

            let cas = response.certificate_authorities.unwrap_or_default();
            if let Some(ca) = cas.into_iter().find(|ca| is_live_match(ca, common_name)) {
                return Ok(ca.arn);
            }

            next_page = response.next_token;
            if next_page.is_none() {
                return Ok(None);
            }
        }

        Err(AwsError::TooManyCas { name: name.into(), pages_max: PAGES_MAX })
    }

    async fn create(
        &self,
        name: &str,
        key: KeyAlgorithm,
        common_name: &str,
        trust_domain: &str,
    ) -> Result<String, AwsError> {
        const ACTION: &str = "CreateCertificateAuthority";

        let organization: String = trust_domain.chars().take(ORGANIZATION_CHARACTERS_MAX).collect();
        let configuration = CertificateAuthorityConfiguration::builder()
            .key_algorithm(key.to_sdk())
            .signing_algorithm(key.signing_algorithm())
            .subject(Asn1Subject::builder().common_name(common_name).organization(organization).build())
            .build();
        let tag = Tag::builder().key(NAME_TAG).value(name).build();

        let request = self
            .client
            .create_certificate_authority()
            .certificate_authority_type(CertificateAuthorityType::Root)
            .certificate_authority_configuration(configuration.map_err(|_| missing_field(ACTION, name, "a key"))?)
            .idempotency_token(idempotency_token(&["root", common_name]))
            .tags(tag.map_err(|_| missing_field(ACTION, name, "a tag"))?);

        let response = request.send().await.map_err(map_sdk_error(ACTION, name))?;
        response.certificate_authority_arn.ok_or_else(|| missing_field(ACTION, name, "the CA's ARN"))
    }

    /// Waits until AWS has created the CA. Returns `true` if the CA is active, and `false` if it has no certificate
    /// yet.
    async fn is_active_already(&self, arn: &str) -> Result<bool, AwsError> {
        let mut backoff = PollBackoff::new(CREATE_TIMEOUT);
        loop {
            match status_of(&self.describe(arn).await?, arn)? {
                CertificateAuthorityStatus::Active => return Ok(true),
                CertificateAuthorityStatus::PendingCertificate => return Ok(false),
                CertificateAuthorityStatus::Creating => {}
                // Do not replace a disabled CA with a new one. That would bypass the decision of the person who
                // disabled it.
                other => return Err(not_active(arn, other)),
            }

            if !backoff.wait_for_next_attempt().await {
                return Err(AwsError::NotReady { what: "the CA key", about: arn.into(), within: CREATE_TIMEOUT });
            }
        }
    }

    async fn fetch_csr(&self, arn: &str) -> Result<String, AwsError> {
        const ACTION: &str = "GetCertificateAuthorityCsr";

        let mut backoff = PollBackoff::new(CREATE_TIMEOUT);
        loop {
            let request = self.client.get_certificate_authority_csr().certificate_authority_arn(arn);
            match request.send().await {
                Ok(response) => {
                    return response.csr.ok_or_else(|| missing_field(ACTION, arn, "a certificate signing request"));
                }
                Err(error) if is_in_progress(&error) => {}
                Err(error) => return Err(map_sdk_error(ACTION, arn)(error)),
            }

            if !backoff.wait_for_next_attempt().await {
                return Err(AwsError::NotReady {
                    what: "the certificate signing request",
                    about: arn.into(),
                    within: CREATE_TIMEOUT,
                });
            }
        }
    }

    /// Issues the CA's self-signed certificate and imports it, which activates the CA.
    async fn activate(&self, arn: &str, name: &str, key: KeyAlgorithm, not_after: SystemTime) -> Result<(), AwsError> {
        let csr_pem = self.fetch_csr(arn).await?;
        let template = "RootCACertificate/V1";
        let parameters =
            IssueParameters { template, signer: key, csr_pem: &csr_pem, not_before: None, not_after, name };
        let certificate = self.issue(arn, parameters).await?;

        let request = self.client.import_certificate_authority_certificate().certificate_authority_arn(arn);
        let response = request.certificate(Blob::new(certificate)).send().await;
        response.map(drop).map_err(map_sdk_error("ImportCertificateAuthorityCertificate", arn))
    }
}

/// Derives the root's common name. It is unique per name and trust domain, and therefore per key, because one account
/// may hold the roots of several meshes.
fn common_name(name: &str, trust_domain: &str) -> String {
    format!("carrack root {}", idempotency_token(&[trust_domain, name]))
}

fn is_live_match(ca: &CertificateAuthority, common_name: &str) -> bool {
    let subject = ca.certificate_authority_configuration().and_then(|configuration| configuration.subject());
    let is_gone = matches!(ca.status(), Some(CertificateAuthorityStatus::Deleted | CertificateAuthorityStatus::Failed));
    subject.and_then(Asn1Subject::common_name) == Some(common_name) && !is_gone
}
