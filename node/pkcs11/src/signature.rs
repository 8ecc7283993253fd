//! Selects PKCS#11 signing mechanisms, prepares their input, and converts their output to X.509 signatures.

use aws_lc_rs::{
    digest::{SHA256, SHA384, digest},
    signature::{
        ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ED25519, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey,
        VerificationAlgorithm,
    },
};
use carrack_authority::{
    key::{KeyKind, PublicKey},
    x509::der,
};
use cryptoki::mechanism::{
    Mechanism, MechanismType,
    eddsa::{EddsaParams, EddsaSignatureScheme},
};

/// The input format of a signing mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MechanismInput {
    /// The unhashed message, which the HSM token hashes itself.
    Message,
    /// The digest of the message.
    Digest,
    /// A DigestInfo structure: the digest prefixed with its algorithm identifier (RFC 8017 section 9.2).
    DigestInfo,
}

/// The DER prefix of a DigestInfo for a 32-octet SHA-256 digest (RFC 8017 section 9.2, note 1).
const SHA256_INFO: [u8; 19] = [0x30, 0x31, 0x30, 0x0d, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1, 5, 0, 4, 0x20];

/// Returns the signing mechanisms for this key type in order of preference. Mechanisms that hash inside the token come
/// first.
pub(crate) fn mechanisms(kind: KeyKind) -> Vec<(Mechanism<'static>, MechanismInput)> {
    match kind {
        KeyKind::EcP256 => {
            vec![(Mechanism::EcdsaSha256, MechanismInput::Message), (Mechanism::Ecdsa, MechanismInput::Digest)]
        }
        KeyKind::EcP384 => {
            vec![(Mechanism::EcdsaSha384, MechanismInput::Message), (Mechanism::Ecdsa, MechanismInput::Digest)]
        }
        KeyKind::Ed25519 => {
            vec![(Mechanism::Eddsa(EddsaParams::new(EddsaSignatureScheme::Ed25519)), MechanismInput::Message)]
        }
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => {
            vec![(Mechanism::Sha256RsaPkcs, MechanismInput::Message), (Mechanism::RsaPkcs, MechanismInput::DigestInfo)]
        }
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => Vec::new(),
    }
}

/// Returns the first of `mechanisms` that the token supports.
pub(crate) fn first_supported(
    mechanisms: Vec<(Mechanism<'static>, MechanismInput)>,
    supported: &[MechanismType],
) -> Option<(Mechanism<'static>, MechanismInput)> {
    mechanisms.into_iter().find(|(mechanism, _)| supported.contains(&mechanism.mechanism_type()))
}

/// Converts a message to the input that the mechanism expects.
pub(crate) fn input(kind: KeyKind, input: MechanismInput, message: &[u8]) -> Vec<u8> {
    let algorithm = if kind == KeyKind::EcP384 { &SHA384 } else { &SHA256 };
    match input {
        MechanismInput::Message => message.to_vec(),
        MechanismInput::Digest => digest(algorithm, message).as_ref().to_vec(),
        MechanismInput::DigestInfo => [&SHA256_INFO, digest(algorithm, message).as_ref()].concat(),
    }
}

/// Converts the token's raw signature to the X.509 encoding. Returns `None` if it has the wrong length.
pub(crate) fn to_x509_signature(kind: KeyKind, raw: Vec<u8>) -> Option<Vec<u8>> {
    let bytes = match kind {
        KeyKind::EcP256 | KeyKind::Ed25519 => 64,
        KeyKind::EcP384 => 96,
        KeyKind::Rsa2048 => 256,
        KeyKind::Rsa3072 => 384,
        KeyKind::Rsa4096 => 512,
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => return None,
    };
    if raw.len() != bytes {
        return None;
    }

    match kind {
        KeyKind::EcP256 | KeyKind::EcP384 => {
            let (r, s) = raw.split_at(bytes / 2);
            Some(der::write(0x30, &[&unsigned(r), &unsigned(s)]))
        }
        _ => Some(raw),
    }
}

/// Encodes an unsigned big-endian number as a DER INTEGER.
pub(crate) fn unsigned(octets: &[u8]) -> Vec<u8> {
    let zeros = octets.iter().take_while(|octet| **octet == 0).count();
    let number = &octets[zeros..];
    let has_sign_bit = number.first().is_none_or(|first| *first >= 0x80);
    der::write(2, &[if has_sign_bit { &[0] } else { &[] }, number])
}

/// Returns whether `signature` is a valid signature of `message` for `key`.
pub(crate) fn is_valid(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    let algorithm: &'static dyn VerificationAlgorithm = match key.kind {
        KeyKind::EcP256 => &ECDSA_P256_SHA256_ASN1,
        KeyKind::EcP384 => &ECDSA_P384_SHA384_ASN1,
        KeyKind::Ed25519 => &ED25519,
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => &RSA_PKCS1_2048_8192_SHA256,
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => return false,
    };

    UnparsedPublicKey::new(algorithm, key.subject_public_key()).verify(message, signature).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ecdsa_signature_is_converted_to_minimal_der() {
        let mut r = [0; 32];
        let mut s = [0; 32];
        (r[30], r[31], s[31]) = (0x80, 1, 5);

        assert_eq!(to_x509_signature(KeyKind::EcP256, [r, s].concat()), Some(vec![0x30, 8, 2, 3, 0, 0x80, 1, 2, 1, 5]));
        assert_eq!(unsigned(&[0, 0]), [2, 1, 0]);
        assert_eq!(to_x509_signature(KeyKind::EcP384, vec![1; 64]), None);
    }

    #[test]
    fn mechanisms_that_hash_in_the_token_are_preferred() {
        let first =
            |kind, supported: &[MechanismType]| first_supported(mechanisms(kind), supported).map(|(_, input)| input);
        let both = [MechanismType::ECDSA, MechanismType::ECDSA_SHA384];

        assert_eq!(first(KeyKind::EcP384, &both), Some(MechanismInput::Message));
        assert_eq!(first(KeyKind::EcP256, &both), Some(MechanismInput::Digest));
        assert_eq!(first(KeyKind::Rsa2048, &[MechanismType::RSA_PKCS]), Some(MechanismInput::DigestInfo));
        assert_eq!(first(KeyKind::Ed25519, &both), None);
    }
}
