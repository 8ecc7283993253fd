//! The different ways in which HTTP servers interpret the path and host of a request. A rule that covered only one
//! interpretation could be bypassed.

use std::{borrow::Cow, collections::BTreeSet};

use super::canonical::{AmbiguousRequest, canonical_path, escaped_byte, unescape};

/// Returns the canonical path, followed by every other path that a server may resolve the request to. There are at most
/// 48.
///
/// Servers differ in what `;` means: it is part of the name, starts a parameter of the segment (servlet containers), or
/// starts the query (Fastify). They also differ in whether `//` is merged before or after `..` is resolved, and in
/// whether a final dot segment leaves a trailing slash. A proxy in front may have decoded or normalized the path
/// already.
pub(super) fn path_interpretations(path: &str) -> Result<Vec<String>, AmbiguousRequest> {
    let canonical = canonical_path(path)?;
    let decoded = unescape(path)?;
    let ends_in_dot_segment = decoded.ends_with("/.") || decoded.ends_with("/..");
    if !decoded.contains(';') && !decoded.contains("//") && !ends_in_dot_segment {
        return Ok(vec![canonical]);
    }

    let mut others = BTreeSet::new();
    for spelling in [path, &decoded, &resolve_dot_segments(&decoded), &canonical] {
        let segments: Vec<&str> = spelling.split('/').map(before_semicolon).collect();
        for interpretation in [spelling, &segments.join("/"), before_semicolon(spelling)] {
            others.insert(canonical_path(interpretation)?);
            others.insert(canonical_path(&resolve_dot_segments(&unescape(interpretation)?))?);
        }
    }

    if ends_in_dot_segment {
        let without_slash = others.iter().filter_map(|path| path.strip_suffix('/')).filter(|path| !path.is_empty());
        others.extend(without_slash.map(str::to_owned).collect::<Vec<_>>());
    }

    others.remove(&canonical);
    Ok([canonical].into_iter().chain(others).collect())
}

/// Returns the path that a proxy evaluates and forwards. Like Envoy, it decodes unreserved characters, resolves dot
/// segments, and then merges slashes. Other escapes stay, because applications distinguish `%2C` from `,`.
///
/// A path with an invalid character or escape stays unchanged, and the matcher denies it. Decoding `%%32%65` would
/// create a new escape.
pub fn normalize_path(path: &str) -> Cow<'_, str> {
    let may_change = path.contains('%') || path.contains("/.") || path.contains("//");
    if !may_change || !path.starts_with('/') || unescape(path).is_err() {
        return path.into();
    }

    let mut normalized = String::with_capacity(path.len());
    for character in resolve_dot_segments(&decode_unreserved(path)).chars() {
        if character != '/' || !normalized.ends_with('/') {
            normalized.push(character);
        }
    }
    normalized.into()
}

/// Decodes the escapes of letters, digits and `-._~` (RFC 3986 section 2.3).
fn decode_unreserved(path: &str) -> String {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();

    for part in parts {
        let mut digits = part.bytes();
        match escaped_byte(digits.next(), digits.next()) {
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                decoded.push(char::from(byte));
                decoded.push_str(&part[2..]);
            }
            _ => decoded.extend(["%", part]),
        }
    }
    decoded
}

fn before_semicolon(text: &str) -> &str {
    text.split_once(';').map_or(text, |(before, _)| before)
}

/// Resolves dot segments as in RFC 3986 section 5.2.4, where `..` also removes an empty segment.
fn resolve_dot_segments(path: &str) -> String {
    let mut resolved = Vec::new();
    let mut segments = path.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        if segment == ".." {
            resolved.pop();
        }
        if !matches!(segment, "." | "..") {
            resolved.push(segment);
        } else if segments.peek().is_none() {
            resolved.push("");
        }
    }

    format!("/{}", resolved.join("/"))
}

/// Returns the spellings of a `Host` value that select the same virtual host. Servers ignore case, the port and a
/// trailing dot.
pub(super) fn host_spellings(host: &str) -> [String; 4] {
    let lowercase = host.to_ascii_lowercase();
    let is_port = |(_, port): &(&str, &str)| port.bytes().all(|byte| byte.is_ascii_digit());
    let name = lowercase.rsplit_once(':').filter(is_port).map_or(lowercase.as_str(), |(name, _)| name);
    let port = &lowercase[name.len()..];
    let name = name.trim_end_matches('.');

    [host.to_owned(), lowercase.clone(), format!("{name}{port}"), name.to_owned()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_has_one_interpretation_for_each_way_to_resolve_it() {
        for (path, expected) in [
            ("/a/../b/%63", &["/b/c"][..]),
            ("//a//b", &["/a/b"]),
            ("/secret/%2e", &["/secret/", "/secret"]),
            ("/secret;x/a/..", &["/secret;x/", "/secret", "/secret/", "/secret;x"]),
            ("/a/..", &["/"]),
            ("/secret;x", &["/secret;x", "/secret"]),
            ("/secret%3Bx", &["/secret;x", "/secret"]),
            ("/;/admin/x", &["/;/admin/x", "/", "/admin/x"]),
            ("/a;x/b;y", &["/a;x/b;y", "/a", "/a/b"]),
            ("/admin//../x", &["/x", "/admin/x"]),
            ("/a/;x/../admin", &["/a/admin", "/a/", "/admin"]),
        ] {
            assert_eq!(path_interpretations(path).unwrap(), expected, "{path}");
        }
    }

    #[test]
    fn path_with_an_invalid_interpretation_is_ambiguous() {
        for path in ["/;/../a", "/a/..;/../b", "/a/..%3Bx/b"] {
            assert!(path_interpretations(path).is_err(), "{path}");
        }
    }

    #[test]
    fn a_normalized_path_keeps_reserved_escapes_and_is_final() {
        for (path, expected) in [
            ("/admin/../public", "/public"),
            ("//public//admin/", "/public/admin/"),
            ("/admin//../x", "/admin/x"),
            ("/a/%2e%2E/%62%2c%20", "/b%2c%20"),
            ("/../a/.", "/a/"),
            ("/%25%32%65", "/%252e"),
            ("/.well-known/é", "/.well-known/é"),
            ("/a/%%32%65%%32%65/b", "/a/%%32%65%%32%65/b"),
            ("/a%2F/../b", "/a%2F/../b"),
            ("*", "*"),
        ] {
            assert_eq!(normalize_path(path), expected, "{path}");
            assert_eq!(normalize_path(expected), expected);
        }
    }

    #[test]
    fn host_spellings_ignore_case_port_and_trailing_dot() {
        assert_eq!(
            host_spellings("Admin.Test.:443"),
            ["Admin.Test.:443", "admin.test.:443", "admin.test:443", "admin.test"]
        );
        assert_eq!(host_spellings("[::1]")[3], "[::1]");
        assert_eq!(host_spellings("[::1]:80")[3], "[::1]");
    }
}
