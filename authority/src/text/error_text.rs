//! English text for messages: counts, and errors of libraries whose `Display` prints Rust variant names.

use std::fmt::Debug;

/// Formats a count with a noun that has a regular plural, such as "1 agent" or "2 policies".
pub fn counted(count: u64, noun: &str) -> String {
    match noun.strip_suffix("cy") {
        _ if count == 1 => format!("1 {noun}"),
        Some(stem) => format!("{count} {stem}cies"),
        None => format!("{count} {noun}s"),
    }
}

/// Explains why a certificate path did not verify.
pub fn path_error(error: &webpki::Error) -> String {
    match error {
        webpki::Error::UnknownIssuer => "the certificate is signed by an unknown CA".into(),
        webpki::Error::CertExpired { .. } => "a certificate in the chain has expired".into(),
        webpki::Error::CertNotValidYet { .. } => "a certificate in the chain is not valid yet".into(),
        webpki::Error::BadDer | webpki::Error::TrailingData(_) => "a certificate in the chain is not valid DER".into(),
        webpki::Error::PathLenConstraintViolated => "the chain exceeds the path length constraint of a CA".into(),
        webpki::Error::NameConstraintViolation => "a name violates the name constraints of a CA".into(),
        other => variant_words(other),
    }
}

/// Converts the name of an enum variant to lowercase words and drops its fields: `UnknownCA` becomes `unknown ca`.
pub fn variant_words(variant: &dyn Debug) -> String {
    let mut words = String::new();
    let mut follows_lowercase = false;
    for character in format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if follows_lowercase && character.is_ascii_uppercase() {
            words.push(' ');
        }
        follows_lowercase = !character.is_ascii_uppercase();
        words.push(character.to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variant_names_and_fields_are_not_printed() {
        assert_eq!(path_error(&webpki::Error::UnknownIssuer), "the certificate is signed by an unknown CA");
        assert_eq!(path_error(&webpki::Error::UnsupportedCriticalExtension), "unsupported critical extension");
        assert_eq!(variant_words(&Some("secret")), "some");
    }
}
