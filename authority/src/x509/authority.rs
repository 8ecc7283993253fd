//! A signing CA: a parsed CA certificate together with its key. Every certificate that it signs is parsed again and
//! checked before it is released.

use std::{fmt, sync::Arc};

use rcgen::{CertificateParams, KeyIdMethod, SerialNumber};

use super::{
    crl::{CrlContents, CrlError},
    extension::KeyUsages,
    facts::{CertificateError, CertificateFacts},
    signing::{EncodedNames, SigningAdapter, SigningError, sign_certificate},
    validity::{IssuerExpired, Validity},
};
use crate::{
    id::{KeyId, Serial},
    key::{Der, PublicKey, Signer},
    spiffe::TrustDomain,
};

/// An error while issuing a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// The CA certificate or the newly signed certificate cannot be parsed.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The signer or the encoder failed.
    #[error(transparent)]
    Signing(#[from] SigningError),
    /// The issuer or the root has expired.
    #[error(transparent)]
    IssuerExpired(#[from] IssuerExpired),
    /// The certificate is not usable as a CA.
    #[error("the certificate for key {key} cannot sign certificates: {reason}")]
    NotACa {
        /// The ID of the certificate's public key.
        key: KeyId,
        reason: &'static str,
    },
    /// The CA certificate does not match the signer's key.
    #[error("the CA certificate is for key {certificate}, but the signer has key {signer}")]
    KeyMismatch { certificate: KeyId, signer: KeyId },
    /// The CSR is for another trust domain.
    #[error("the CSR is for trust domain `{requested}`, but this CA issues for `{own}`")]
    ForeignTrustDomain {
        /// The requested trust domain.
        requested: TrustDomain,
        /// This CA's trust domain.
        own: TrustDomain,
    },
    /// This CA does not issue certificates for the requested identity.
    #[error(transparent)]
    Foreign(#[from] crate::issuance::leaf::ForeignIdentity),
    /// The signed certificate does not match the request, so it is discarded.
    #[error("the signed certificate has unexpected contents ({what}) and was discarded")]
    UnexpectedContents {
        /// The certificate field that does not match the request.
        what: &'static str,
    },
    /// The request has too many subject alternative names.
    #[error("{count} names were requested for one certificate, but at most {count_max} are allowed")]
    TooManyNames { count: usize, count_max: usize },
}

/// A certificate together with its parsed fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedCertificate {
    pub der: Der,
    /// The certificate's parsed fields.
    pub facts: CertificateFacts,
}

/// The subject of a certificate to be signed: a public key and its key identifier.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    pub(crate) key: &'a PublicKey,
    pub(crate) key_identifier: &'a [u8],
    /// A subject name to copy byte for byte from another certificate, or `None` to use the template's name.
    pub(crate) name: Option<&'a Der>,
}

impl<'a> Subject<'a> {
    /// Creates a subject whose key identifier is computed as in RFC 7093.
    pub(crate) const fn new(key: &'a PublicKey) -> Self {
        Self { key, key_identifier: &key.id.0, name: None }
    }

    /// Copies the key, key identifier and subject name of another certificate. A missing key identifier is computed as
    /// in RFC 7093.
    pub(crate) fn from_certificate(other: &'a CertificateFacts) -> Self {
        let CertificateFacts { public_key: key, key_identifier, subject, .. } = other;
        let key_identifier = if key_identifier.is_empty() { &key.id.0 } else { key_identifier.as_slice() };
        Self { key, key_identifier, name: Some(subject) }
    }
}

/// A CA certificate together with the signer for its key.
pub struct CertificateAuthority {
    certificate: Der,
    facts: CertificateFacts,
    key_id: KeyId,
    issuer_params: CertificateParams,
    bounds: Validity,
    signer: Arc<dyn Signer>,
}

impl CertificateAuthority {
    /// Creates a CA from its certificate and the signer for its key.
    pub fn new(certificate: Der, signer: Arc<dyn Signer>) -> Result<Self, IssueError> {
        let facts = CertificateFacts::read(certificate.as_bytes())?;
        if facts.public_key != *signer.public_key() {
            return Err(IssueError::KeyMismatch { certificate: facts.public_key.id, signer: signer.public_key().id });
        }
        let key_id = check_ca(&facts)?;

        let mut issuer_params = CertificateParams::default();
        issuer_params.key_identifier_method = KeyIdMethod::PreSpecified(facts.key_identifier.clone());
        let bounds = Validity { not_before: facts.not_before, not_after: facts.not_after };
        Ok(Self { certificate, facts, key_id, issuer_params, bounds, signer })
    }

    /// Restricts the certificates that this CA signs to the validity period of its root.
    #[must_use]
    pub fn bounded_by_root(mut self, root: &CertificateFacts) -> Self {
        self.bounds = self.bounds.within(Validity { not_before: root.not_before, not_after: root.not_after });
        self
    }

    pub fn sign_crl(&self, contents: &CrlContents) -> Result<Der, CrlError> {
        contents.sign(&self.facts, &*self.signer)
    }

    pub const fn certificate(&self) -> &Der {
        &self.certificate
    }

    /// Returns the parsed fields of the CA certificate.
    pub const fn facts(&self) -> &CertificateFacts {
        &self.facts
    }

    /// Returns the CA's subject key identifier.
    pub const fn key_id(&self) -> KeyId {
        self.key_id
    }

    /// Returns the validity period that bounds all certificates signed by this CA.
    pub const fn bounds(&self) -> Validity {
        self.bounds
    }

    /// Signs a certificate for `subject` from a policy template, then parses and checks the result.
    pub(crate) fn sign(
        &self,
        mut template: CertificateParams,
        subject: Subject<'_>,
        serial: Serial,
        dates: Validity,
    ) -> Result<SignedCertificate, IssueError> {
        fill_template(&mut template, subject, serial, dates)?;
        template.use_authority_key_identifier_extension = true;

        let names = EncodedNames { issuer: &self.facts.subject, subject: subject.name };
        let certificate = sign_certificate(&template, subject.key, &self.issuer_params, names, &*self.signer)?;

        let signed = read_back(&certificate, subject, serial, dates)?;
        let differs = |what| Err(IssueError::UnexpectedContents { what });
        match &signed.facts {
            facts if facts.issuer != self.facts.subject => differs("issuer"),
            facts if facts.authority_key_id != Some(self.key_id) => differs("authority key identifier"),
            facts if subject.name.is_some_and(|name| facts.subject != *name) => differs("subject"),
            _ => Ok(signed),
        }
    }
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CertificateAuthority({})", self.key_id)
    }
}

fn check_ca(facts: &CertificateFacts) -> Result<KeyId, IssueError> {
    let refuse = |reason| Err(IssueError::NotACa { key: facts.public_key.id, reason });
    if !facts.is_ca {
        return refuse("the basic constraints extension lacks CA:TRUE");
    }
    if facts.key_usages.is_some_and(|usages| !usages.contains(KeyUsages::CERTIFICATE_SIGN)) {
        return refuse("the key usage extension lacks keyCertSign");
    }
    if facts.has_empty_subject() {
        return refuse("the CA's subject is empty, so the certificates that it signs would have no issuer name");
    }
    match facts.key_id {
        Some(key_id) => Ok(key_id),
        None => refuse("the CA certificate has no subject key identifier"),
    }
}

/// Self-signs a root certificate.
pub(crate) fn sign_root(
    template: CertificateParams,
    signer: &dyn Signer,
    serial: Serial,
    dates: Validity,
) -> Result<SignedCertificate, IssueError> {
    sign_root_with_key_id(template, signer, signer.public_key().id, serial, dates)
}

/// Self-signs a root certificate with the given subject key identifier.
pub(crate) fn sign_root_with_key_id(
    mut template: CertificateParams,
    signer: &dyn Signer,
    key_id: KeyId,
    serial: Serial,
    dates: Validity,
) -> Result<SignedCertificate, IssueError> {
    let subject = Subject { key: signer.public_key(), key_identifier: &key_id.0, name: None };
    fill_template(&mut template, subject, serial, dates)?;

    let adapter = SigningAdapter::new(signer);
    let certificate = template.self_signed(&adapter).map_err(|error| adapter.convert_error(&error))?;

    let signed = read_back(certificate.der(), subject, serial, dates)?;
    if signed.facts.is_self_issued() { Ok(signed) } else { Err(IssueError::UnexpectedContents { what: "issuer" }) }
}

pub(crate) fn fill_template(
    template: &mut CertificateParams,
    subject: Subject<'_>,
    serial: Serial,
    dates: Validity,
) -> Result<(), IssuerExpired> {
    let date_time = |at: crate::time::Timestamp| {
        at.to_date_time().ok_or(IssuerExpired {
            now: dates.not_before,
            starts_at: dates.not_before,
            expires_at: dates.not_after,
        })
    };

    template.not_before = date_time(dates.not_before)?;
    template.not_after = date_time(dates.not_after)?;
    template.serial_number = Some(SerialNumber::from_slice(&serial.0));
    template.key_identifier_method = KeyIdMethod::PreSpecified(subject.key_identifier.to_vec());
    Ok(())
}

/// Parses and checks a newly signed certificate, which takes about 2 microseconds. This guards against encoder bugs:
/// rcgen's other issuing API has certified a key other than the one in the CSR.
fn read_back(
    der: &[u8],
    subject: Subject<'_>,
    serial: Serial,
    dates: Validity,
) -> Result<SignedCertificate, IssueError> {
    let facts = CertificateFacts::read(der)?;

    let differs = |what| Err(IssueError::UnexpectedContents { what });
    match &facts {
        facts if facts.public_key != *subject.key => differs("public key"),
        facts if facts.key_identifier != subject.key_identifier => differs("subject key identifier"),
        facts if facts.serial != serial => differs("serial number"),
        facts if facts.not_before != dates.not_before || facts.not_after != dates.not_after => differs("dates"),
        _ => Ok(SignedCertificate { der: Der::from(der), facts }),
    }
}
