//! Detects addresses that cannot work, or that are read differently than their author probably intends.

use std::net::Ipv4Addr;

use carrack_authority::text::redacted::Redacted;
use reqwest::Url;

use super::{Address, HOST_BYTES_MAX, has_only_name_characters, inside_brackets};

/// Maximum length of one label of a host name (RFC 1035 section 2.3.4).
const LABEL_BYTES_MAX: usize = 63;
/// The lowest last group of an IPv6 address that looks like a port. Lower numbers are common host numbers.
const LIKELY_PORT_MIN: u16 = 443;

/// A probable mistake in an address. `host` is already redacted, and no other part of a URL is ever quoted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressWarning {
    #[error("`{host}` is read as {ip}; write an IPv4 address as four decimal numbers without leading zeros")]
    NonstandardIpv4 { host: String, ip: Ipv4Addr },
    #[error("`{host}` is not a valid IPv4 address, so it is read as a host name; use four numbers from 0 to 255")]
    InvalidIpv4 { host: String },
    #[error("`{host}:{port}` is read as [{host}]:{port}; put an IPv6 address in brackets, followed by its port")]
    UnbracketedIpv6 { host: String, port: u16 },
    #[error(
        "`{host}:{port}` is read as an IPv6 address with the default port; write [{host}]:{port} if {port} is the \
         port, or else [{host}:{port}]"
    )]
    PortReadAsHost { host: String, port: u16 },
    #[error(
        "`{host}` has misplaced brackets, and may be read as a host name; use one pair, only around an IPv6 address"
    )]
    MisplacedBrackets { host: String },
    #[error("the zone in `{host}` is ignored; use an address that is not link-local")]
    IgnoredZone { host: String },
    #[error("`{host}` is read literally as a host name, because carrack does not expand variables")]
    UnexpandedVariable { host: String },
    #[error(
        "`{host}` is not a valid host name, but is used as written; each label needs 1 to {LABEL_BYTES_MAX} letters, \
         digits, hyphens or underscores, and the name can have {HOST_BYTES_MAX} characters"
    )]
    InvalidName { host: String },
    #[error("port 0 is used as written, and cannot be connected to; use a port from 1 to 65535")]
    ZeroPort,
    #[error("the value is not a valid URL, so it cannot be used")]
    InvalidUrl,
}

impl Address<'_> {
    /// Returns the first probable mistake in this address.
    pub fn warning(self) -> Option<AddressWarning> {
        self.host_warning().or_else(|| (self.port() == Some(0)).then_some(AddressWarning::ZeroPort))
    }

    /// Like [`Self::warning`], for an address that becomes a [`super::HostPort`], which has a port but no zone.
    pub fn server_warning(self) -> Option<AddressWarning> {
        if self.is_ipv6() && self.host.contains('%') {
            return Some(AddressWarning::IgnoredZone { host: self.redacted_host() });
        }

        if self.port.is_none()
            && let Some(AddressWarning::UnbracketedIpv6 { host, port }) = Self::split(self.host).warning()
            && port >= LIKELY_PORT_MIN
        {
            return Some(AddressWarning::PortReadAsHost { host, port });
        }

        self.warning()
    }

    fn host_warning(self) -> Option<AddressWarning> {
        if self.host.contains(['[', ']']) {
            let is_well_formed = self.is_ipv6() && inside_brackets(self.host) == Some(self.host());
            return (!is_well_formed).then(|| AddressWarning::MisplacedBrackets { host: self.redacted_host() });
        }

        if self.is_ipv6() {
            return self.port().map(|port| AddressWarning::UnbracketedIpv6 { host: self.redacted_host(), port });
        }

        if self.ip().is_some() { None } else { self.name_warning() }
    }

    fn name_warning(self) -> Option<AddressWarning> {
        let name = self.host.strip_suffix('.').unwrap_or(self.host);

        if name.split('.').all(is_number) {
            let host = self.redacted_host();
            return Some(match parse_nonstandard_ipv4(self.host) {
                Some(ip) => AddressWarning::NonstandardIpv4 { host, ip },
                None => AddressWarning::InvalidIpv4 { host },
            });
        }

        if name.contains(['$', '{']) {
            return Some(AddressWarning::UnexpandedVariable { host: self.redacted_host() });
        }

        let has_valid_labels = name.split('.').all(|label| (1..=LABEL_BYTES_MAX).contains(&label.len()));
        let is_valid = has_valid_labels && name.len() <= HOST_BYTES_MAX && has_only_name_characters(name);
        (!is_valid).then(|| AddressWarning::InvalidName { host: self.redacted_host() })
    }

    fn redacted_host(self) -> String {
        Redacted::new(self.host).to_string()
    }
}

/// Returns the first probable mistake in the host or port of an HTTP or HTTPS URL.
pub fn url_warning(text: &str) -> Option<AddressWarning> {
    let Ok(url) = Url::parse(text) else { return Some(AddressWarning::InvalidUrl) };
    let Some(host) = url.host_str() else { return Some(AddressWarning::InvalidUrl) };

    // The URL parser has already normalized the host, so the written form must come from the text.
    if let Ok(ip) = host.parse() {
        let (_, after_scheme) = text.trim().split_once(':')?;
        let authority = after_scheme.split(['/', '\\', '?', '#']).find(|part| !part.is_empty())?;
        let written = Address::split(authority.rsplit('@').next()?);
        if written.host != host {
            return Some(AddressWarning::NonstandardIpv4 { host: written.redacted_host(), ip });
        }
    }

    Address::from_host(host).warning().or_else(|| (url.port() == Some(0)).then_some(AddressWarning::ZeroPort))
}

fn is_number(label: &str) -> bool {
    let hexadecimal = label.strip_prefix("0x").or_else(|| label.strip_prefix("0X"));
    let radix = if hexadecimal.is_some() { 16 } else { 10 };
    let digits = hexadecimal.unwrap_or(label);

    !digits.is_empty() && digits.chars().all(|digit| digit.is_digit(radix))
}

/// Reads octal, hexadecimal and shortened addresses as `inet_aton(3)` does. The URL parser has the same rules, except
/// that it allows a trailing dot.
fn parse_nonstandard_ipv4(host: &str) -> Option<Ipv4Addr> {
    if host.ends_with('.') {
        return None;
    }
    Url::parse(&format!("http://{host}")).ok()?.host_str()?.parse().ok()
}
