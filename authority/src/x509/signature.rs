//! Verifies the signatures on CSRs and certificates, using an allowlist of algorithms for each key type.

use rustls_pki_types::SignatureVerificationAlgorithm;
use webpki::aws_lc_rs as algorithms;

use super::{
    der::{Reader, tag},
    public_key::algorithm_text,
};
use crate::{
    key::{KeyKind, PublicKey},
    parameters::Parameters,
};

/// The reason why a signature is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// The algorithm is unknown, is weak, or does not match the key type.
    #[error("the signature algorithm {found} is not accepted for an {kind} key; use {}", accepted_algorithms(*kind))]
    UnsupportedAlgorithm {
        kind: KeyKind,
        /// The algorithm's OIDs.
        found: String,
    },
    /// The RSA-PSS parameters differ from those in RFC 8446 section 4.2.3.
    #[error(
        "RSA-PSS is accepted only with SHA-256, SHA-384 or SHA-512 as both the message and the MGF1 hash, and a \
         salt as long as that hash; `openssl req` defaults to the maximum salt length, so add -sigopt \
         rsa_pss_saltlen:digest"
    )]
    PssParameters,
    /// The signature does not verify with this key.
    #[error("the signature was not created with the private key for the {kind} key {key}")]
    Invalid { kind: KeyKind, key: crate::id::KeyId },
}

/// The encoded OID of RSA-PSS (1.2.840.113549.1.1.10), which precedes its parameters.
const RSA_PSS: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10];

/// All signature algorithms that carrack accepts in certificates.
pub static ALL: &[&dyn SignatureVerificationAlgorithm] = &[
    algorithms::ECDSA_P256_SHA256,
    algorithms::ECDSA_P256_SHA384,
    algorithms::ECDSA_P256_SHA512,
    algorithms::ECDSA_P384_SHA256,
    algorithms::ECDSA_P384_SHA384,
    algorithms::ECDSA_P384_SHA512,
    algorithms::ED25519,
    algorithms::RSA_PKCS1_2048_8192_SHA256,
    algorithms::RSA_PKCS1_2048_8192_SHA384,
    algorithms::RSA_PKCS1_2048_8192_SHA512,
    algorithms::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
    algorithms::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
    algorithms::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
    algorithms::ML_DSA_44,
    algorithms::ML_DSA_65,
    algorithms::ML_DSA_87,
];

/// Converts a DER-encoded ECDSA signature to the JWS format (RFC 7518 section 3.4): `r` followed by `s`, each `bytes`
/// long. Returns `None` if the signature is malformed.
pub fn ecdsa_der_to_jws(signature: &[u8], bytes: usize) -> Option<Vec<u8>> {
    let mut inside = Reader::single(signature, tag::SEQUENCE, "signature").ok()?.inside();
    let mut numbers = Vec::with_capacity(2 * bytes);
    for _ in 0..2 {
        let number = inside.expect(tag::INTEGER, "number").ok()?.unsigned("number").ok()?;
        numbers.resize(numbers.len() + bytes.checked_sub(number.len())?, 0);
        numbers.extend_from_slice(number);
    }
    inside.is_empty().then_some(numbers)
}

/// Verifies a DER-encoded ECDSA signature with SHA-256, which is how a P-256 [`Signer`](crate::key::Signer) signs.
pub fn verify_ecdsa_sha256(key: &PublicKey, message: &[u8], signature: &[u8]) -> Result<(), SignatureError> {
    verify(key, rustls_pki_types::alg_id::ECDSA_SHA256.as_ref(), message, signature)
}

/// Verifies `signature` over `message` with `key`. `algorithm` is the content of the signature's AlgorithmIdentifier.
pub(crate) fn verify(
    key: &PublicKey,
    algorithm: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Result<(), SignatureError> {
    let candidates =
        Parameters::current().signature_verifiers.iter().filter(|candidate| matches_key_kind(**candidate, key.kind));
    let found = candidates.into_iter().find(|candidate| candidate.signature_alg_id().as_ref() == algorithm);
    let Some(verifier) = found else {
        if algorithm.starts_with(RSA_PSS) && matches!(key.kind, KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096)
        {
            return Err(SignatureError::PssParameters);
        }
        return Err(SignatureError::UnsupportedAlgorithm { kind: key.kind, found: algorithm_text(algorithm) });
    };

    verifier
        .verify_signature(key.subject_public_key(), message, signature)
        .map_err(|_| SignatureError::Invalid { kind: key.kind, key: key.id })
}

/// Returns whether this signature algorithm is accepted for any key type. `algorithm` is the content of an
/// AlgorithmIdentifier.
pub(crate) fn is_accepted(algorithm: &[u8]) -> bool {
    ALL.iter().any(|accepted| accepted.signature_alg_id().as_ref() == algorithm)
}

fn matches_key_kind(algorithm: &dyn SignatureVerificationAlgorithm, kind: KeyKind) -> bool {
    use rustls_pki_types::alg_id;

    let key_algorithm = match kind {
        KeyKind::EcP256 => alg_id::ECDSA_P256,
        KeyKind::EcP384 => alg_id::ECDSA_P384,
        KeyKind::Ed25519 => alg_id::ED25519,
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => alg_id::RSA_ENCRYPTION,
        KeyKind::MlDsa44 => alg_id::ML_DSA_44,
        KeyKind::MlDsa65 => alg_id::ML_DSA_65,
        KeyKind::MlDsa87 => alg_id::ML_DSA_87,
    };
    algorithm.public_key_alg_id() == key_algorithm
}

const fn accepted_algorithms(kind: KeyKind) -> &'static str {
    match kind {
        KeyKind::EcP256 | KeyKind::EcP384 => "ECDSA with SHA-256, SHA-384 or SHA-512",
        KeyKind::Ed25519 => "Ed25519",
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => "pure ML-DSA with the parameter set of the key",
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => {
            "RSA PKCS#1 v1.5 or RSA-PSS with SHA-256, SHA-384 or SHA-512"
        }
    }
}
