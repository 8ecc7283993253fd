//! JWT parsing and verification for logins and JWT-SVIDs, the signing of JWT-SVIDs, and keys and bundles in JOSE and
//! SPIFFE formats.

pub mod algorithm;
pub mod document;
pub mod flattened;
pub mod jwk;
pub mod key_set;
pub mod platform_token;
pub mod svid;
pub mod token;
pub mod verifying_key;

/// Maximum length of a JWT-SVID that is accepted for parsing.
pub(crate) const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of audiences in one JWT-SVID.
pub const AUDIENCES_MAX: usize = 16;
/// Maximum length of one audience.
pub const AUDIENCE_BYTES_MAX: usize = 512;

/// The maximum length of an untrusted identifier in a message.
const PRINTED_CHARACTERS_MAX: usize = 128;

/// Escapes and truncates a public identifier, such as a key ID, for use in a message. The `Redacted` wrapper is
/// unsuitable here, because it hides text that looks like a random secret.
pub fn printable(text: &str) -> String {
    let start: String = text.chars().take(PRINTED_CHARACTERS_MAX).collect();
    format!("{}{}", start.escape_debug(), if start.len() < text.len() { "..." } else { "" })
}

#[cfg(test)]
mod tests;
