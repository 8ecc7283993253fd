//! Encodes certificates with rcgen and signs them with a [`Signer`]. rcgen's error type cannot carry the signer's
//! error, so the adapter stores it separately.
//!
//! Names from other certificates are copied byte for byte. rcgen cannot encode every enterprise CA name, for example a
//! repeated attribute as in `DC=example, DC=com`. Verifiers that compare names bytewise also find no path if a name is
//! re-encoded.

use std::cell::RefCell;

use rcgen::{CertificateParams, CertificateRevocationListParams, PublicKeyData, SignatureAlgorithm, SigningKey};

use super::der::{self, DerError, Reader, tag};
use crate::key::{Der, KeyKind, PublicKey, Signer, SignerError};

/// An error while encoding or signing a certificate or CSR.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SigningError {
    /// The signer failed.
    #[error(transparent)]
    Signer(#[from] SignerError),
    /// The encoder rejected its input.
    #[error("X.509 encoding failed: {reason}")]
    Encoder {
        /// The encoder's error message.
        reason: String,
    },
    /// The encoder's output is not valid X.509.
    #[error("the X.509 encoder produced output that cannot be read: {0}")]
    Encoded(#[from] DerError),
}

/// An adapter that presents a [`Signer`] to rcgen for one signature.
pub(crate) struct SigningAdapter<'a> {
    signer: &'a dyn Signer,
    failure: RefCell<Option<SignerError>>,
}

impl<'a> SigningAdapter<'a> {
    pub(crate) const fn new(signer: &'a dyn Signer) -> Self {
        Self { signer, failure: RefCell::new(None) }
    }

    /// Converts an rcgen error, and returns the signer's own error if that was the cause.
    pub(crate) fn convert_error(&self, error: &rcgen::Error) -> SigningError {
        match self.failure.take() {
            Some(failure) => SigningError::Signer(failure),
            None => SigningError::Encoder { reason: error.to_string() },
        }
    }
}

impl PublicKeyData for SigningAdapter<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.signer.public_key().subject_public_key()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        algorithm_of(self.signer.public_key().kind)
    }
}

impl SigningKey for SigningAdapter<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|failure| {
            self.failure.replace(Some(failure));
            rcgen::Error::RemoteKeyError
        })
    }
}

/// DER-encoded names that are copied from other certificates into a new one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EncodedNames<'a> {
    /// The subject of the signing CA.
    pub(crate) issuer: &'a Der,
    /// The subject of the new certificate, or `None` to use the subject in the certificate template.
    pub(crate) subject: Option<&'a Der>,
}

/// Signs a certificate built from `template`. `params` gives the encoder the issuer's properties other than its name.
pub(crate) fn sign_certificate(
    template: &CertificateParams,
    key: &PublicKey,
    params: &CertificateParams,
    names: EncodedNames<'_>,
    signer: &dyn Signer,
) -> Result<Vec<u8>, SigningError> {
    let unsigned = DeferredSigningKey(signer.public_key());
    let encoder = rcgen::Issuer::from_params(params, &unsigned);
    let encoded = template.signed_by(&SubjectKey(key), &encoder);
    let encoded = encoded.map_err(|error| SigningError::Encoder { reason: error.to_string() })?;

    sign_with_names(encoded.der(), ISSUER_INDEX, names, signer)
}

/// Signs a CRL built from `template`. `issuer` is the subject of the signing CA.
pub(crate) fn sign_revocation_list(
    template: &CertificateRevocationListParams,
    issuer: &Der,
    signer: &dyn Signer,
) -> Result<Vec<u8>, SigningError> {
    let encoder = rcgen::Issuer::new(CertificateParams::default(), DeferredSigningKey(signer.public_key()));
    let encoded = template.signed_by(&encoder).map_err(|error| SigningError::Encoder { reason: error.to_string() })?;
    sign_with_names(encoded.der(), CRL_ISSUER_INDEX, EncodedNames { issuer, subject: None }, signer)
}

/// Replaces the names in an unsigned certificate or CRL (RFC 5280 sections 4.1 and 5.1), and signs it.
fn sign_with_names(
    unsigned: &[u8],
    issuer_index: usize,
    names: EncodedNames<'_>,
    signer: &dyn Signer,
) -> Result<Vec<u8>, SigningError> {
    let mut outer = Reader::single(unsigned, tag::SEQUENCE, "certificate or CRL")?.inside();
    let mut fields = outer.expect(tag::SEQUENCE, "signed fields")?.inside();

    let mut parts = Vec::with_capacity(TBS_FIELDS);
    while !fields.is_empty() {
        let field = fields.any()?.whole;
        parts.push(match (parts.len(), names.subject) {
            (index, _) if index == issuer_index => names.issuer.as_bytes(),
            (SUBJECT_INDEX, Some(subject)) => subject.as_bytes(),
            _ => field,
        });
    }

    let to_be_signed = der::write(tag::SEQUENCE, &parts);
    let algorithm = outer.expect(tag::SEQUENCE, "signature algorithm")?.whole;
    let signature = signer.sign(&to_be_signed)?;
    let signature = der::write(tag::BIT_STRING, &[&[0], &signature]);
    Ok(der::write(tag::SEQUENCE, &[&to_be_signed, algorithm, &signature]))
}

/// The number of TBSCertificate fields: version, serial number, algorithm, issuer, validity, subject, key and
/// extensions.
const TBS_FIELDS: usize = 8;
const ISSUER_INDEX: usize = 3;
const SUBJECT_INDEX: usize = 5;
const CRL_ISSUER_INDEX: usize = 2;

/// A stand-in signing key that gives rcgen an empty signature. The certificate is signed afterwards.
struct DeferredSigningKey<'a>(&'a PublicKey);

impl PublicKeyData for DeferredSigningKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.subject_public_key()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        algorithm_of(self.0.kind)
    }
}

impl SigningKey for DeferredSigningKey<'_> {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(Vec::new())
    }
}

/// An adapter that presents a public key to rcgen, with the key type parsed from its own SubjectPublicKeyInfo.
pub(crate) struct SubjectKey<'a>(pub(crate) &'a PublicKey);

impl PublicKeyData for SubjectKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.subject_public_key()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        algorithm_of(self.0.kind)
    }
}

fn algorithm_of(kind: KeyKind) -> &'static SignatureAlgorithm {
    match kind {
        KeyKind::EcP256 => &rcgen::PKCS_ECDSA_P256_SHA256,
        KeyKind::EcP384 => &rcgen::PKCS_ECDSA_P384_SHA384,
        KeyKind::Ed25519 => &rcgen::PKCS_ED25519,
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => &rcgen::PKCS_RSA_SHA256,
        KeyKind::MlDsa44 => &rcgen::PKCS_ML_DSA_44,
        KeyKind::MlDsa65 => &rcgen::PKCS_ML_DSA_65,
        KeyKind::MlDsa87 => &rcgen::PKCS_ML_DSA_87,
    }
}
