//! Parses and derives the identifiers that servers and agents must agree on.

use carrack_authority::{
    id::Serial,
    spiffe::{Name, SpiffeError, TrustDomain},
};
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// Parses a UUID in hyphenated form only. The braced, URN and unhyphenated forms are rejected.
pub fn parse_uuid(text: &str) -> Option<Uuid> {
    let is_hyphenated = text.len() == 36 && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    is_hyphenated.then(|| Uuid::try_parse(text).ok()).flatten()
}

/// Returns the ID of a node, as a UUID. Consumers such as Traefik use it as a key. It depends only on the node's name
/// and location, so every server and agent derives the same ID. Never change the derivation.
pub fn node_id(trust_domain: &TrustDomain, datacenter: &Name, node: &str) -> String {
    let digest = Sha256::digest(format!("carrack node v1\0{trust_domain}\0{datacenter}\0{node}"));

    let mut bytes = [0; 16];
    bytes.copy_from_slice(&digest[..16]);
    uuid::Builder::from_custom_bytes(bytes).into_uuid().to_string()
}

/// Returns `None` if `text` is not a decimal number that fits in a serial number.
pub fn parse_decimal_serial(text: &str) -> Option<Serial> {
    let mut bytes = [0_u8; 20];

    for character in text.chars() {
        let mut carry = character.to_digit(10)?;
        for byte in bytes.iter_mut().rev() {
            let sum = u32::from(*byte) * 10 + carry;
            *byte = sum.to_le_bytes()[0];
            carry = sum >> 8;
        }

        if carry != 0 {
            return None;
        }
    }

    Some(Serial(bytes))
}

/// Parses a service name. A name without a namespace belongs to `namespace`.
pub fn parse_service(what: &str, text: &str, namespace: &Name) -> Result<Name, SpiffeError> {
    if text.contains('/') {
        Name::parse_service(what, text)
    } else {
        Name::parse(what, text).map(|name| name.within(namespace))
    }
}
