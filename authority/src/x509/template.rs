//! Builds template certificates for an external CA to sign. The CA copies the subject, key, validity and constraints
//! from the template and ignores its placeholder signature.

use rcgen::CertificateParams;

use super::{
    authority::{IssueError, Subject, fill_template},
    certificate::{
        CROSS_CERT_PATH_LENGTH, CrossCertProfile, ca_template, critical_name_constraints, cross_cert_validity,
    },
    facts::CertificateFacts,
    name::ca_name,
    signing::{EncodedNames, sign_certificate},
    validity::Validity,
};
use crate::{
    id::Serial,
    key::{Der, PublicKey, Signer, SignerError},
    spiffe::TrustDomain,
};

/// Builds the template for cross-signing the new root with the old root.
pub fn cross_cert_template(old_root: &CertificateFacts, profile: &CrossCertProfile<'_>) -> Result<Der, IssueError> {
    let dates = cross_cert_validity(old_root, profile)?;
    let template = Template { path_length: Some(CROSS_CERT_PATH_LENGTH), dates, name_constraints: None };
    template.write(profile.new_root, profile.trust_domain, profile.serial, &PlaceholderSigner(&old_root.public_key))
}

/// Builds the template for a self-signed copy of an enterprise intermediate CA. See
/// [`super::certificate::sign_anchor`].
pub fn anchor_template(
    own: &CertificateFacts,
    trust_domain: &TrustDomain,
    serial: Serial,
    name_constraints: Option<Vec<u8>>,
) -> Result<Der, IssueError> {
    let dates = Validity { not_before: own.not_before, not_after: own.not_after };
    let template = Template { path_length: own.path_length, dates, name_constraints };
    template.write(own, trust_domain, serial, &PlaceholderSigner(&own.public_key))
}

/// A dummy signer that gives a template the signature algorithm of the CA's key. Vault keeps the template's algorithm
/// when the CA and the subject have the same key type, and fails if that algorithm belongs to another type.
struct PlaceholderSigner<'a>(&'a PublicKey);

impl Signer for PlaceholderSigner<'_> {
    fn public_key(&self) -> &PublicKey {
        self.0
    }

    fn sign(&self, _message: &[u8]) -> Result<Vec<u8>, SignerError> {
        Ok(vec![0])
    }
}

struct Template {
    path_length: Option<u8>,
    dates: Validity,
    name_constraints: Option<Vec<u8>>,
}

impl Template {
    /// Encodes a self-issued certificate with the subject and key of the certificate `original`.
    fn write(
        self,
        original: &CertificateFacts,
        trust_domain: &TrustDomain,
        serial: Serial,
        signer: &dyn Signer,
    ) -> Result<Der, IssueError> {
        let placeholder = ca_name("carrack template", "", &original.public_key.id, trust_domain.as_str());
        let mut template = ca_template(placeholder, trust_domain, self.path_length)?;
        template.custom_extensions = self.name_constraints.into_iter().map(critical_name_constraints).collect();
        let subject = Subject::from_certificate(original);
        fill_template(&mut template, subject, serial, self.dates)?;

        let names = EncodedNames { issuer: &original.subject, subject: subject.name };
        let certificate = sign_certificate(&template, subject.key, &CertificateParams::default(), names, signer)?;
        Ok(Der::from(certificate))
    }
}
