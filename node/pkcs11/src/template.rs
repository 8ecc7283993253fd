//! Attribute templates for new key pairs, which are persistent, sensitive, not extractable, and for signing only.

use carrack_authority::key::KeyKind;
use cryptoki::{mechanism::Mechanism, object::Attribute};

/// The DER object identifiers of the named curves (RFC 5480 section 2.1.1.1).
const P256: [u8; 10] = [6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const P384: [u8; 7] = [6, 5, 0x2b, 0x81, 4, 0, 0x22];
/// The DER PrintableString with the curve name for Ed25519 from PKCS#11 3.0 section 2.3.10.
const EDWARDS25519: &[u8] = b"\x13\x0cedwards25519";

/// Returns the key generation mechanism for this key type, or `None` if this provider does not support it.
pub(crate) const fn mechanism(kind: KeyKind) -> Option<Mechanism<'static>> {
    Some(match kind {
        KeyKind::EcP256 | KeyKind::EcP384 => Mechanism::EccKeyPairGen,
        KeyKind::Ed25519 => Mechanism::EccEdwardsKeyPairGen,
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => Mechanism::RsaPkcsKeyPairGen,
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => return None,
    })
}

/// Returns the attributes of the public key. CKA_PRIVATE keeps the token's default, because AWS CloudHSM accepts only
/// true and YubiHSM only false.
pub(crate) fn public(kind: KeyKind, label: &str, id: &[u8]) -> Vec<Attribute> {
    let mut attributes = vec![
        Attribute::Token(true),
        Attribute::Label(label.into()),
        Attribute::Id(id.into()),
        Attribute::Verify(true),
        Attribute::Encrypt(false),
        Attribute::Wrap(false),
    ];

    match kind {
        KeyKind::EcP256 => attributes.push(Attribute::EcParams(P256.into())),
        KeyKind::EcP384 => attributes.push(Attribute::EcParams(P384.into())),
        KeyKind::Ed25519 => attributes.push(Attribute::EcParams(EDWARDS25519.into())),
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => {
            attributes.push(Attribute::ModulusBits(u64::from(kind.consul_bits()).into()));
            attributes.push(Attribute::PublicExponent(vec![1, 0, 1]));
        }
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => {}
    }

    attributes
}

/// Returns the attributes of the private key.
pub(crate) fn private(label: &str, id: &[u8]) -> Vec<Attribute> {
    vec![
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Label(label.into()),
        Attribute::Id(id.into()),
        Attribute::Sign(true),
        Attribute::Decrypt(false),
        Attribute::Unwrap(false),
        Attribute::Derive(false),
    ]
}
