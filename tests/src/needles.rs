//! Searches arbitrary bytes for secrets, in every encoding in which they could leak by accident.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use carrack_keys::sealing::{AgeSealer, Sealer};
use rustls::pki_types::{PrivateKeyDer, pem::PemObject};

/// The bytes that precede the private scalar in a PKCS#8 EC key (RFC 5915: version 1, 32 octets).
const EC_SCALAR_MARK: [u8; 5] = [0x02, 0x01, 0x01, 0x04, 0x20];
/// PKCS#8 version 0 and the EC algorithm identifier, which start every PKCS#8 EC private key.
const PKCS8_EC_MARK: [u8; 15] =
    [0x02, 0x01, 0x00, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06];
/// Number of characters (18 bytes) at the start and at the end of a secret's base64 encoding to search for. A line
/// break between them does not hide a match.
const BASE64_CHARACTERS: usize = 24;
/// Number of a secret's leading bytes to search for as a list of decimal numbers.
const LISTED_BYTES: usize = 8;
/// The header of an age file. Sealed root keys are found by searching for it.
const AGE_HEADER: &[u8] = b"age-encryption.org/v1";
/// Size of a length prefix in stored data, which uses bincode's fixed-width integers.
const LENGTH_BYTES: usize = 8;

struct Needle {
    label: String,
    bytes: Vec<u8>,
}

/// The byte patterns of secrets, indexed by their first two bytes.
pub struct Needles {
    by_start: Vec<Vec<Needle>>,
}

impl Needles {
    /// Returns a set without patterns.
    pub fn empty() -> Self {
        let mut by_start = Vec::new();
        by_start.resize_with(usize::from(u16::MAX) + 1, Vec::new);
        Self { by_start }
    }

    /// Returns patterns that match any PEM private key, age identity or PKCS#8 EC key.
    pub fn of_any_key() -> Self {
        let mut needles = Self::empty();
        needles.push("a private key in PEM", b"PRIVATE KEY-----".to_vec());
        needles.push("an age identity", b"AGE-SECRET-KEY-".to_vec());
        needles.push("a private key in PKCS#8", PKCS8_EC_MARK.to_vec());
        needles
    }

    /// Adds a secret string to search for, as given, in lowercase and in uppercase.
    pub fn add_text(&mut self, label: &str, text: &str) {
        self.push(label, text.as_bytes().to_vec());
        if text.to_lowercase() != text.to_uppercase() {
            self.push(label, text.to_lowercase().into_bytes());
            self.push(label, text.to_uppercase().into_bytes());
        }
    }

    /// Adds secret bytes to search for: raw, in hex, in base64 at each of the three alignments, and as a decimal list.
    pub fn add_bytes(&mut self, label: &str, bytes: &[u8]) {
        self.push(label, bytes.to_vec());

        for separator in ["", ":"] {
            let digits: Vec<String> = bytes.chunks(1).map(hex::encode).collect();
            self.add_text(label, &digits.join(separator));
        }

        for skipped in 0..3 {
            let part = &bytes[skipped..];
            let whole = &part[..part.len() / 3 * 3];
            for encoded in [STANDARD_NO_PAD.encode(whole), URL_SAFE_NO_PAD.encode(whole)] {
                let length = encoded.len().min(BASE64_CHARACTERS);
                self.push(label, encoded.as_bytes()[..length].to_vec());
                self.push(label, encoded.as_bytes()[encoded.len() - length..].to_vec());
            }
        }

        for separator in [",", ", "] {
            let numbers: Vec<String> = bytes.iter().take(LISTED_BYTES).map(u8::to_string).collect();
            self.push(label, numbers.join(separator).into_bytes());
        }
    }

    /// Adds a UUID token secret, as text and as bytes.
    pub fn add_uuid(&mut self, label: &str, secret: &str) {
        self.add_text(label, secret);
        let uuid: uuid::Uuid = secret.parse().expect("the secret is not a UUID");
        self.add_bytes(label, uuid.as_bytes());
    }

    /// Adds the private scalar of a PEM-encoded EC key.
    pub fn add_key(&mut self, label: &str, pem: &[u8]) {
        self.add_bytes(label, &scalar(pem));
    }

    /// Adds an age identity, as bech32 text and as decoded bytes.
    pub fn add_age_identity(&mut self, label: &str, text: &str) {
        self.add_text(label, text);
        self.add_bytes(label, &age_secret(text));
    }

    /// Returns the labels of the secrets that occur in `haystack`.
    pub fn found_in(&self, haystack: &[u8]) -> Vec<&str> {
        let mut found = Vec::new();
        let mut window = 0_u16;
        for (position, byte) in haystack.iter().enumerate() {
            window = window << 8 | u16::from(*byte);
            let candidates = &self.by_start[usize::from(window)];
            if !candidates.is_empty() {
                let rest = &haystack[position.saturating_sub(1)..];
                let matching = candidates.iter().filter(|needle| rest.starts_with(&needle.bytes));
                found.extend(matching.map(|needle| &*needle.label));
            }
        }

        found.sort_unstable();
        found.dedup();
        found
    }

    fn push(&mut self, label: &str, bytes: Vec<u8>) {
        assert!(bytes.len() >= 8, "the pattern for {label} is so short that it could match by chance");
        let start = usize::from(u16::from_be_bytes([bytes[0], bytes[1]]));
        self.by_start[start].push(Needle { label: label.into(), bytes });
    }
}

/// Returns the 32-byte private scalar of a PEM-encoded EC key.
fn scalar(pem: &[u8]) -> Vec<u8> {
    let key = PrivateKeyDer::from_pem_slice(pem).expect("failed to parse the PEM private key");
    let der = key.secret_der();

    let mark = der.windows(EC_SCALAR_MARK.len()).position(|window| window == EC_SCALAR_MARK);
    let begin = mark.expect("the key is not an EC key") + EC_SCALAR_MARK.len();
    der[begin..begin + 32].to_vec()
}

/// Decodes the 32-byte secret of an age identity.
fn age_secret(text: &str) -> Vec<u8> {
    const ALPHABET: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
    const CHECKSUM_CHARACTERS: usize = 6;

    let text = text.trim().to_lowercase();
    let (_, data) = text.rsplit_once('1').expect("the bech32 text has no separator");
    let data = &data[..data.len() - CHECKSUM_CHARACTERS];

    let mut bits = String::new();
    for character in data.chars() {
        let value = ALPHABET.find(character).expect("the text has a character that is invalid in bech32");
        write!(bits, "{value:05b}").expect("failed to write to a String");
    }

    let bytes = bits.as_bytes().chunks_exact(8).filter_map(|bits| std::str::from_utf8(bits).ok());
    bytes.map(|bits| u8::from_str_radix(bits, 2).expect("failed to parse eight binary digits")).collect()
}

/// Adds a server's private keys to the secrets to search for (`needles`), including the root keys that its sealing key
/// decrypts.
pub fn add_keys(data: &Path, needles: &mut Needles) {
    let keys = data.join("keys");
    let sealing = fs::read_to_string(keys.join("sealing.key")).expect("failed to read the server's sealing key");
    needles.add_age_identity("a sealing key", sealing.trim());

    let mut issuers = 0;
    let mut jwt_keys = 0;
    for path in files(&keys).iter().filter(|path| path.extension().is_some_and(|extension| extension == "key")) {
        let name = path.file_name().and_then(|name| name.to_str()).expect("the key file has no UTF-8 name");
        if name != "sealing.key" {
            needles.add_key(name, &fs::read(path).expect("failed to read the key file"));
            issuers += usize::from(name.starts_with("issuer-"));
            jwt_keys += usize::from(name.starts_with("jwt-"));
        }
    }
    assert!(issuers > 0 && jwt_keys > 0, "expected issuer and JWT keys, found {issuers} and {jwt_keys}");

    let identity = AgeSealer.read_identity(sealing.trim()).expect("failed to parse the sealing key");
    let mut unsealed = 0;
    for sealed in sealed_keys(data) {
        // Older versions of a sealed key are not encrypted to servers that joined later.
        if let Ok(key) = AgeSealer.unseal(&sealed, &identity) {
            needles.add_key("a root key", &key);
            unsealed += 1;
        }
    }
    assert!(unsealed > 0, "this server's sealing key decrypts no root key");
}

/// Returns the encrypted (sealed) keys in a server's Raft log and snapshots.
fn sealed_keys(data: &Path) -> Vec<Vec<u8>> {
    let mut sealed = Vec::new();
    for path in files(data) {
        let bytes = fs::read(&path).expect("failed to read the file");
        for (position, window) in bytes.windows(AGE_HEADER.len()).enumerate() {
            if window != AGE_HEADER || position < LENGTH_BYTES {
                continue;
            }

            let length =
                bytes[position - LENGTH_BYTES..position].try_into().expect("the length prefix is not 8 bytes long");
            let end = usize::try_from(u64::from_le_bytes(length)).ok().and_then(|length| position.checked_add(length));
            sealed.extend(end.and_then(|end| bytes.get(position..end)).map(<[u8]>::to_vec));
        }
    }
    sealed
}

/// Every file below a directory.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("failed to list the directory") {
        let path = entry.expect("failed to read a directory entry").path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found
}

#[test]
fn every_form_of_a_secret_is_found() {
    let secret: Vec<u8> = (100..132).collect();
    let mut needles = Needles::empty();
    needles.add_bytes("it", &secret);

    for prefix in 0..4 {
        let stream = [vec![7; prefix], secret.clone(), vec![9; 5]].concat();
        let encoded = STANDARD_NO_PAD.encode(&stream);
        assert_eq!(needles.found_in(encoded.as_bytes()), ["it"], "{encoded}");
        assert_eq!(needles.found_in(format!("{stream:?}").as_bytes()), ["it"]);
        assert_eq!(needles.found_in(&stream), ["it"]);
    }
    assert!(needles.found_in(&secret[1..]).is_empty());
}
