//! Compares redirect URIs. They are compared as text, because a provider may parse a URL differently than carrack.

/// The origins whose port a native application may choose (RFC 8252 section 7.3).
const LOOPBACK_ORIGINS: [&str; 6] =
    ["http://localhost", "http://127.0.0.1", "http://[::1]", "https://localhost", "https://127.0.0.1", "https://[::1]"];
/// The number of digits in the highest port.
const PORT_DIGITS_MAX: usize = 5;

/// Returns whether two URIs are equal, except for the port on loopback.
pub(super) fn matches(allowed: &str, requested: &str) -> bool {
    allowed == requested || split_loopback(allowed).is_some_and(|parts| split_loopback(requested) == Some(parts))
}

/// Returns whether a redirect to this URI crosses the network unencrypted.
pub(super) fn is_remote_http(uri: &str) -> bool {
    uri.starts_with("http://") && split_loopback(uri).is_none()
}

/// Returns the text before and after the optional port of a loopback URI.
fn split_loopback(uri: &str) -> Option<(&str, &str)> {
    let (origin, rest) = LOOPBACK_ORIGINS.into_iter().find_map(|origin| Some((origin, uri.strip_prefix(origin)?)))?;
    let (port, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));

    (port.is_empty() || port.strip_prefix(':').is_some_and(is_port)).then_some((origin, path))
}

fn is_port(text: &str) -> bool {
    text.len() <= PORT_DIGITS_MAX && text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok()
}
