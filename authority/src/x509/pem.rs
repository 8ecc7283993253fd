//! PEM (RFC 7468, strict on output, lenient about white space on input): blocks end in a newline, inputs are bounded.

use base64::{Engine as _, prelude::BASE64_STANDARD};

use crate::key::Der;

/// The most bytes of PEM that are read: a bundle of a hundred RSA certificates fits.
pub const PEM_BYTES_MAX: usize = 256 * 1024;
/// The most blocks that are read from one text.
pub const PEM_BLOCKS_MAX: usize = 128;
/// Characters of base64 in a line (RFC 7468 section 2).
const LINE_CHARACTERS: usize = 64;
/// The first and the last line of a block without their labels, and the end of a line that is not full.
const FRAME_BYTES: usize = 33;

/// The label of a certificate.
pub const CERTIFICATE: &str = "CERTIFICATE";
/// The label of a PKCS#10 request.
pub const CERTIFICATE_REQUEST: &str = "CERTIFICATE REQUEST";

/// Whether a block of one label is read where another is expected: older tools have their own names for the same (RFC 7468 sections 5.1, 7).
pub fn same_as(found: &str, expected: &str) -> bool {
    let known = match found {
        "NEW CERTIFICATE REQUEST" => CERTIFICATE_REQUEST,
        "X509 CERTIFICATE" | "X.509 CERTIFICATE" => CERTIFICATE,
        other => other,
    };
    known == expected
}

/// Why text is not the PEM that was expected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// Too much text.
    #[error("the PEM text has {bytes} bytes, at most {bytes_max} are allowed")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The number of blocks is wrong.
    #[error("the PEM text has {found} {label} blocks, {expected} expected")]
    WrongNumberOfBlocks {
        /// The label.
        label: &'static str,
        /// How many were found; counting stops above the limit.
        found: usize,
        /// How many there should be.
        expected: &'static str,
    },
    /// A block with another label.
    #[error("the PEM text has a block `{found}` where `{expected}` is expected")]
    UnexpectedLabel {
        /// Its label.
        found: String,
        /// The label that was expected.
        expected: &'static str,
    },
    /// A block without its line ends.
    #[error(
        "line {line} of the PEM text holds more than the beginning of a {label} block: its line ends are missing; copy the file as it is, with \
         a line of its own for BEGIN, each 64 characters and END"
    )]
    OnOneLine {
        /// The line, from 1 upwards.
        line: usize,
        /// The label that was expected.
        label: &'static str,
    },
    /// A block without end, or bad base64.
    #[error("line {line} of the PEM text is not what a {label} block has there")]
    BadLine {
        /// The line, from 1 upwards.
        line: usize,
        /// The label that was expected.
        label: &'static str,
    },
}

/// The longest label that is repeated: the longest in use, `ENCRYPTED PRIVATE KEY` and the like, are shorter.
pub(super) const LABEL_BYTES_MAX: usize = 32;

/// Writes one block, with a newline at its end.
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

/// Writes certificates one after the other.
pub fn encode_certificates<'a>(certificates: impl IntoIterator<Item = &'a Der>) -> String {
    certificates.into_iter().map(|certificate| encode(CERTIFICATE, certificate)).collect()
}

/// Reads a text that is exactly one block of the label.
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

/// Reads one or more certificates; a missing final newline, spaces and empty lines do no harm.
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
    let mut open: Option<String> = None;
    for (position, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let line = line.trim();
        let bad_line = PemError::BadLine { line: position + 1, label };
        match (&mut open, boundary(line)) {
            (None, Some(("BEGIN", found))) if same_as(found, label) => open = Some(String::new()),
            (None, Some(("BEGIN", found))) => {
                return Err(unexpected(found, position + 1, label));
            }
            // Text outside of blocks explains them (RFC 7468 section 2).
            (None, None) if !line.starts_with("-----") => {}
            (Some(body), Some(("END", found))) if same_as(found, label) => {
                blocks.push(decode_base64(body).filter(|der| !der.is_empty()).ok_or(bad_line)?.into());
                open = None;
            }
            (Some(body), None) => body.push_str(line),
            _ => return Err(bad_line),
        }
        if blocks.len() > PEM_BLOCKS_MAX {
            return Err(PemError::WrongNumberOfBlocks { label, found: blocks.len(), expected: "at most 128" });
        }
    }
    match open {
        None => Ok(blocks),
        Some(_) => Err(PemError::BadLine { line: text.lines().count(), label }),
    }
}

/// A label is capital letters and digits with spaces (RFC 7468 section 3). Where more stands between the hyphens, the text is on one line,
/// and what stands there may be a key.
fn unexpected(found: &str, line: usize, label: &'static str) -> PemError {
    let is_label = found.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b' ');
    match is_label && found.len() <= LABEL_BYTES_MAX {
        true => PemError::UnexpectedLabel { found: found.into(), expected: label },
        false => PemError::OnOneLine { line, label },
    }
}

fn boundary(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("-----")?.strip_suffix("-----")?.split_once(' ')
}

/// Strict base64 (RFC 4648 section 3.5): padded, and no bits left over.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_was_encoded_is_decoded(blocks in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..300), 1..5)) {
            let blocks: Vec<Der> = blocks.into_iter().map(Der::from).collect();
            let text = encode_certificates(&blocks);
            prop_assert!(text.ends_with("-----END CERTIFICATE-----\n"));
            prop_assert_eq!(decode_certificates(&text), Ok(blocks.clone()));
            prop_assert_eq!(decode_certificates(text.trim_end()), Ok(blocks.clone()));
            prop_assert_eq!(decode_certificates(&text.replace('\n', "\r\n")), Ok(blocks));
        }

        #[test]
        fn any_text_is_read_without_a_panic(text in "[-A-Z =a-z0-9+/\n]{0,200}") {
            let _ = decode_certificates(&format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----"));
            let _ = decode_certificates(&text);
        }
    }

    #[test]
    fn base64_is_that_of_rfc_4648() {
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
    fn text_that_is_not_exactly_the_expected_blocks_is_refused() {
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
