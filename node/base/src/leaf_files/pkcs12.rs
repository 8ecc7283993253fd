//! Encodes a leaf as a PKCS#12 file (RFC 7292), the format of Java key stores. The file contains the password-encrypted
//! key, the certificate chain, and the roots marked as trusted for Java. Certificates are public and are stored
//! unencrypted. One MAC covers all contents.

use std::num::NonZeroU32;

use aws_lc_rs::{
    cipher::{AES_256, DecryptionContext, PaddedBlockEncryptingKey, UnboundCipherKey},
    error::Unspecified,
    hmac, pbkdf2, rand,
};
use carrack_authority::{key::Der, spiffe::Name, x509::der::write as element};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::contents::LeafFileContents;
use crate::log;

/// Iteration count for deriving the encryption key and the MAC key from the password. Java also uses 10,000 for both.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(10_000).expect("the PKCS#12 iteration count is a nonzero constant");
const SALT_BYTES: usize = 16;
const KEY_BYTES: usize = 32;
/// The SHA-256 block size. RFC 7292 appendix B.2 repeats the salt and the password to a multiple of it.
const BLOCK_BYTES: usize = 64;
/// The ID byte that selects MAC key derivation (RFC 7292 appendix B.3).
const MAC_KEY_ID: u8 = 3;

/// DER tags.
mod tag {
    pub(super) const INTEGER: u8 = 0x02;
    pub(super) const OCTETS: u8 = 0x04;
    pub(super) const IDENTIFIER: u8 = 0x06;
    pub(super) const BMP_TEXT: u8 = 0x1e;
    pub(super) const SEQUENCE: u8 = 0x30;
    pub(super) const SET: u8 = 0x31;
    pub(super) const EXPLICIT: u8 = 0xa0;
}

/// DER-encoded object identifiers.
mod id {
    /// 1.2.840.113549.1.7.1
    pub(super) const DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    /// 1.2.840.113549.1.12.10.1.2
    pub(super) const SHROUDED_KEY_BAG: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";
    /// 1.2.840.113549.1.12.10.1.3
    pub(super) const CERTIFICATE_BAG: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x03";
    /// 1.2.840.113549.1.9.22.1
    pub(super) const X509_CERTIFICATE: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x16\x01";
    /// 1.2.840.113549.1.9.20
    pub(super) const FRIENDLY_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x14";
    /// 1.2.840.113549.1.9.21
    pub(super) const LOCAL_KEY_ID: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x15";
    /// 2.16.840.1.113894.746875.1.1: the attribute that marks a certificate as trusted in a Java key store.
    pub(super) const TRUSTED_KEY_USAGE: &[u8] = b"\x60\x86\x48\x01\x86\xf9\x66\xad\xca\x7b\x01\x01";
    /// 2.5.29.37.0
    pub(super) const ANY_KEY_USAGE: &[u8] = b"\x55\x1d\x25\x00";
    /// 1.2.840.113549.1.5.13
    pub(super) const PBES2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d";
    /// 1.2.840.113549.1.5.12
    pub(super) const PBKDF2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0c";
    /// 1.2.840.113549.2.9
    pub(super) const HMAC_SHA256: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x02\x09";
    /// 2.16.840.1.101.3.4.1.42
    pub(super) const AES_256_CBC: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x01\x2a";
    /// 2.16.840.1.101.3.4.2.1
    pub(super) const SHA256: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x02\x01";
}

/// The DER NULL value, for algorithms that have no parameters.
const NULL: &[u8] = &[0x05, 0x00];
/// The `localKeyId` value that links the private key to its certificate.
const LOCAL_KEY: &[u8] = &[1];

/// An error from creating a PKCS#12 file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Pkcs12Error {
    /// The password is empty. Java cannot open a PKCS#12 file without a password.
    #[error("the first line of the password file is empty; a PKCS#12 file requires a password")]
    NoPassword,
    /// The cryptographic library returned an error.
    #[error("cannot create the PKCS#12 file: the cryptographic library returned an error")]
    Crypto,
}

impl From<Unspecified> for Pkcs12Error {
    fn from(_: Unspecified) -> Self {
        Self::Crypto
    }
}

/// Encodes a leaf as a PKCS#12 file. The key's alias is the service name, and the roots have the aliases `root-1`,
/// `root-2` and so on.
pub(super) fn encode(
    contents: &LeafFileContents,
    service: &Name,
    password: &str,
) -> Result<Zeroizing<Vec<u8>>, Pkcs12Error> {
    if password.is_empty() {
        return Err(Pkcs12Error::NoPassword);
    }
    if !password.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        // Only warn: OpenSSL can open the file, and existing users of such a password must keep getting renewals.
        log::warn!(
            %service,
            "the PKCS#12 password contains characters outside printable ASCII, so Java cannot open the file; use \
             only ASCII letters, digits and punctuation"
        );
    }

    let leaf_attributes =
        [friendly_name(service.as_str()), attribute(id::LOCAL_KEY_ID, &element(tag::OCTETS, &[LOCAL_KEY]))].concat();
    let mut bags = bag(id::SHROUDED_KEY_BAG, &encrypt_key(contents.key.expose_pkcs8(), password)?, &leaf_attributes);
    bags.extend(certificate(&contents.leaf, &leaf_attributes));

    // The chain must precede the roots. Java completes a chain with the first certificate that has the issuer's name,
    // and a cross-signed certificate has the same subject as a root.
    for issuer in &contents.chain {
        bags.extend(certificate(issuer, &[]));
    }
    let trusted = attribute(id::TRUSTED_KEY_USAGE, &element(tag::IDENTIFIER, &[id::ANY_KEY_USAGE]));
    for (number, root) in (1..).zip(&contents.roots) {
        bags.extend(certificate(root, &[friendly_name(&format!("root-{number}")), trusted.clone()].concat()));
    }

    let authenticated_safe = element(tag::SEQUENCE, &[&data(&element(tag::SEQUENCE, &[&bags]))]);
    let salt = random::<SALT_BYTES>()?;
    let mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &*mac_key(password, &salt)), &authenticated_safe);
    let digest = element(tag::SEQUENCE, &[&algorithm(id::SHA256, NULL), &element(tag::OCTETS, &[mac.as_ref()])]);
    let mac = element(tag::SEQUENCE, &[&digest, &element(tag::OCTETS, &[&salt]), &iterations()]);

    Ok(Zeroizing::new(element(tag::SEQUENCE, &[&element(tag::INTEGER, &[&[3]]), &data(&authenticated_safe), &mac])))
}

/// Encrypts the private key with the password, using PBES2 (RFC 8018 section 6.2).
fn encrypt_key(key: &[u8], password: &str) -> Result<Vec<u8>, Pkcs12Error> {
    let salt = random::<SALT_BYTES>()?;
    let mut derived = Zeroizing::new([0; KEY_BYTES]);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, &salt, password.as_bytes(), &mut *derived);
    let cipher = PaddedBlockEncryptingKey::cbc_pkcs7(UnboundCipherKey::new(&AES_256, &*derived)?)?;

    // Reserve space for the padding, so that no reallocation leaves a copy of the key in freed memory.
    let mut encrypted = Vec::with_capacity(key.len() + KEY_BYTES);
    encrypted.extend_from_slice(key);
    let DecryptionContext::Iv128(iv) = cipher.encrypt(&mut encrypted)? else { return Err(Pkcs12Error::Crypto) };

    let derivation = [element(tag::OCTETS, &[&salt]), iterations(), algorithm(id::HMAC_SHA256, NULL)].concat();
    let derivation = algorithm(id::PBKDF2, &element(tag::SEQUENCE, &[&derivation]));
    let encryption = algorithm(id::AES_256_CBC, &element(tag::OCTETS, &[iv.as_ref()]));
    let scheme = algorithm(id::PBES2, &element(tag::SEQUENCE, &[&derivation, &encryption]));
    Ok(element(tag::SEQUENCE, &[&scheme, &element(tag::OCTETS, &[&encrypted])]))
}

/// Derives the MAC key as in RFC 7292 appendix B.2. Only the first output block is needed.
fn mac_key(password: &str, salt: &[u8]) -> Zeroizing<[u8; KEY_BYTES]> {
    let text: Zeroizing<Vec<u8>> =
        Zeroizing::new(password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect());
    let repeated = |bytes: &[u8]| {
        let length = bytes.len().next_multiple_of(BLOCK_BYTES);
        Zeroizing::new(bytes.iter().copied().cycle().take(length).collect::<Vec<u8>>())
    };

    let first = Sha256::new().chain_update([MAC_KEY_ID; BLOCK_BYTES]).chain_update(&*repeated(salt));
    let mut key: [u8; KEY_BYTES] = first.chain_update(&*repeated(&text)).finalize().into();
    for _ in 1..ITERATIONS.get() {
        key = Sha256::digest(key).into();
    }
    Zeroizing::new(key)
}

fn random<const BYTES: usize>() -> Result<[u8; BYTES], Unspecified> {
    let mut bytes = [0; BYTES];
    rand::fill(&mut bytes)?;
    Ok(bytes)
}

fn certificate(certificate: &Der, attributes: &[u8]) -> Vec<u8> {
    let value = element(tag::EXPLICIT, &[&element(tag::OCTETS, &[certificate.as_bytes()])]);
    let value = element(tag::SEQUENCE, &[&element(tag::IDENTIFIER, &[id::X509_CERTIFICATE]), &value]);
    bag(id::CERTIFICATE_BAG, &value, attributes)
}

fn bag(kind: &[u8], value: &[u8], attributes: &[u8]) -> Vec<u8> {
    let attributes = if attributes.is_empty() { Vec::new() } else { element(tag::SET, &[attributes]) };
    element(tag::SEQUENCE, &[&element(tag::IDENTIFIER, &[kind]), &element(tag::EXPLICIT, &[value]), &attributes])
}

fn friendly_name(name: &str) -> Vec<u8> {
    let text: Vec<u8> = name.encode_utf16().flat_map(u16::to_be_bytes).collect();
    attribute(id::FRIENDLY_NAME, &element(tag::BMP_TEXT, &[&text]))
}

fn attribute(kind: &[u8], value: &[u8]) -> Vec<u8> {
    element(tag::SEQUENCE, &[&element(tag::IDENTIFIER, &[kind]), &element(tag::SET, &[value])])
}

fn algorithm(kind: &[u8], parameters: &[u8]) -> Vec<u8> {
    element(tag::SEQUENCE, &[&element(tag::IDENTIFIER, &[kind]), parameters])
}

fn data(content: &[u8]) -> Vec<u8> {
    let content = element(tag::EXPLICIT, &[&element(tag::OCTETS, &[content])]);
    element(tag::SEQUENCE, &[&element(tag::IDENTIFIER, &[id::DATA]), &content])
}

/// Encodes the iteration count as a DER INTEGER. 10,000 fits into two octets with the sign bit clear.
fn iterations() -> Vec<u8> {
    let [.., high, low] = ITERATIONS.get().to_be_bytes();
    element(tag::INTEGER, &[&[high, low]])
}
