//! The AWS Private CA provider. It creates or adopts a CA in AWS and signs with AWS templates, which copy the subject
//! and the alternative names from the CSR.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use carrack_authority::{
    id::KeyId,
    key::{Der, KeyKind},
    roots::root::{CrossCert, NewRoot, Root},
    time::{Timestamp, format_go_duration},
    x509::{
        CertificateFacts, SignedCertificate,
        chain::{check_cross_cert, check_issuer},
        pem,
        supplied::{SuppliedRootRequirements, check_supplied},
    },
};
use carrack_aws_pca::{AwsError, Certificate, KeyAlgorithm, PathLength, PrivateCa, Settings};
use carrack_ports::error_chain::format_chain;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::AwsSettings;
use crate::provider::{
    CaProvider, CrossCertToSign, IssuerToSign, ProviderCheck, ProviderError, RootRequest, certificate_error,
    external::ExternalProviderPorts,
};

/// Margin before the CA's expiry. A certificate must not outlive its CA, and AWS checks that against its own clock.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// The longest issuer lifetime in short-lived certificate mode: AWS allows seven days, and backdates a certificate by
/// one hour.
const SHORT_LIVED_TTL_MAX: Duration = Duration::from_hours(7 * 24 - 1);

pub(super) struct AwsProvider {
    id: String,
    settings: AwsSettings,
    client: OnceCell<PrivateCa>,
    /// Cached CA ARNs, by root ID.
    arns: Mutex<BTreeMap<KeyId, String>>,
}

impl AwsProvider {
    pub(super) fn new(id: &str, settings: AwsSettings, _: &ExternalProviderPorts) -> Self {
        Self { id: id.into(), settings, client: OnceCell::new(), arns: Mutex::default() }
    }

    fn refused(&self, reason: String) -> ProviderError {
        ProviderError::Refused { provider: self.id.clone(), reason }
    }

    fn failed(&self, error: &AwsError) -> ProviderError {
        self.refused(format_chain(error))
    }

    async fn client(&self) -> Result<&PrivateCa, ProviderError> {
        let AwsSettings { existing_arn, region, endpoint, deletes_on_exit } = self.settings.clone();
        let settings = Settings { existing_arn, region, endpoint, delete_on_exit: deletes_on_exit };
        let client = self.client.get_or_try_init(|| PrivateCa::open(&settings)).await;
        client.map_err(|error| self.failed(&error))
    }

    async fn certificate(&self, arn: &str) -> Result<Certificate, ProviderError> {
        self.client().await?.certificate(arn).await.map_err(|error| self.failed(&error))
    }

    async fn is_short_lived(&self, arn: &str) -> Result<bool, ProviderError> {
        self.client().await?.is_short_lived(arn).await.map_err(|error| self.failed(&error))
    }

    /// Checks that the CA can be the next root, and can sign issuers with the configured lifetime.
    async fn adopt(&self, arn: &str, request: &RootRequest) -> Result<NewRoot, ProviderError> {
        let (_, intermediate_ttl) = request.subordinate_ttls;
        if intermediate_ttl > SHORT_LIVED_TTL_MAX && self.is_short_lived(arn).await? {
            return Err(self.refused(format!(
                "the CA {arn} is in short-lived certificate mode, which limits certificates to 7 days, but \
                 IntermediateCertTTL is {}; use a general-purpose CA, or set IntermediateCertTTL to {} or less",
                format_go_duration(intermediate_ttl),
                format_go_duration(SHORT_LIVED_TTL_MAX)
            )));
        }

        self.check(&self.certificate(arn).await?, request)
    }

    fn first_certificate(&self, text: &str) -> Result<SignedCertificate, ProviderError> {
        let first = pem::decode_certificates(text).ok().and_then(|certificates| certificates.into_iter().next());
        let der = first.ok_or_else(|| self.refused("the response from AWS does not contain a certificate".into()))?;
        let facts = CertificateFacts::read(der.as_bytes()).map_err(certificate_error)?;
        Ok(SignedCertificate { der, facts })
    }

    /// Returns the ARN of the CA for the next root. That is the configured CA, unless it is already in the trust
    /// bundle. Otherwise, creates a CA if `may_create` is set, and returns `None` if it is not.
    async fn next_root_arn(&self, request: &RootRequest, may_create: bool) -> Result<Option<String>, ProviderError> {
        if let Some(arn) = &self.settings.existing_arn {
            let existing = self.first_certificate(&self.certificate(arn).await?.pem)?;
            let bundle = request.bundle_facts().map_err(certificate_error)?;
            if !bundle.iter().any(|root| root.public_key == existing.facts.public_key) {
                return Ok(Some(arn.clone()));
            }
        }

        if !may_create {
            return Ok(None);
        }
        let algorithm = self.algorithm(request.key_kind)?;
        let not_after = system_time(request.now.plus(request.ttl));
        let created =
            self.client().await?.create_root(&request.name, algorithm, request.trust_domain.as_str(), not_after).await;
        created.map(Some).map_err(|error| self.failed(&error))
    }

    /// Lists the permissions that cannot be checked in advance. AWS Private CA has no dry run, and IAM policies may
    /// depend on the ARN and tags of a CA that does not exist yet.
    fn unchecked_permissions(&self, creates: bool) -> String {
        let mut actions = vec!["IssueCertificate", "GetCertificate"];
        if creates {
            actions.extend([
                "CreateCertificateAuthority",
                "TagCertificateAuthority",
                "DescribeCertificateAuthority",
                "GetCertificateAuthorityCsr",
                "ImportCertificateAuthorityCertificate",
                "GetCertificateAuthorityCertificate",
            ]);
        }
        if creates && self.settings.deletes_on_exit {
            actions.extend(["UpdateCertificateAuthority", "DeleteCertificateAuthority"]);
        }
        format!("these acm-pca permissions were not checked, because AWS has no dry run: {}", actions.join(", "))
    }

    fn algorithm(&self, kind: KeyKind) -> Result<KeyAlgorithm, ProviderError> {
        match kind {
            KeyKind::EcP256 => Ok(KeyAlgorithm::EcP256),
            KeyKind::EcP384 => Ok(KeyAlgorithm::EcP384),
            KeyKind::Rsa2048 => Ok(KeyAlgorithm::Rsa2048),
            KeyKind::Rsa3072 => Ok(KeyAlgorithm::Rsa3072),
            KeyKind::Rsa4096 => Ok(KeyAlgorithm::Rsa4096),
            KeyKind::Ed25519 | KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => Err(self.refused(format!(
                "the provider for AWS Private CA does not support {kind} keys; set another PrivateKeyType"
            ))),
        }
    }

    /// Returns the ARN of a root's CA.
    async fn arn(&self, root: &Root) -> Result<String, ProviderError> {
        if let Some(cached) = self.arns.lock().get(&root.material.id) {
            return Ok(cached.clone());
        }

        let facts = CertificateFacts::read(root.material.certificate.as_bytes()).map_err(certificate_error)?;
        let mut found = None;
        if let Some(arn) = &self.settings.existing_arn {
            let has_root_key =
                self.first_certificate(&self.certificate(arn).await?.pem)?.facts.public_key == facts.public_key;
            found = has_root_key.then(|| arn.clone());
        }

        if found.is_none() {
            let name = carrack_authority::x509::common_name(&facts.subject).unwrap_or_default();
            found = self.client().await?.find_by_common_name(&name).await.map_err(|error| self.failed(&error))?;
        }
        let arn = found
            .ok_or_else(|| self.refused(format!("the CA of root {} no longer exists in AWS", root.material.id)))?;

        self.arns.lock().insert(root.material.id, arn.clone());
        Ok(arn)
    }

    fn check(&self, certificate: &Certificate, request: &RootRequest) -> Result<NewRoot, ProviderError> {
        let ca = self.first_certificate(&certificate.pem)?;
        let bundle = request.bundle_facts().map_err(certificate_error)?;
        let (leaf_ttl, intermediate_ttl) = request.subordinate_ttls;
        let requirements = SuppliedRootRequirements {
            key: &ca.facts.public_key,
            trust_domain: &request.trust_domain,
            leaf_ttl,
            intermediate_ttl,
            now: request.now,
            bundle: &bundle,
            without_cross_signing: true,
        };

        // Verifiers need a self-signed trust anchor, and AWS cannot issue a self-signed certificate for a subordinate
        // CA.
        if !ca.facts.is_self_issued() {
            return Err(self.refused(
                "the CA in AWS is signed by another CA; set ExistingARN to a root CA, or omit ExistingARN".into(),
            ));
        }

        let checked = check_supplied(&certificate.pem, &requirements);
        let checked = checked.and_then(|supplied| request.dns_names.check(&supplied).map(|()| supplied));
        let root = checked.map_err(|error| self.refused(format!("the CA in AWS cannot be used: {error}")))?.root;

        Ok(NewRoot {
            id: root.facts.key_id.unwrap_or(root.facts.public_key.id),
            provider: self.id.clone(),
            certificate: root.der,
            chain: Vec::new(),
            key_kind: root.facts.public_key.kind,
            not_before: root.facts.not_before,
            not_after: root.facts.not_after,
            sealed_key: None,
        })
    }

    async fn sign(
        &self,
        root: &Root,
        csr: &Der,
        path_length: PathLength,
        (not_before, not_after): (Option<Timestamp>, Timestamp),
    ) -> Result<Der, ProviderError> {
        let arn = self.arn(root).await?;
        let csr = pem::encode(pem::CERTIFICATE_REQUEST, csr);
        let not_before = not_before.map(system_time);
        let not_after = system_time(not_after);

        let signed = self.client().await?.sign(&arn, &csr, path_length, not_before, not_after, "carrack").await;
        Ok(self.first_certificate(&signed.map_err(|error| self.failed(&error))?)?.der)
    }
}

fn system_time(at: Timestamp) -> SystemTime {
    UNIX_EPOCH + at.since(Timestamp::EPOCH)
}

impl CaProvider for AwsProvider {
    fn name(&self) -> &str {
        &self.id
    }

    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        async move {
            let arn = self
                .next_root_arn(&request, true)
                .await?
                .ok_or_else(|| self.refused("AWS did not create a CA".into()))?;
            let root = self.adopt(&arn, &request).await?;
            self.arns.lock().insert(root.id, arn);
            Ok(root)
        }
        .boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        async move {
            let not_after = issuer.now.plus(issuer.ttl).min(root.material.not_after.minus(EXPIRY_MARGIN));
            let der = self.sign(root, issuer.csr.der(), PathLength::Zero, (None, not_after)).await?;

            let root = CertificateFacts::read(root.material.certificate.as_bytes()).map_err(certificate_error)?;
            let checked =
                check_issuer(der.as_bytes(), issuer.csr.public_key(), &root, issuer.csr.trust_domain(), issuer.now);
            let facts = checked.map_err(|error| {
                self.refused(format!("the issuer certificate that AWS signed cannot be used: {error}"))
            })?;
            Ok(SignedCertificate { der, facts })
        }
        .boxed()
    }

    fn can_cross_sign(&self) -> bool {
        true
    }

    fn needs_cross_sign_csr(&self) -> bool {
        true
    }

    fn cross_sign<'a>(
        &'a self,
        root: &'a Root,
        cross_cert: CrossCertToSign,
    ) -> BoxFuture<'a, Result<CrossCert, ProviderError>> {
        async move {
            let read = |der: &Der| CertificateFacts::read(der.as_bytes()).map_err(certificate_error);
            let old_root = read(&root.material.certificate)?;
            let new_root = read(&cross_cert.next_root)?;
            let csr = cross_cert.request.ok_or_else(|| {
                self.refused(
                    "AWS can cross-sign the new root only if that root's CA provider can create a CSR; run \
                     `carrack ca rollback`, then rotate with `--without-cross-signing`"
                        .into(),
                )
            })?;

            let not_before = old_root.not_before.max(new_root.not_before);
            let not_after = old_root.not_after.minus(EXPIRY_MARGIN).min(new_root.not_after);
            let certificate = self.sign(root, &csr, PathLength::One, (Some(not_before), not_after)).await?;

            let checked = check_cross_cert(certificate.as_bytes(), &old_root, &new_root);
            let facts = checked.map_err(|error| {
                self.refused(format!("the cross-signed certificate from AWS cannot be used: {error}"))
            })?;
            Ok(CrossCert {
                certificate,
                signed_by: root.material.id,
                not_before: facts.not_before,
                not_after: facts.not_after,
            })
        }
        .boxed()
    }

    fn check_next_root<'a>(&'a self, request: &'a RootRequest) -> BoxFuture<'a, Result<String, ProviderError>> {
        async move {
            if request.needs_crl {
                let reason = "AWS Private CA cannot supply a CRL for its root, and verifiers enforce CRLs; `carrack ca \
                              crl-subscribers` lists them";
                return Err(ProviderError::Refused { provider: self.name().to_owned(), reason: reason.into() });
            }

            match self.next_root_arn(request, false).await? {
                Some(arn) => {
                    self.adopt(&arn, request).await?;
                    Ok(format!("the CA {arn} ({})", self.unchecked_permissions(false)))
                }
                None => {
                    self.algorithm(request.key_kind)?;
                    let access = self.client().await?.check_access(&request.name, request.trust_domain.as_str()).await;
                    access.map_err(|error| self.failed(&error))?;
                    Ok(format!(
                        "a new root with an {} key in AWS Private CA (AWS bills each CA monthly; {})",
                        request.key_kind,
                        self.unchecked_permissions(true)
                    ))
                }
            }
        }
        .boxed()
    }

    fn check_cross_signing<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        async move {
            let arn = self.arn(root).await?;
            self.certificate(&arn).await?;

            if self.is_short_lived(&arn).await? {
                return Err(self.refused(format!(
                    "the CA {arn} is in short-lived certificate mode, and a cross-signed certificate must be valid \
                     for more than 7 days"
                )));
            }
            Ok(())
        }
        .boxed()
    }

    fn check_health<'a>(&'a self, active: Option<&'a Root>) -> BoxFuture<'a, Result<ProviderCheck, ProviderError>> {
        async move {
            match active {
                Some(active) => drop(self.certificate(&self.arn(active).await?).await?),
                None => drop(self.client().await?),
            }
            Ok(ProviderCheck::default())
        }
        .boxed()
    }

    fn release_root<'a>(&'a self, root: &'a Root) -> BoxFuture<'a, Result<(), ProviderError>> {
        async move {
            if !self.settings.deletes_on_exit {
                return Ok(());
            }

            let arn = self.arn(root).await?;
            if self.settings.existing_arn.as_ref() == Some(&arn) {
                return Ok(());
            }

            self.client().await?.delete(&arn).await.map_err(|error| self.failed(&error))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests;
