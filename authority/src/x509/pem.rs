//! Encodes and decodes PEM (RFC 7468). Output is strict, and every block ends with a newline. Input may have extra
//! white space and is limited in size.

use base64::{Engine as _, prelude::BASE64_STANDARD};

use crate::key::Der;

/// Maximum size of PEM input, enough for a bundle of a hundred RSA certificates.
pub const PEM_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of PEM blocks in one input.
pub const PEM_BLOCKS_MAX: usize = 128;
/// The number of base64 characters per line (RFC 7468 section 2).
const LINE_CHARACTERS: usize = 64;
/// The size of a block's BEGIN and END lines without their labels, plus the newline of a partial last line.
const FRAME_BYTES: usize = 33;

/// The PEM label of a certificate.
pub const CERTIFICATE: &str = "CERTIFICATE";
/// The PEM label of a certificate revocation list.
pub const CRL: &str = "X509 CRL";
/// The PEM label of a PKCS#10 CSR.
pub const CERTIFICATE_REQUEST: &str = "CERTIFICATE REQUEST";

/// Returns whether the label `found` is accepted as `expected`. Older tools use alternative labels (RFC 7468 sections
/// 5.1 and 7).
pub fn label_matches(found: &str, expected: &str) -> bool {
    let known = match found {
        "NEW CERTIFICATE REQUEST" => CERTIFICATE_REQUEST,
        "X509 CERTIFICATE" | "X.509 CERTIFICATE" => CERTIFICATE,
        other => other,
    };
    known == expected
}

/// An error while decoding PEM.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("the PEM text is {bytes} bytes long, but at most {bytes_max} are allowed")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error("the PEM text has {found} {label} blocks, but must have {expected}")]
    WrongNumberOfBlocks {
        label: &'static str,
        /// The number of blocks found. Counting stops once the limit is exceeded.
        found: usize,
        /// A description of the expected number of blocks.
        expected: &'static str,
    },
    /// A block has an unexpected label.
    #[error("the PEM text has a `{found}` block where `{expected}` is expected")]
    UnexpectedLabel { found: String, expected: &'static str },
    /// A block has lost its line breaks.
    #[error(
        "the {label} block on line {line} of the PEM text has lost its line breaks; copy the file unchanged, with \
         the BEGIN marker, each 64 characters of data and the END marker on separate lines"
    )]
    MissingLineBreaks {
        /// The 1-based line number.
        line: usize,
        /// The expected label.
        label: &'static str,
    },
    /// A block has no END marker or contains invalid base64.
    #[error("the {label} block in the PEM text is malformed or incomplete at line {line}")]
    BadLine {
        /// The 1-based line number.
        line: usize,
        /// The expected label.
        label: &'static str,
    },
}

/// Maximum length of a label that an error message quotes. Real labels, such as `ENCRYPTED PRIVATE KEY`, are shorter.
pub(super) const LABEL_BYTES_MAX: usize = 32;

/// Encodes one PEM block, with a trailing newline.
pub fn encode(label: &str, der: &Der) -> String {
    let body = BASE64_STANDARD.encode(der.as_bytes());
    let mut text = String::with_capacity(body.len() + body.len() / LINE_CHARACTERS + 2 * label.len() + FRAME_BYTES);

    text.extend(["-----BEGIN ", label, "-----\n"]);
    for line in body.as_bytes().chunks(LINE_CHARACTERS) {
        text.extend([std::str::from_utf8(line).expect("base64 is ASCII"), "\n"]);
    }
    text.extend(["-----END ", label, "-----\n"]);
    text
}

/// Encodes certificates as concatenated PEM blocks.
pub fn encode_certificates<'a>(certificates: impl IntoIterator<Item = &'a Der>) -> String {
    certificates.into_iter().map(|certificate| encode(CERTIFICATE, certificate)).collect()
}

/// Decodes input that contains exactly one block with this label.
pub fn decode_one(text: &str, label: &'static str, bytes_max: usize) -> Result<Der, PemError> {
    let mut blocks = decode(text, label, bytes_max)?;
    match (blocks.pop(), blocks.len()) {
        (Some(block), 0) => Ok(block),
        (last, others) => {
            let found = others + usize::from(last.is_some());
            Err(PemError::WrongNumberOfBlocks { label, found, expected: "exactly one" })
        }
    }
}

/// Decodes one or more certificates. A missing final newline, extra spaces and empty lines are tolerated.
pub fn decode_certificates(text: &str) -> Result<Vec<Der>, PemError> {
    let blocks = decode(text, CERTIFICATE, PEM_BYTES_MAX)?;
    if blocks.is_empty() {
        return Err(PemError::WrongNumberOfBlocks { label: CERTIFICATE, found: 0, expected: "at least one" });
    }
    Ok(blocks)
}

fn decode(text: &str, label: &'static str, bytes_max: usize) -> Result<Vec<Der>, PemError> {
    if text.len() > bytes_max {
        return Err(PemError::TooLarge { bytes: text.len(), bytes_max });
    }

    let mut blocks = Vec::new();
    let mut open_block: Option<String> = None;
    for (position, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let line = line.trim();
        let bad_line = PemError::BadLine { line: position + 1, label };
        match (&mut open_block, boundary(line)) {
            (None, Some(("BEGIN", found))) if label_matches(found, label) => open_block = Some(String::new()),
            (None, Some(("BEGIN", found))) => {
                return Err(unexpected_label_error(found, position + 1, label));
            }
            // Explanatory text outside the blocks is allowed (RFC 7468 section 2).
            (None, None) if !line.starts_with("-----") => {}
            (Some(body), Some(("END", found))) if label_matches(found, label) => {
                blocks.push(decode_base64(body).filter(|der| !der.is_empty()).ok_or(bad_line)?.into());
                open_block = None;
            }
            (Some(body), None) => body.push_str(line),
            _ => return Err(bad_line),
        }

        if blocks.len() > PEM_BLOCKS_MAX {
            return Err(PemError::WrongNumberOfBlocks { label, found: blocks.len(), expected: "at most 128" });
        }
    }

    match open_block {
        None => Ok(blocks),
        Some(_) => Err(PemError::BadLine { line: text.lines().count(), label }),
    }
}

/// Returns the error for an unexpected BEGIN marker. A label consists of uppercase letters, digits and spaces (RFC 7468
/// section 3). Anything else means that the block is on a single line, and it must not be quoted because it may contain
/// a private key.
fn unexpected_label_error(found: &str, line: usize, label: &'static str) -> PemError {
    let is_label = found.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b' ');
    if is_label && found.len() <= LABEL_BYTES_MAX {
        PemError::UnexpectedLabel { found: found.into(), expected: label }
    } else {
        PemError::MissingLineBreaks { line, label }
    }
}

fn boundary(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("-----")?.strip_suffix("-----")?.split_once(' ')
}

/// Decodes strict base64 (RFC 4648 section 3.5), which is padded and has no leftover bits.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn certificates_round_trip(blocks in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..300), 1..5)) {
            let blocks: Vec<Der> = blocks.into_iter().map(Der::from).collect();
            let text = encode_certificates(&blocks);

            prop_assert!(text.ends_with("-----END CERTIFICATE-----\n"));
            prop_assert_eq!(decode_certificates(&text), Ok(blocks.clone()));
            prop_assert_eq!(decode_certificates(text.trim_end()), Ok(blocks.clone()));
            prop_assert_eq!(decode_certificates(&text.replace('\n', "\r\n")), Ok(blocks));
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in "[-A-Z =a-z0-9+/\n]{0,200}") {
            let _ = decode_certificates(&format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----"));
            let _ = decode_certificates(&text);
        }
    }

    #[test]
    fn base64_matches_rfc_4648_vectors_and_rejects_malformed_input() {
        let vectors = [
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ];

        for (plain, encoded) in vectors {
            assert_eq!(encode("X", &plain.as_bytes().to_vec().into()).lines().nth(1), Some(encoded));
            assert_eq!(decode_base64(encoded).as_deref(), Some(plain.as_bytes()));
        }

        for bad in ["Zg", "Zg=", "Z===", "Zh==", "Zg==Zg==", "Zm9", "Zm8*", "===="] {
            assert_eq!(decode_base64(bad), None, "{bad}");
        }
    }

    #[test]
    fn decoding_tolerates_surrounding_text_but_rejects_wrong_count_label_or_size() {
        let request = encode(CERTIFICATE_REQUEST, &Der::from(&[1, 2, 3][..]));
        let one = |text: &str| decode_one(text, CERTIFICATE_REQUEST, 1000);

        assert!(one(&request).is_ok());
        assert!(one(&format!("\n{request}\n\n")).is_ok());
        assert!(matches!(one(&request.repeat(2)), Err(PemError::WrongNumberOfBlocks { found: 2, .. })));
        assert!(matches!(one(""), Err(PemError::WrongNumberOfBlocks { found: 0, .. })));
        assert!(one(&format!("\u{feff}Certificate Request:\n  Data:\n{request}")).is_ok());
        assert!(one(&request.replace("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST")).is_ok());
        assert!(matches!(one(&request[..40]), Err(PemError::BadLine { .. })));
        assert!(matches!(one(&" ".repeat(1001)), Err(PemError::TooLarge { bytes: 1001, bytes_max: 1000 })));

        let certificate = encode(CERTIFICATE, &Der::from(&[1][..]));
        assert!(matches!(one(&certificate), Err(PemError::UnexpectedLabel { .. })));

        let empty = "-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n";
        assert!(decode_certificates(empty).is_err());

        let many = encode(CERTIFICATE, &Der::from(&[1][..])).repeat(PEM_BLOCKS_MAX + 1);
        assert!(decode_certificates(&many).is_err());
    }
}
