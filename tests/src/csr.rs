//! Builds malformed and hostile CSRs. The DER is encoded directly, so that no library corrects or rejects the input.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::key::{KeyKind, Signer};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_IDENTIFIER: u8 = 0x06;
const SET: u8 = 0x31;
const ATTRIBUTES: u8 = 0xa0;

const ECDSA_WITH_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
const EC_PUBLIC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const RSA_ENCRYPTION: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
const SUBJECT_ALTERNATIVE_NAME: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];

/// The OID of secp224r1, and the length of an uncompressed point in bytes.
pub const P224: (&[u8], usize) = (&[0x2b, 0x81, 4, 0, 33], 57);
/// The OID of secp521r1, and the length of an uncompressed point in bytes.
pub const P521: (&[u8], usize) = (&[0x2b, 0x81, 4, 0, 35], 133);

/// A subject alternative name in a CSR.
#[derive(Clone, Copy, Debug)]
pub enum San<'a> {
    /// A URI.
    Uri(&'a str),
    /// A DNS name.
    Dns(&'a str),
    /// An e-mail address.
    Email(&'a str),
    /// An IPv4 address.
    Ip([u8; 4]),
}

/// A P-256 key that signs CSRs.
#[derive(Clone)]
pub struct CsrKey(pub(crate) Arc<dyn Signer>);

impl CsrKey {
    /// Generates a key.
    ///
    /// # Panics
    /// Panics if key generation fails.
    pub fn generate() -> Self {
        let key = AwsLcKeyFactory.generate(KeyKind::EcP256).expect("failed to generate a key");
        Self(AwsLcKeyFactory.signer(&key).expect("failed to create a signer"))
    }

    /// Parses a PEM private key.
    ///
    /// # Panics
    /// Panics if the key is invalid.
    pub fn from_pem(pem: &str) -> Self {
        let key = AwsLcKeyFactory.import(pem).expect("failed to parse the key");
        Self(AwsLcKeyFactory.signer(&key).expect("failed to create a signer"))
    }

    /// The SubjectPublicKeyInfo.
    pub fn spki(&self) -> Vec<u8> {
        self.0.public_key().spki.as_bytes().to_vec()
    }

    /// Builds a CSR for this key with the given subject alternative names.
    pub fn request(&self, names: &[San<'_>]) -> Vec<u8> {
        self.request_with(&self.spki(), &[alternative_names(names)])
    }

    /// Builds a CSR with an arbitrary public key and extensions, signed by this key.
    ///
    /// # Panics
    /// Panics if signing fails.
    pub fn request_with(&self, spki: &[u8], extensions: &[Vec<u8>]) -> Vec<u8> {
        let extensions = element(SEQUENCE, &extensions.concat());
        let attribute = sequence(&[object(EXTENSION_REQUEST), element(SET, &extensions)]);

        let version = element(INTEGER, &[0]);
        let subject = element(SEQUENCE, &[]);
        let info = sequence(&[version, subject, spki.to_vec(), element(ATTRIBUTES, &attribute)]);

        let signature = self.0.sign(&info).expect("failed to sign the CSR");
        sequence(&[info, sequence(&[object(ECDSA_WITH_SHA256)]), bits(&signature)])
    }
}

/// Encodes a subject alternative name extension.
pub fn alternative_names(names: &[San<'_>]) -> Vec<u8> {
    let names = names.iter().map(|name| match name {
        San::Uri(uri) => element(0x86, uri.as_bytes()),
        San::Dns(name) => element(0x82, name.as_bytes()),
        San::Email(address) => element(0x81, address.as_bytes()),
        San::Ip(address) => element(0x87, address),
    });
    extension(SUBJECT_ALTERNATIVE_NAME, &element(SEQUENCE, &names.collect::<Vec<_>>().concat()))
}

/// Encodes a basic constraints extension with `CA:TRUE`.
pub fn ca_true() -> Vec<u8> {
    extension(BASIC_CONSTRAINTS, &sequence(&[element(0x01, &[0xff])]))
}

/// Encodes an EC public key whose point is not on the curve.
pub fn ec_spki((curve, point_bytes): (&[u8], usize)) -> Vec<u8> {
    let mut point = vec![0x55; point_bytes];
    point[0] = 4;
    sequence(&[sequence(&[object(EC_PUBLIC_KEY), object(curve)]), bits(&point)])
}

/// Encodes an RSA public key with the given modulus size, modulus parity and exponent.
pub fn rsa_spki(modulus_bits: usize, is_odd: bool, exponent: &[u8]) -> Vec<u8> {
    let mut modulus = vec![0xc3; modulus_bits / 8 + 1];
    modulus[0] = 0;
    modulus[modulus_bits / 8] = u8::from(is_odd);

    let key = sequence(&[element(INTEGER, &modulus), element(INTEGER, exponent)]);
    sequence(&[sequence(&[object(RSA_ENCRYPTION), element(0x05, &[])]), bits(&key)])
}

/// Encodes `depth` nested DER sequences.
pub fn nested(depth: usize) -> Vec<u8> {
    (0..depth).fold(Vec::new(), |inside, _| element(SEQUENCE, &inside))
}

/// Encodes a DER CSR as PEM.
pub fn pem(der: &[u8]) -> String {
    let body = STANDARD.encode(der);
    let lines: Vec<&str> = body.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
    format!("-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n", lines.join("\n"))
}

fn extension(identifier: &[u8], value: &[u8]) -> Vec<u8> {
    sequence(&[object(identifier), element(OCTET_STRING, value)])
}

fn object(identifier: &[u8]) -> Vec<u8> {
    element(OBJECT_IDENTIFIER, identifier)
}

fn bits(octets: &[u8]) -> Vec<u8> {
    element(BIT_STRING, &[&[0], octets].concat())
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    element(SEQUENCE, &elements.concat())
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let octets = length.to_be_bytes();
    let significant = &octets[octets.iter().take_while(|octet| **octet == 0).count()..];

    let mut encoded = vec![tag];
    match u8::try_from(length) {
        Ok(short) if short < 0x80 => encoded.push(short),
        _ => {
            encoded.push(0x80 | u8::try_from(significant.len()).expect("the DER length has too many octets"));
            encoded.extend_from_slice(significant);
        }
    }
    encoded.extend_from_slice(content);
    encoded
}

#[cfg(test)]
mod tests {
    use carrack_authority::x509::csr::{CsrLimits, VerifiedCsr};

    use super::*;

    #[test]
    fn a_well_formed_csr_is_accepted() {
        let id = "spiffe://example.org/ns/default/dc/dc1/svc/web";
        let csr = CsrKey::generate().request(&[San::Uri(id)]);

        let verified = VerifiedCsr::verify(&csr, &CsrLimits::default()).expect("the DER CSR was rejected");
        assert_eq!(verified.identity().to_string(), id);

        let verified = VerifiedCsr::verify_pem(&pem(&csr), &CsrLimits::default()).expect("the PEM CSR was rejected");
        assert_eq!(verified.identity().to_string(), id);
    }
}
