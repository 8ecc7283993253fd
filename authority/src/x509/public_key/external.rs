//! Parses the public keys of other systems, such as identity providers. They may have sizes and curves that carrack
//! does not certify. Parsing follows a fixed structure and does not recurse, so nested input cannot exhaust the stack.

use rustls_pki_types::alg_id;

use super::{algorithm_text, rsa_numbers, split_spki};
use crate::x509::der::{DerError, Reader, tag};

/// The components of a public key. No size or curve membership has been checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExternalKey {
    /// An RSA key. Both numbers are big-endian without leading zeros.
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    /// A point on P-256 in SEC 1 encoding.
    P256(Vec<u8>),
    /// A point on P-384 in SEC 1 encoding.
    P384(Vec<u8>),
    /// A point on P-521 in SEC 1 encoding.
    P521(Vec<u8>),
    /// An Ed25519 key (RFC 8032).
    Ed25519(Vec<u8>),
    /// The name or object identifier of any other algorithm.
    Other(String),
}

impl ExternalKey {
    /// Parses a SubjectPublicKeyInfo (RFC 5280 section 4.1.2.7).
    pub fn from_spki(spki: &[u8]) -> Result<Self, DerError> {
        let (algorithm, bits) = split_spki(spki)?;
        // Some encoders omit the NULL parameter of rsaEncryption, so only the object identifier is compared.
        let identifier = Reader::new(algorithm).expect(tag::OBJECT_IDENTIFIER, "public key algorithm")?;

        Ok(if alg_id::RSA_ENCRYPTION.starts_with(identifier.whole) {
            Self::from_pkcs1(bits)?
        } else if algorithm == alg_id::ECDSA_P256.as_ref() {
            Self::P256(bits.into())
        } else if algorithm == alg_id::ECDSA_P384.as_ref() {
            Self::P384(bits.into())
        } else if algorithm == alg_id::ECDSA_P521.as_ref() {
            Self::P521(bits.into())
        } else if identifier.whole == alg_id::ED25519.as_ref() {
            Self::Ed25519(bits.into())
        } else {
            Self::Other(algorithm_text(algorithm))
        })
    }

    /// Parses an RSAPublicKey (RFC 8017 appendix A.1.1).
    pub fn from_pkcs1(der: &[u8]) -> Result<Self, DerError> {
        let (modulus, exponent) = rsa_numbers(der)?;
        Ok(Self::Rsa { modulus: modulus.into(), exponent: exponent.into() })
    }

    /// Extracts the subject's key. The certificate is only a container: its signature, validity and extensions are not
    /// checked.
    pub fn from_certificate(der: &[u8]) -> Result<Self, DerError> {
        let mut certificate = Reader::single(der, tag::SEQUENCE, "certificate")?.inside();
        let mut fields = certificate.expect(tag::SEQUENCE, "TBSCertificate")?.inside();

        fields.optional(tag::context_constructed(0))?;
        fields.expect(tag::INTEGER, "serial number")?;
        for field in ["signature algorithm", "issuer", "validity", "subject"] {
            fields.expect(tag::SEQUENCE, field)?;
        }

        Self::from_spki(fields.expect(tag::SEQUENCE, "public key")?.whole)
    }
}
