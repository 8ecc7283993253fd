//! Extracts the certificates from a PKCS#7 or CMS `SignedData` (RFC 5652 section 5.1). Signatures on the container are
//! ignored.
//!
//! The container is BER: Bouncy Castle and NSS write indefinite lengths. The parser does not recurse.

use crate::x509::der::{DerError, tag};

/// The OID of `signedData`, 1.2.840.113549.1.7.2.
const SIGNED_DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];
const END_OF_CONTENTS: &[u8] = &[0, 0];
const INDEFINITE_LENGTH: u8 = 0x80;
const LENGTH_BYTES_MAX: usize = 4;

/// A BER element.
#[derive(Clone, Copy)]
pub(super) struct BerElement<'a> {
    tag: u8,
    content: &'a [u8],
    pub(super) whole: &'a [u8],
}

impl BerElement<'_> {
    pub(super) fn first_inner_tag(self) -> Option<u8> {
        self.content.first().copied()
    }
}

/// Returns the X.509 certificates in a `ContentInfo`.
pub(super) fn certificates(content_info: BerElement<'_>) -> Result<Vec<&[u8]>, DerError> {
    let mut fields = content_info.content;
    if take(&mut fields, tag::OBJECT_IDENTIFIER)? != SIGNED_DATA {
        return Err(DerError::BadValue { what: "the PKCS#7 content type, which must be signedData," });
    }

    let mut content = take(&mut fields, tag::context_constructed(0))?;
    let mut fields = take(&mut content, tag::SEQUENCE)?;
    // Skip the version, the digest algorithms and the encapsulated content.
    for skipped in [tag::INTEGER, tag::SET, tag::SEQUENCE] {
        take(&mut fields, skipped)?;
    }

    let mut found = Vec::new();
    if fields.first() == Some(&tag::context_constructed(0)) {
        let mut choices = take(&mut fields, tag::context_constructed(0))?;
        while !choices.is_empty() {
            let (choice, rest) = split_element(choices)?;
            // Skip the other `CertificateChoices`, which are attribute certificates and obsolete formats.
            if choice.tag == tag::SEQUENCE {
                found.push(choice.whole);
            }
            choices = rest;
        }
    }
    Ok(found)
}

/// Consumes one element with the expected tag, and returns its content.
fn take<'a>(bytes: &mut &'a [u8], expected: u8) -> Result<&'a [u8], DerError> {
    let (element, rest) = split_element(bytes)?;
    if element.tag != expected {
        return Err(DerError::UnexpectedTag { what: "PKCS#7", expected, found: element.tag });
    }

    *bytes = rest;
    Ok(element.content)
}

/// Splits `bytes` into their first element and the remainder.
pub(super) fn split_element(bytes: &[u8]) -> Result<(BerElement<'_>, &[u8]), DerError> {
    let (tag, length, body) = read_header(bytes)?;
    let (content, rest) = match length {
        Some(length) => body.split_at_checked(length).ok_or(DerError::Truncated)?,
        None => {
            let rest = skip_indefinite(body)?;
            (&body[..body.len() - rest.len() - END_OF_CONTENTS.len()], rest)
        }
    };
    Ok((BerElement { tag, content, whole: &bytes[..bytes.len() - rest.len()] }, rest))
}

/// Returns the bytes after the end-of-contents marker that closes the current element.
fn skip_indefinite(mut rest: &[u8]) -> Result<&[u8], DerError> {
    let mut depth = 1_usize;
    while depth > 0 {
        if let Some(after) = rest.strip_prefix(END_OF_CONTENTS) {
            depth -= 1;
            rest = after;
            continue;
        }

        let (_, length, body) = read_header(rest)?;
        depth += usize::from(length.is_none());
        rest = body.get(length.unwrap_or(0)..).ok_or(DerError::Truncated)?;
    }
    Ok(rest)
}

/// Returns the tag, the length (`None` if it is indefinite) and the bytes after the header.
fn read_header(bytes: &[u8]) -> Result<(u8, Option<usize>, &[u8]), DerError> {
    let [tag, first, rest @ ..] = bytes else { return Err(DerError::Truncated) };
    if tag & 0x1f == 0x1f {
        return Err(DerError::LongTag);
    }

    match *first {
        short @ ..INDEFINITE_LENGTH => Ok((*tag, Some(short.into()), rest)),
        INDEFINITE_LENGTH => Ok((*tag, None, rest)),
        long if usize::from(long & 0x7f) > LENGTH_BYTES_MAX => Err(DerError::BadLength),
        long => {
            let (length, rest) = rest.split_at_checked(usize::from(long & 0x7f)).ok_or(DerError::Truncated)?;
            Ok((*tag, Some(length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte))), rest))
        }
    }
}
