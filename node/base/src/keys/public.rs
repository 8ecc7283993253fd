//! Checks that public keys and certificates supplied by users, as PEM or a JSON Web Key Set, contain no private key.
//! Private keys often sit in neighboring files, and accepted text is replicated to every server and returned by read
//! APIs.

use carrack_authority::x509::pem::{CERTIFICATE, label_matches};
use serde_json::Value;

use crate::input_file::strip_bom;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const HYPHENS: &str = "-----";
/// The PEM labels of public keys. Certificates are accepted too, because they contain a public key.
const PUBLIC_LABELS: [&str; 2] = ["PUBLIC KEY", "RSA PUBLIC KEY"];
/// The private members of a JSON Web Key (RFC 7518 sections 6.2.2, 6.3.2 and 6.4).
const PRIVATE_MEMBERS: [&str; 8] = ["d", "p", "q", "dp", "dq", "qi", "oth", "k"];

/// The input contains something other than public keys and certificates. The error never quotes the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotPublicKeyError {
    /// A PEM block is neither a public key nor a certificate.
    #[error(
        "the input has a PEM block that is neither PUBLIC KEY, RSA PUBLIC KEY nor CERTIFICATE; if the block is a \
         private key, supply the public key instead (`openssl pkey -in FILE -pubout` prints it)"
    )]
    Block,
    /// A JWK contains private key material.
    #[error(
        "keys[{index}] contains private key material (`{member}`); remove d, p, q, dp, dq, qi, oth and k from each \
     JWK"
    )]
    Member {
        /// Index of the key in the set.
        index: usize,
        /// Name of the private member.
        member: &'static str,
    },
}

/// Splits a text into its PEM blocks, skipping the explanatory text between them (RFC 7468 section 2).
pub fn blocks(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let from_begin = &rest[rest.find(BEGIN)?..];
        let end = from_begin.find(END).map(|end| end + END.len());
        let end = end.and_then(|end| Some(end + from_begin[end..].find(HYPHENS)? + HYPHENS.len()));

        let (block, after) = from_begin.split_at(end.unwrap_or(from_begin.len()));
        rest = after;
        Some(block)
    })
}

/// Fails if the text contains a private key. It does not check that a public key is present; the parser does that
/// later.
pub fn expect_public(text: &str) -> Result<(), NotPublicKeyError> {
    if let Ok(set) = serde_json::from_str::<Value>(strip_bom(text)) {
        return expect_public_set(&set);
    }

    let is_public = |label: &str| PUBLIC_LABELS.contains(&label) || label_matches(label, CERTIFICATE);
    let mut labels = text.split(BEGIN).skip(1).map(|after| after.split(HYPHENS).next().unwrap_or_default());
    if labels.all(is_public) { Ok(()) } else { Err(NotPublicKeyError::Block) }
}

/// Fails if any key in a JWKS has a private member. A single JWK is treated as a set of one key.
pub(crate) fn expect_public_set(set: &Value) -> Result<(), NotPublicKeyError> {
    let keys = set["keys"].as_array().map_or(std::slice::from_ref(set), Vec::as_slice);
    for (index, key) in keys.iter().enumerate() {
        // Some serializers write the private members of a public key as null or as an empty array.
        let is_set = |value: &Value| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty);
        if let Some(member) = PRIVATE_MEMBERS.into_iter().find(|member| is_set(&key[member])) {
            return Err(NotPublicKeyError::Member { index, member });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn block(label: &str) -> String {
        format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n")
    }

    #[test]
    fn only_public_key_and_certificate_blocks_are_accepted() {
        for label in ["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE", "X509 CERTIFICATE"] {
            assert_eq!(expect_public(&block(label)), Ok(()), "{label}");
        }

        for label in
            ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "ENCRYPTED PRIVATE KEY", "OPENSSH PRIVATE KEY"]
        {
            assert_eq!(expect_public(&block(label)), Err(NotPublicKeyError::Block), "{label}");
            let combined = format!("{} {}", block("PUBLIC KEY"), block(label).replace('\n', " "));
            assert_eq!(
                expect_public(&combined),
                Err(NotPublicKeyError::Block),
                "{label} beside a public key, on one line"
            );
        }
    }

    #[test]
    fn jwk_with_a_private_member_is_rejected() {
        let public = json!({ "kty": "RSA", "n": "AQAB", "e": "AQAB" });
        assert_eq!(expect_public(&json!({ "keys": [public] }).to_string()), Ok(()));

        for member in PRIVATE_MEMBERS {
            let mut private = public.clone();
            private[member] = json!("AQAB");
            let result = expect_public(&json!({ "keys": [public, private] }).to_string());
            assert_eq!(result, Err(NotPublicKeyError::Member { index: 1, member }));
            assert!(expect_public(&private.to_string()).is_err(), "a single private JWK must be rejected too");
        }
    }

    #[test]
    fn text_is_split_into_pem_blocks() {
        let key = block("PUBLIC KEY");
        let certificate = block("CERTIFICATE");
        let text = format!("Private-Key: (2048 bit)\n{key}more\n{certificate}");

        assert_eq!(blocks(&text).collect::<Vec<_>>(), [key.trim(), certificate.trim()]);
        assert_eq!(blocks("none").count(), 0);
        assert_eq!(blocks(&key[..40]).count(), 1, "a truncated block is returned for the parser to reject");
    }
}
