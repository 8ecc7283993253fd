//! The name in the Server Name Indication (SNI) extension of a ClientHello (RFC 6066 section 3).

use std::{fmt, str::FromStr};

use rustls::pki_types::{DnsName, ServerName};

/// Maximum length of an invalid name in an error message.
const SHOWN_CHARACTERS_MAX: usize = 300;

/// A DNS name that can be sent as SNI. Unlike a name in a certificate, it may have underscores and uppercase letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SniName(DnsName<'static>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid DNS name, which has at most 253 characters, a last label that is not a number, and labels of \
     1 to 63 letters, digits, underscores and inner hyphens"
)]
pub struct InvalidSniName(String);

impl SniName {
    pub fn as_str(&self) -> &str {
        self.0.as_ref()
    }

    pub(super) fn into_server_name(self) -> ServerName<'static> {
        ServerName::DnsName(self.0)
    }
}

impl FromStr for SniName {
    type Err = InvalidSniName;

    fn from_str(text: &str) -> Result<Self, InvalidSniName> {
        // SNI has no trailing dot.
        let name = DnsName::try_from(text).ok().filter(|_| !text.ends_with('.'));
        name.map(|name| Self(name.to_owned()))
            .ok_or_else(|| InvalidSniName(text.escape_debug().take(SHOWN_CHARACTERS_MAX).collect()))
    }
}

impl fmt::Display for SniName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
