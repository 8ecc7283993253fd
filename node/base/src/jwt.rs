//! JWT parsing and verification for logins and JWT-SVIDs, the signing of JWT-SVIDs, and keys and bundles in JOSE and SPIFFE formats.

pub mod algorithm;
pub mod document;
pub mod jwk;
pub mod key_set;
pub mod svid;
pub mod token;
pub mod verifying_key;

/// The longest JWT-SVID that is read.
pub(crate) const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// The most readers of one JWT-SVID.
pub const AUDIENCES_MAX: usize = 16;
/// The longest name of a reader.
pub const AUDIENCE_BYTES_MAX: usize = 512;

/// The maximum length of an untrusted identifier in a message.
const PRINTED_CHARACTERS_MAX: usize = 128;

/// Escapes and shortens a public identifier, such as a key ID, for a message. `Given` would hide it, because it looks random.
pub fn printable(text: &str) -> String {
    let start: String = text.chars().take(PRINTED_CHARACTERS_MAX).collect();
    format!("{}{}", start.escape_debug(), if start.len() < text.len() { "..." } else { "" })
}

#[cfg(test)]
mod tests;
