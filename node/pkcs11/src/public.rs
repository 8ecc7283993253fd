//! Converts between public keys and the attributes of PKCS#11 objects.

use carrack_authority::{
    key::{KeyKind, PublicKey},
    x509::{der, public_key::PublicKeyError},
};
use cryptoki::{
    error::Error,
    object::{Attribute, AttributeType, KeyType, ObjectHandle},
    session::Session,
};

use crate::signature::unsigned;

/// The DER object identifiers and parameters that start a SubjectPublicKeyInfo (RFC 3279 section 2.3, RFC 8410 section
/// 3).
const RSA_ENCRYPTION: [u8; 13] = [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1, 5, 0];
const EC_PUBLIC_KEY: [u8; 9] = [6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const ED25519: [u8; 5] = [6, 3, 0x2b, 0x65, 0x70];

const ATTRIBUTES: [AttributeType; 6] = [
    AttributeType::KeyType,
    AttributeType::PublicKeyInfo,
    AttributeType::Modulus,
    AttributeType::PublicExponent,
    AttributeType::EcParams,
    AttributeType::EcPoint,
];

/// Reads the public key from the attributes of a public or private key object. Returns `None` if the object lacks the
/// necessary attributes, as private key objects often do.
pub(crate) fn read(
    session: &Session,
    object: ObjectHandle,
) -> Result<Option<Result<PublicKey, PublicKeyError>>, Error> {
    let attributes = session.get_attributes(object, &ATTRIBUTES)?;
    Ok(spki(&attributes).map(|spki| PublicKey::from_spki(&spki)))
}

fn spki(attributes: &[Attribute]) -> Option<Vec<u8>> {
    let value = |attribute_type| {
        attributes.iter().find(|attribute| attribute.attribute_type() == attribute_type).and_then(octets)
    };
    if let Some(encoded) = value(AttributeType::PublicKeyInfo) {
        return Some(encoded.to_vec());
    }

    let kind = attributes.iter().find_map(|attribute| match attribute {
        Attribute::KeyType(kind) => Some(*kind),
        _ => None,
    })?;
    if kind == KeyType::RSA {
        let modulus = value(AttributeType::Modulus)?;
        let exponent = value(AttributeType::PublicExponent)?;
        let key = der::write(0x30, &[&unsigned(modulus), &unsigned(exponent)]);
        return Some(encode_spki(&[&RSA_ENCRYPTION], &key));
    }

    let point = value(AttributeType::EcPoint)?;
    match kind {
        KeyType::EC => Some(encode_spki(&[&EC_PUBLIC_KEY, value(AttributeType::EcParams)?], unwrap_ec_point(point))),
        KeyType::EC_EDWARDS => Some(encode_spki(&[&ED25519], unwrap_ec_point(point))),
        _ => None,
    }
}

fn octets(attribute: &Attribute) -> Option<&[u8]> {
    let octets = match attribute {
        Attribute::PublicKeyInfo(octets)
        | Attribute::Modulus(octets)
        | Attribute::PublicExponent(octets)
        | Attribute::EcParams(octets)
        | Attribute::EcPoint(octets) => octets,
        _ => return None,
    };

    // Tokens return an empty value for attributes that they do not have.
    (!octets.is_empty()).then_some(octets)
}

fn encode_spki(algorithm: &[&[u8]], key: &[u8]) -> Vec<u8> {
    der::write(0x30, &[&der::write(0x30, algorithm), &der::write(3, &[&[0], key])])
}

/// Strips the OCTET STRING wrapper from an EC point, if present; some tokens omit it. The tag and an uncompressed point
/// both start with the octet 4, so the length octet distinguishes them.
fn unwrap_ec_point(point: &[u8]) -> &[u8] {
    match point {
        [4, length, inside @ ..] if usize::from(*length) == inside.len() => inside,
        bare => bare,
    }
}

/// Returns the attributes by which to search for this key's objects, one for each encoding that tokens use.
pub(crate) fn search_attributes(key: &PublicKey) -> Vec<Attribute> {
    let bits = key.subject_public_key();
    match key.kind {
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => vec![Attribute::Modulus(modulus(bits).to_vec())],
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => Vec::new(),
        KeyKind::EcP256 | KeyKind::EcP384 | KeyKind::Ed25519 => {
            vec![Attribute::EcPoint(der::write(4, &[bits])), Attribute::EcPoint(bits.to_vec())]
        }
    }
}

/// Extracts the modulus from an RSAPublicKey (RFC 8017 appendix A.1.1) that has already been validated. The modulus has
/// 2048 to 4096 bits, and follows two four-octet headers and a leading zero octet.
fn modulus(key: &[u8]) -> &[u8] {
    let octets = usize::from(u16::from_be_bytes([key[6], key[7]]));
    &key[9..8 + octets]
}

/// Returns the PKCS#11 key type for this kind of key.
pub(crate) const fn key_type(kind: KeyKind) -> Option<KeyType> {
    Some(match kind {
        KeyKind::EcP256 | KeyKind::EcP384 => KeyType::EC,
        KeyKind::Ed25519 => KeyType::EC_EDWARDS,
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => KeyType::RSA,
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const P256: [u8; 10] = [6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];

    #[test]
    fn ec_point_is_read_and_searched_with_and_without_its_der_wrapper() {
        let point = [&[4][..], &[7; 64]].concat();
        let wrapped = der::write(4, &[&point]);
        let read = |point: &[u8]| {
            let attributes =
                [Attribute::KeyType(KeyType::EC), Attribute::EcParams(P256.to_vec()), Attribute::EcPoint(point.into())];
            PublicKey::from_spki(&spki(&attributes).unwrap()).unwrap()
        };

        let key = read(&point);

        assert_eq!((key.kind, key.subject_public_key()), (KeyKind::EcP256, point.as_slice()));
        assert_eq!(read(&wrapped), key);
        assert_eq!(search_attributes(&key), [Attribute::EcPoint(wrapped), Attribute::EcPoint(point)]);
    }

    #[test]
    fn rsa_key_is_searched_by_its_modulus() {
        for (bytes, kind) in [(256, KeyKind::Rsa2048), (384, KeyKind::Rsa3072), (512, KeyKind::Rsa4096)] {
            let modulus = vec![0xab; bytes];
            let attributes = [
                Attribute::KeyType(KeyType::RSA),
                Attribute::Modulus(modulus.clone()),
                Attribute::PublicExponent(vec![1, 0, 1]),
            ];

            let key = PublicKey::from_spki(&spki(&attributes).unwrap()).unwrap();
            assert_eq!((key.kind, search_attributes(&key)), (kind, vec![Attribute::Modulus(modulus)]));
        }
    }

    #[test]
    fn object_without_key_attributes_has_no_public_key() {
        let private =
            [Attribute::KeyType(KeyType::EC), Attribute::EcParams(P256.to_vec()), Attribute::EcPoint(Vec::new())];
        assert_eq!(spki(&private), None);
        assert_eq!(spki(&[]), None);
    }
}
