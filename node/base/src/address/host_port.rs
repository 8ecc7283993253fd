//! The validated address of a carrack server.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use carrack_authority::text::redacted::Redacted;

use super::{Address, HOST_BYTES_MAX, has_only_name_characters, inside_brackets, without_brackets};

/// A host name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// The host name or IP address. IPv6 addresses have no brackets.
    pub host: String,
    pub port: u16,
}

/// The reason why an address is invalid. The quoted text is already redacted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("the port is missing")]
    MissingPort,
    #[error("`{0}` is not a valid port")]
    InvalidPort(String),
    #[error("port 0 is not a valid port")]
    ZeroPort,
    #[error("`{0}` is not a valid host name or IP address")]
    InvalidHost(String),
}

impl HostPort {
    /// Parses `HOST[:PORT]`.
    pub fn parse_with_default_port(text: &str, port: u16) -> Result<Self, AddressError> {
        let address = match inside_brackets(text).unwrap_or(text).parse::<IpAddr>() {
            Ok(ip) => Self { host: ip.to_string(), port },
            Err(_) if text.contains(':') => text.parse()?,
            Err(_) => Self { host: parse_host_name(text)?, port },
        };

        if address.port == 0 { Err(AddressError::ZeroPort) } else { Ok(address) }
    }

    /// Returns `true` if the host is `0.0.0.0` or `::`.
    pub fn is_unspecified(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
    }
}

impl FromStr for HostPort {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self { host: address.ip().to_string(), port: address.port() });
        }

        let address = Address::split(text);
        let written_port = address.port.ok_or(AddressError::MissingPort)?;
        let port = address.port().filter(|port| *port > 0);
        let port = port.ok_or_else(|| AddressError::InvalidPort(Redacted::new(written_port).to_string()))?;

        Ok(Self { host: parse_host_name(address.host)?, port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Validates the characters and length of a host name. IP addresses are also accepted.
pub fn parse_host_name(text: &str) -> Result<String, AddressError> {
    let text = without_brackets(text);

    // A name that has only digits and dots is most likely a mistyped IP address.
    let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_name = !is_numeric && text.len() <= HOST_BYTES_MAX && has_only_name_characters(text);

    if is_name || text.parse::<IpAddr>().is_ok() {
        Ok(text.into())
    } else {
        Err(AddressError::InvalidHost(Redacted::new(text).to_string()))
    }
}
