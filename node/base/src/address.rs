//! The parser for hosts and `host:port` addresses.
//!
//! [`Address`] splits any text, and reports an [`AddressWarning`] if the text is probably a mistake. Two levels of
//! validation build on it. [`HostPort`] is for the addresses of carrack's own servers, which appear in certificates and
//! tokens. [`Address::is_host_with_port`] is for the destinations of proxies, which are left to the system resolver.

mod host_port;
#[cfg(test)]
mod tests;
mod warning;

use std::net::{IpAddr, Ipv6Addr};

pub use self::{
    host_port::{AddressError, HostPort, parse_host_name},
    warning::{AddressWarning, url_warning},
};

/// Maximum length of a host name (RFC 1035 section 2.3.4).
const HOST_BYTES_MAX: usize = 253;

/// The host and the port of an address, as they were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address<'a> {
    host: &'a str,
    port: Option<&'a str>,
}

impl<'a> Address<'a> {
    /// Splits `HOST:PORT` at the last colon, as the standard library does when it connects.
    pub fn split(text: &'a str) -> Self {
        match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') => Self { host, port: Some(port) },
            _ => Self::from_host(text),
        }
    }

    /// Splits `HOST[:PORT]`. An IPv6 address without brackets is a host without a port.
    pub fn split_optional_port(text: &'a str) -> Self {
        let host_only = Self::from_host(text);
        if host_only.ip().is_some() { host_only } else { Self::split(text) }
    }

    pub const fn from_host(host: &'a str) -> Self {
        Self { host, port: None }
    }

    /// Returns the host without brackets.
    pub fn host(self) -> &'a str {
        self.host.trim_matches(['[', ']'])
    }

    /// Returns the port, or `None` if it is missing or invalid.
    pub fn port(self) -> Option<u16> {
        self.port?.parse().ok()
    }

    /// Returns the host if it is an IP address in standard notation.
    pub fn ip(self) -> Option<IpAddr> {
        self.host().parse().ok()
    }

    /// Returns whether the host is `localhost` or a loopback address in standard notation, and any port is numeric.
    pub fn is_loopback(self) -> bool {
        let is_port_numeric = self.port.unwrap_or_default().bytes().all(|byte| byte.is_ascii_digit());
        is_port_numeric && (self.host() == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback()))
    }

    /// Returns whether this is a single host with a port, rather than a URL or a list.
    pub fn is_host_with_port(self) -> bool {
        let is_single_host = !self.host.is_empty() && !self.host.contains(['/', ',', '@']);
        let has_stray_colon = self.host.contains(':') && !self.is_ipv6();

        is_single_host && !has_stray_colon && self.port().is_some_and(|port| port > 0)
    }

    /// Also accepts a zone, as in `fe80::1%eth0`.
    fn is_ipv6(self) -> bool {
        self.host().split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok())
    }
}

/// Removes the brackets around an IPv6 address. Any other text is returned unchanged.
pub(crate) fn without_brackets(text: &str) -> &str {
    inside_brackets(text).filter(|inner| inner.parse::<Ipv6Addr>().is_ok()).unwrap_or(text)
}

fn inside_brackets(text: &str) -> Option<&str> {
    text.strip_prefix('[')?.strip_suffix(']')
}

fn has_only_name_characters(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}
