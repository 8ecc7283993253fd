//! A new root in AWS: a CA, its request, its own signature on it, the certificate installed. Who calls again after a crash, at whichever
//! step, finds the CA by its subject and goes on.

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
    error::{AwsError, failed, is_in_progress},
    issue::{Order, token},
    patience::Patience,
    private_ca::{not_active, status_of, without},
};

/// How long a CA is waited for after AWS has taken the request.
const CREATED_WITHIN: Duration = Duration::from_secs(60);
/// How many pages of CAs are looked through; AWS has up to 100 on a page, and an account usually at most 200.
const PAGES_MAX: usize = 20;
/// The tag that tells people and IAM policies whose CA it is.
const NAME_TAG: &str = "carrack:name";
/// The longest organization in a subject (RFC 5280 appendix A.1).
const ORGANIZATION_CHARACTERS_MAX: usize = 64;

impl PrivateCa {
    /// Makes a root of this name in this trust domain, or finishes one that was begun, and gives its ARN. A root that is there and active is
    /// left as it is.
    pub async fn make_root(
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
        // Another server may have installed its own certificate before any of the steps.
        match self.active_key(&arn).await {
            Ok(_) => Ok(arn),
            Err(_) => Err(error),
        }
    }

    /// Performs the read-only first step of [`Self::make_root`], which checks the endpoint, the credentials and the permission to list CAs.
    pub async fn check_access(&self, name: &str, trust_domain: &str) -> Result<(), AwsError> {
        self.find(name, &common_name(name, trust_domain)).await.map(drop)
    }

    /// The CA whose subject has this common name, unless it is deleted or was never made.
    pub async fn of_common_name(&self, common_name: &str) -> Result<Option<String>, AwsError> {
        self.find(common_name, common_name).await
    }

    /// The root with this subject, unless it is deleted or was never made.
    async fn find(&self, name: &str, common_name: &str) -> Result<Option<String>, AwsError> {
        let mut next_page = None;
        for _ in 0..PAGES_MAX {
            let asked = self.client.list_certificate_authorities().resource_owner(ResourceOwner::SelfValue);
            let answer = asked.set_next_token(next_page).send().await;
            let answer = answer.map_err(failed("ListCertificateAuthorities", name))?;
            let cas = answer.certificate_authorities.unwrap_or_default();
            if let Some(ca) = cas.into_iter().find(|ca| is_ours(ca, common_name)) {
                return Ok(ca.arn);
            }
            next_page = answer.next_token;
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
        let asked = self
            .client
            .create_certificate_authority()
            .certificate_authority_type(CertificateAuthorityType::Root)
            .certificate_authority_configuration(configuration.map_err(|_| without(ACTION, name, "a key"))?)
            .idempotency_token(token(&["root", common_name]))
            .tags(tag.map_err(|_| without(ACTION, name, "a tag"))?);
        let answer = asked.send().await.map_err(failed(ACTION, name))?;
        answer.certificate_authority_arn.ok_or_else(|| without(ACTION, name, "the CA's ARN"))
    }

    /// Waits until the CA is made; false: it has no certificate yet.
    async fn is_active_already(&self, arn: &str) -> Result<bool, AwsError> {
        let mut patience = Patience::of(CREATED_WITHIN);
        loop {
            match status_of(&self.describe(arn).await?, arn)? {
                CertificateAuthorityStatus::Active => return Ok(true),
                CertificateAuthorityStatus::PendingCertificate => return Ok(false),
                CertificateAuthorityStatus::Creating => {}
                // Whoever disabled it had a reason, which a new one would go around.
                other => return Err(not_active(arn, other)),
            }
            if !patience.is_left().await {
                return Err(AwsError::NotReady { what: "the key", about: arn.into(), within: CREATED_WITHIN });
            }
        }
    }

    async fn request_of(&self, arn: &str) -> Result<String, AwsError> {
        const ACTION: &str = "GetCertificateAuthorityCsr";
        let mut patience = Patience::of(CREATED_WITHIN);
        loop {
            let asked = self.client.get_certificate_authority_csr().certificate_authority_arn(arn);
            match asked.send().await {
                Ok(answer) => return answer.csr.ok_or_else(|| without(ACTION, arn, "a certificate request")),
                Err(error) if is_in_progress(&error) => {}
                Err(error) => return Err(failed(ACTION, arn)(error)),
            }
            if !patience.is_left().await {
                return Err(AwsError::NotReady { what: "the request", about: arn.into(), within: CREATED_WITHIN });
            }
        }
    }

    /// Has the CA sign its own certificate, and installs that.
    async fn activate(&self, arn: &str, name: &str, key: KeyAlgorithm, not_after: SystemTime) -> Result<(), AwsError> {
        let csr_pem = self.request_of(arn).await?;
        let template = "RootCACertificate/V1";
        let order = Order { template, signer: key, csr_pem: &csr_pem, not_before: None, not_after, name };
        let certificate = self.issue(arn, order).await?;
        let asked = self.client.import_certificate_authority_certificate().certificate_authority_arn(arn);
        let installed = asked.certificate(Blob::new(certificate)).send().await;
        installed.map(drop).map_err(failed("ImportCertificateAuthorityCertificate", arn))
    }
}

/// One for each name in each trust domain, and so one for each key: an account may have the roots of several meshes.
fn common_name(name: &str, trust_domain: &str) -> String {
    format!("carrack root {}", token(&[trust_domain, name]))
}

fn is_ours(ca: &CertificateAuthority, common_name: &str) -> bool {
    let subject = ca.certificate_authority_configuration().and_then(|configuration| configuration.subject());
    let is_gone = matches!(ca.status(), Some(CertificateAuthorityStatus::Deleted | CertificateAuthorityStatus::Failed));
    subject.and_then(Asn1Subject::common_name) == Some(common_name) && !is_gone
}
