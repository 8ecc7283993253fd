//! Normalizes request paths to the canonical form in which they are compared. A path that two HTTP servers could
//! interpret differently is rejected (CVE-2024-10005, CVE-2024-10006).

use std::fmt::Write;

use hex::FromHex;

use crate::text::redacted::Redacted;

/// Maximum length of a request path.
const PATH_BYTES_MAX: usize = 8 * 1024;

/// The error for a part of a request that has no canonical form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request's {what} `{text}` {reason}")]
pub struct AmbiguousRequest {
    /// The part of the request, such as `path`.
    pub what: &'static str,
    /// The offending text, redacted for display.
    pub text: String,
    pub reason: &'static str,
}

pub(super) fn ambiguous(what: &'static str, text: &str, reason: &'static str) -> AmbiguousRequest {
    AmbiguousRequest { what, text: Redacted::new(text).to_string(), reason }
}

/// Returns whether `text` is an HTTP token (RFC 9110 section 5.6.2).
pub(super) fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Normalizes a path that has no query (RFC 3986 section 6.2.2). Characters that need no escaping are decoded, and all
/// others are percent-encoded in uppercase. `.` and `..` are resolved, and repeated slashes are merged.
pub fn canonical_path(path: &str) -> Result<String, AmbiguousRequest> {
    let refused = |reason| Err(ambiguous("path", path, reason));
    if path.len() > PATH_BYTES_MAX {
        return refused("is too long");
    }
    if !path.starts_with('/') {
        return refused("does not start with `/`");
    }

    let unescaped = unescape(path)?;
    let Some(segments) = segments(&unescaped) else { return refused("uses `..` to go above the root") };
    if segments.iter().any(|segment| is_dot_with_parameter(segment)) {
        return refused("has a `.` or `..` segment with a `;` parameter");
    }

    Ok(segments.iter().flat_map(|segment| ["/", segment]).collect())
}

/// Returns whether `byte` may appear unescaped in a path segment (RFC 3986 section 3.3, `pchar`).
const fn is_pchar(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b':' | b'@') || is_sub_delimiter(byte)
}

const fn is_sub_delimiter(byte: u8) -> bool {
    matches!(byte, b'!' | b'$' | b'&' | b'\'' | b'(' | b')' | b'*' | b'+' | b',' | b';' | b'=')
}

/// Decodes the characters that need no escaping, and escapes all others.
pub(super) fn unescape(path: &str) -> Result<String, AmbiguousRequest> {
    normalize_escapes(path).map_err(|reason| ambiguous("path", path, reason))
}

fn normalize_escapes(path: &str) -> Result<String, &'static str> {
    let mut unescaped = String::with_capacity(path.len());
    let mut bytes = path.bytes();
    while let Some(byte) = bytes.next() {
        let is_escaped = byte == b'%';
        let byte = if is_escaped {
            escaped_byte(bytes.next(), bytes.next())
                .ok_or("has a `%` that is not followed by two hexadecimal digits")?
        } else {
            byte
        };

        match byte {
            b'/' if !is_escaped => unescaped.push('/'),
            b'/' => return Err("has an escaped `/`, which some servers treat as a separator"),
            b'\\' => return Err("has a `\\`, which some servers treat as a separator"),
            b'#' if !is_escaped => return Err("has a fragment"),
            0..0x20 | 0x7f => return Err("has a control character"),
            byte if is_pchar(byte) => unescaped.push(char::from(byte)),
            byte => write!(unescaped, "%{byte:02X}").expect("writing to a String cannot fail"),
        }
    }
    Ok(unescaped)
}

/// Decodes the two hexadecimal digits that follow a `%`.
pub(super) fn escaped_byte(high: Option<u8>, low: Option<u8>) -> Option<u8> {
    let [byte] = <[u8; 1]>::from_hex([high?, low?]).ok()?;
    Some(byte)
}

/// Splits a path into segments, resolving `.` and `..` and dropping empty segments. The last segment is empty if the
/// path names a directory. Returns `None` if `..` goes above the root.
fn segments(path: &str) -> Option<Vec<&str>> {
    let mut resolved = Vec::new();
    let mut is_directory = true;
    for segment in path.split('/') {
        is_directory = matches!(segment, "" | "." | "..");
        match segment {
            "" | "." => {}
            ".." => drop(resolved.pop()?),
            segment => resolved.push(segment),
        }
    }

    if is_directory {
        resolved.push("");
    }
    Some(resolved)
}

/// Detects segments such as `..;x`. Some servers strip the parameter and then treat the rest as a dot segment.
fn is_dot_with_parameter(segment: &str) -> bool {
    segment.split_once(';').is_some_and(|(name, _)| matches!(name, "." | ".."))
}

#[cfg(test)]
mod tests;
