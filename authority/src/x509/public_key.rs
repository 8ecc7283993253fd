//! Parses public keys against an allowlist of algorithms and sizes. The size is checked before any signature is
//! verified with the key (see Go's CVE-2023-29409).

pub mod external;

use rustls_pki_types::{AlgorithmIdentifier, alg_id};

use super::der::{DerError, Reader, oid_text, tag};
use crate::{
    id::{Digest, KeyId},
    key::{Der, KeyKind, PublicKey},
};

/// The list of accepted key types, for error messages.
pub const ACCEPTED_KEYS: &str = "EC P-256, EC P-384, Ed25519, ML-DSA, and RSA with 2048, 3072 or 4096 bits";
/// Maximum RSA public exponent, 2^32. Larger exponents only slow down verification, and libraries reject them.
pub const RSA_EXPONENT_MAX: u64 = 1 << 32;

/// The reason why a public key is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublicKeyError {
    /// The input is not a valid SubjectPublicKeyInfo.
    #[error("the public key cannot be read")]
    Malformed(#[from] DerError),
    /// The algorithm, curve or encoding is not supported.
    #[error("the public key algorithm {found} is not accepted; accepted key types are {ACCEPTED_KEYS}")]
    NotAccepted {
        /// The algorithm, with its curve if it has one.
        found: String,
    },
    /// The RSA key size is not supported.
    #[error("an RSA key with {bits} bits is not accepted; accepted key types are {ACCEPTED_KEYS}")]
    RsaSize {
        /// The size of the modulus.
        bits: usize,
    },
    /// The RSA modulus is even, so it is not a product of two odd primes.
    #[error("the modulus of the RSA key is even, but must be odd; accepted key types are {ACCEPTED_KEYS}")]
    RsaEvenModulus,
    /// The RSA exponent is even, below 3 or above 2^32.
    #[error("the public exponent of the RSA key is {found}, but must be an odd number from 3 to {RSA_EXPONENT_MAX}")]
    RsaExponent {
        /// The exponent, or its bit length if it is very large.
        found: String,
    },
    /// The EC point is compressed or has the wrong length.
    #[error(
        "the {kind} key's curve point is {bytes} bytes long; only the uncompressed form with {expected} bytes is \
         accepted"
    )]
    EcPoint {
        kind: KeyKind,
        /// The actual length of the point.
        bytes: usize,
        /// The length of an uncompressed point.
        expected: usize,
    },
}

fn key_id(bits: &[u8]) -> KeyId {
    let Digest(digest) = Digest::sha256(bits);
    KeyId(*digest.first_chunk().expect("SHA-256 has more than 20 bytes"))
}

/// Returns the [`PublicKey::id`] of the key in a certificate. `State::apply` calls this, and every release has to
/// return the same result. It therefore only locates the key and must never validate it.
pub(crate) fn certified_key_id(certificate: &[u8]) -> Option<KeyId> {
    let [_, _, spki] = locate_names_and_key(certificate)?;
    split_spki(spki).ok().map(|(_, bits)| key_id(bits))
}

/// Returns whether a certificate's issuer equals its subject. Like [`certified_key_id`], it is safe in `State::apply`.
pub(crate) fn names_itself_as_issuer(certificate: &[u8]) -> bool {
    locate_names_and_key(certificate).is_none_or(|[issuer, subject, _]| issuer == subject)
}

/// Returns a certificate's issuer, subject and SubjectPublicKeyInfo.
fn locate_names_and_key(certificate: &[u8]) -> Option<[&[u8]; 3]> {
    let mut fields = Reader::single(certificate, tag::SEQUENCE, "certificate").ok()?.inside();
    let mut fields = fields.expect(tag::SEQUENCE, "TBSCertificate").ok()?.inside();

    // Skip the version, serial number and signature algorithm.
    for skipped in [tag::context_constructed(0), tag::INTEGER, tag::SEQUENCE] {
        fields.expect(skipped, "field").ok()?;
    }

    let mut next = || fields.expect(tag::SEQUENCE, "field").ok().map(|field| field.whole);
    let issuer = next()?;
    let _validity = next()?;
    let subject = next()?;
    let spki = next()?;
    Some([issuer, subject, spki])
}

/// The components of a public key, as big-endian integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyNumbers<'a> {
    /// The coordinates of an EC point, each padded to the curve's field size.
    Ec { x: &'a [u8], y: &'a [u8] },
    /// The encoded point.
    Ed25519(&'a [u8]),
    /// The encoded key (FIPS 204 section 7.2).
    MlDsa(&'a [u8]),
    /// An RSA key. Both numbers have no leading zeros.
    Rsa { modulus: &'a [u8], exponent: &'a [u8] },
}

impl PublicKey {
    /// Returns the components of the key.
    pub fn numbers(&self) -> KeyNumbers<'_> {
        let bits = self.subject_public_key();
        match self.kind {
            KeyKind::EcP256 | KeyKind::EcP384 => {
                let (x, y) = bits[1..].split_at(bits.len() / 2);
                KeyNumbers::Ec { x, y }
            }
            KeyKind::Ed25519 => KeyNumbers::Ed25519(bits),
            KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => KeyNumbers::MlDsa(bits),
            KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => {
                let (modulus, exponent) = rsa_numbers(bits).expect("the key was validated when it was constructed");
                KeyNumbers::Rsa { modulus, exponent }
            }
        }
    }

    /// Parses a SubjectPublicKeyInfo (RFC 5280 section 4.1.2.7). The key must be of an accepted type and use the
    /// canonical encoding for that type.
    pub fn from_spki(spki: &[u8]) -> Result<Self, PublicKeyError> {
        let (algorithm, bits) = split_spki(spki)?;
        let kind = kind_of(algorithm, bits)?;
        Ok(Self { kind, spki: Der::from(spki), id: key_id(bits) })
    }

    /// Returns the content of the subjectPublicKey bit string, which signature verifiers take as the key.
    pub fn subject_public_key(&self) -> &[u8] {
        let (_, bits) = split_spki(self.spki.as_bytes()).expect("the key was validated when it was constructed");
        bits
    }
}

fn split_spki(spki: &[u8]) -> Result<(&[u8], &[u8]), DerError> {
    let mut inside = Reader::single(spki, tag::SEQUENCE, "public key")?.inside();
    let algorithm = inside.expect(tag::SEQUENCE, "public key algorithm")?.content;
    let bits = inside.expect(tag::BIT_STRING, "public key bit string")?.bit_octets("public key bit string")?;
    inside.finish("public key")?;
    Ok((algorithm, bits))
}

fn kind_of(algorithm: &[u8], bits: &[u8]) -> Result<KeyKind, PublicKeyError> {
    let is = |accepted: AlgorithmIdentifier| algorithm == accepted.as_ref();
    if is(alg_id::ECDSA_P256) {
        check_point(KeyKind::EcP256, bits, 65)
    } else if is(alg_id::ECDSA_P384) {
        check_point(KeyKind::EcP384, bits, 97)
    } else if is(alg_id::ED25519) && bits.len() == 32 {
        Ok(KeyKind::Ed25519)
    } else if is(alg_id::ML_DSA_44) && bits.len() == 1312 {
        Ok(KeyKind::MlDsa44)
    } else if is(alg_id::ML_DSA_65) && bits.len() == 1952 {
        Ok(KeyKind::MlDsa65)
    } else if is(alg_id::ML_DSA_87) && bits.len() == 2592 {
        Ok(KeyKind::MlDsa87)
    } else if is(alg_id::RSA_ENCRYPTION) {
        check_rsa(bits)
    } else {
        Err(PublicKeyError::NotAccepted { found: algorithm_text(algorithm) })
    }
}

fn check_point(kind: KeyKind, bits: &[u8], expected: usize) -> Result<KeyKind, PublicKeyError> {
    let is_uncompressed = bits.first() == Some(&4) && bits.len() == expected;
    if is_uncompressed { Ok(kind) } else { Err(PublicKeyError::EcPoint { kind, bytes: bits.len(), expected }) }
}

fn rsa_numbers(bits: &[u8]) -> Result<(&[u8], &[u8]), DerError> {
    let mut inside = Reader::single(bits, tag::SEQUENCE, "RSA key")?.inside();
    let modulus = inside.expect(tag::INTEGER, "RSA modulus")?.unsigned("RSA modulus")?;
    let exponent = inside.expect(tag::INTEGER, "RSA exponent")?.unsigned("RSA exponent")?;
    inside.finish("RSA key")?;
    Ok((modulus, exponent))
}

fn check_rsa(bits: &[u8]) -> Result<KeyKind, PublicKeyError> {
    let (modulus, exponent) = rsa_numbers(bits)?;
    let kind = match bit_length(modulus) {
        2048 => KeyKind::Rsa2048,
        3072 => KeyKind::Rsa3072,
        4096 => KeyKind::Rsa4096,
        bits => return Err(PublicKeyError::RsaSize { bits }),
    };

    if is_even(modulus) {
        return Err(PublicKeyError::RsaEvenModulus);
    }
    check_exponent(exponent)?;
    Ok(kind)
}

fn check_exponent(exponent: &[u8]) -> Result<(), PublicKeyError> {
    if exponent.len() > 8 {
        return Err(PublicKeyError::RsaExponent { found: format!("{} bits long", bit_length(exponent)) });
    }

    let value = exponent.iter().fold(0_u64, |value, octet| value << 8 | u64::from(*octet));
    if value % 2 == 1 && (3..=RSA_EXPONENT_MAX).contains(&value) {
        return Ok(());
    }
    Err(PublicKeyError::RsaExponent { found: value.to_string() })
}

fn bit_length(octets: &[u8]) -> usize {
    octets.first().map_or(0, |first| octets.len() * 8 - usize::try_from(first.leading_zeros()).unwrap_or(0))
}

fn is_even(octets: &[u8]) -> bool {
    octets.last().is_none_or(|last| last % 2 == 0)
}

/// Formats the OIDs in an AlgorithmIdentifier's content: the algorithm and, for EC keys, the curve.
pub(crate) fn algorithm_text(content: &[u8]) -> String {
    let mut reader = Reader::new(content);
    let mut identifiers = Vec::new();
    while let Ok(Some(element)) = reader.optional(tag::OBJECT_IDENTIFIER) {
        identifiers.push(oid_text(element.content));
    }
    if identifiers.is_empty() { "malformed".into() } else { identifiers.join(" with parameter ") }
}

#[cfg(test)]
mod tests;
