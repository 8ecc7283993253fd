//! The entries of a service's record: the names that its certificates can have, and the rules that limit them.

use std::{collections::BTreeSet, fmt, net::IpAddr, str::FromStr, sync::Arc, time::Duration};

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::dns_name::{DNS_NAME_BYTES_MAX, DnsName, DnsNameError};
use crate::{text::redacted::Redacted, time::format_go_duration};

// The prefixes of the text form. No DNS name can start with one.
const COMMON_NAME_PREFIX: &str = "CN=";
const WILDCARD_PREFIX: &str = "*.";
const IP_PREFIX: &str = "IP=";
const SUFFIX_PREFIX: &str = "SUFFIX=";
const TTL_PREFIX: &str = "TTL=";

/// `ub-common-name` in RFC 5280 appendix A.1.
const COMMON_NAME_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeafNameError {
    #[error(transparent)]
    Dns(#[from] DnsNameError),
    #[error(
        "the common name `{0}` is invalid; use 1 to {COMMON_NAME_BYTES_MAX} characters from a-z, 0-9, `_`, `-` and inner \
         dots. Some clients treat it as a host name, so it cannot have an `xn--` label or end in a number like an IP address"
    )]
    Common(String),
    #[error(
        "`{0}` is not an IP address or a range; write an address such as 10.0.0.7, or a network's first address \
         and prefix length, such as 10.0.0.0/24"
    )]
    Address(String),
    #[error("the lifetime `{0}` is not a whole number of seconds")]
    Ttl(String),
}

/// A name in a certificate, or a rule for a service's certificates. The released formats store a list of these strings,
/// so every kind is replicated, restored and audited in the same way.
///
/// | text | meaning | in certificates | feature level |
/// |---|---|---|---|
/// | `web.internal` | a DNS name | yes | 2 |
/// | `CN=web` | the common name | yes | 4 |
/// | `*.web.internal` | a wildcard, which also permits the names that it matches | yes | 5 |
/// | `IP=10.0.0.7` | an IP address | yes | 5 |
/// | `IP=10.0.0.0/24` | permits the addresses in a range | no | 5 |
/// | `SUFFIX=shop.internal` | delegates a DNS suffix to the record's namespace | no | 5 |
/// | `TTL=86400` | the lifetime of the service's certificates, in seconds | no | 5 |
///
/// The types of feature levels 2 and 3 have only a [`DnsName`]. They are still used for a list of plain DNS names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct LeafName(Arc<str>);

impl LeafName {
    /// Validates a common name. Uppercase letters are refused, because host names ignore case and database users do not.
    pub fn parse_common_name(text: &str) -> Result<Self, LeafNameError> {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed) && !label.starts_with("xn--");
        let ends_in_number = text.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
        if text.len() > COMMON_NAME_BYTES_MAX || !text.split('.').all(is_label) || ends_in_number {
            return Err(LeafNameError::Common(Redacted::new(text).to_string()));
        }

        Ok(Self(format!("{COMMON_NAME_PREFIX}{text}").into()))
    }

    /// Parses a DNS name or a wildcard from a client. DNS names are case-insensitive (RFC 4343).
    pub fn parse_dns(text: &str) -> Result<Self, DnsNameError> {
        Self::parse_lowercase_dns(&text.to_ascii_lowercase())
    }

    fn parse_lowercase_dns(text: &str) -> Result<Self, DnsNameError> {
        // OpenSSL and rustls do not match a wildcard that is followed by a single label.
        let parent = text.strip_prefix(WILDCARD_PREFIX).filter(|parent| parent.contains('.'));
        let parent = parent.filter(|_| text.len() <= DNS_NAME_BYTES_MAX);

        parent.unwrap_or(text).parse::<DnsName>()?;
        Ok(Self(text.into()))
    }

    /// Parses an IP address, or a range in CIDR notation.
    pub fn parse_ip(text: &str) -> Result<Self, LeafNameError> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(address.into());
        }

        match text.parse::<IpNet>() {
            Ok(range) if range == range.trunc() => Ok(Self(format!("{IP_PREFIX}{range}").into())),
            _ => Err(LeafNameError::Address(Redacted::new(text).to_string())),
        }
    }

    /// Parses a client's name that can be a DNS name, a wildcard or a single IP address.
    pub fn parse_host(text: &str) -> Result<Self, DnsNameError> {
        text.parse::<IpAddr>().map(Self::from).or_else(|_| Self::parse_dns(text))
    }

    pub fn from_suffix(suffix: &DnsName) -> Self {
        Self(format!("{SUFFIX_PREFIX}{suffix}").into())
    }

    pub fn from_ttl(ttl: Duration) -> Self {
        Self(format!("{TTL_PREFIX}{}", ttl.as_secs()).into())
    }

    /// Returns the text form, which includes the prefix.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the text as a user writes it.
    pub fn value(&self) -> &str {
        self.0.split_once('=').map_or(&self.0, |(_, value)| value)
    }

    /// Returns a DNS name or a wildcard.
    pub fn as_dns(&self) -> Option<&str> {
        (!self.0.contains('=')).then_some(&self.0)
    }

    /// Returns a DNS name that is not a wildcard.
    pub fn to_dns(&self) -> Option<DnsName> {
        self.as_dns().filter(|_| !self.is_wildcard()).map(|_| DnsName(self.0.clone()))
    }

    pub fn as_common(&self) -> Option<&str> {
        self.0.strip_prefix(COMMON_NAME_PREFIX)
    }

    pub fn as_address(&self) -> Option<IpAddr> {
        self.0.strip_prefix(IP_PREFIX)?.parse().ok()
    }

    /// Returns a range, or a single address as a range.
    pub fn as_network(&self) -> Option<IpNet> {
        self.as_address().map(IpNet::from).or_else(|| self.0.strip_prefix(IP_PREFIX)?.parse().ok())
    }

    pub fn as_suffix(&self) -> Option<&str> {
        self.0.strip_prefix(SUFFIX_PREFIX)
    }

    pub fn as_ttl(&self) -> Option<Duration> {
        self.0.strip_prefix(TTL_PREFIX)?.parse().ok().map(Duration::from_secs)
    }

    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with(WILDCARD_PREFIX)
    }

    /// Returns whether this is a DNS name, a wildcard or a common name. Each belongs to a single service.
    pub fn is_exclusive(&self) -> bool {
        self.as_dns().or(self.as_common()).is_some()
    }

    /// Returns whether a certificate can contain this entry.
    pub fn is_certifiable(&self) -> bool {
        self.is_exclusive() || self.as_address().is_some()
    }

    /// Returns whether an entry with this text form needs feature level 5.
    pub fn is_extended(text: &str) -> bool {
        [WILDCARD_PREFIX, IP_PREFIX, SUFFIX_PREFIX, TTL_PREFIX].iter().any(|prefix| text.starts_with(prefix))
    }

    /// Returns the host name for which a client may accept this name. Ownership and name constraints apply to it.
    pub fn host(&self) -> &str {
        self.as_common().unwrap_or(&self.0)
    }

    /// Returns whether a service with this entry may have `requested` in a certificate.
    pub fn permits(&self, requested: &Self) -> bool {
        if let Some(address) = requested.as_address() {
            return self.as_network().is_some_and(|network| network.contains(&address));
        }

        let matches_wildcard = requested.as_dns().is_some_and(|name| wildcard_matches(&self.0, name));
        matches_wildcard || (self == requested && requested.is_exclusive())
    }

    /// Returns whether this is a suffix, and `name` is a DNS name or a wildcard at or below it.
    pub fn delegates(&self, name: &Self) -> bool {
        self.as_suffix().is_some() && name.as_dns().is_some_and(|name| self.covers(name))
    }

    /// Returns whether some host name matches both entries.
    pub fn overlaps(&self, other: &Self) -> bool {
        let has_hosts = |name: &Self| name.is_exclusive() || name.as_suffix().is_some();
        has_hosts(self) && has_hosts(other) && (self.covers(other.value()) || other.covers(self.value()))
    }

    /// Returns whether some IP address matches both entries.
    pub fn shares_address_with(&self, other: &Self) -> bool {
        let networks = self.as_network().zip(other.as_network());
        networks.is_some_and(|(own, other)| own.contains(&other) || other.contains(&own))
    }

    fn covers(&self, host: &str) -> bool {
        let labels_above_suffix = self.as_suffix().and_then(|suffix| host.strip_suffix(suffix));

        self.value() == host
            || wildcard_matches(&self.0, host)
            || labels_above_suffix.is_some_and(|labels| labels.ends_with('.'))
    }

    /// Returns the kind and the name, for a message.
    pub fn describe(&self) -> String {
        if let Some(ttl) = self.as_ttl() {
            return format!("the lifetime {}", format_go_duration(ttl));
        }

        let kinds = [(COMMON_NAME_PREFIX, "common name"), (IP_PREFIX, "IP address"), (SUFFIX_PREFIX, "DNS suffix")];
        let kind = kinds.iter().find(|(prefix, _)| self.0.starts_with(prefix)).map_or("DNS name", |(_, kind)| kind);
        format!("the {kind} `{}`", self.value())
    }
}

/// Returns whether `pattern` is a wildcard that matches `host`. The `*` stands for exactly one label (RFC 9525).
pub(super) fn wildcard_matches(pattern: &str, host: &str) -> bool {
    let Some(parent) = pattern.strip_prefix(WILDCARD_PREFIX) else { return false };
    host.split_once('.').is_some_and(|(_, rest)| rest == parent)
}

/// Returns the names in the form of feature level 2, or `None` if one of them is not a plain DNS name.
pub fn only_dns_names(names: &BTreeSet<LeafName>) -> Option<BTreeSet<DnsName>> {
    names.iter().map(LeafName::to_dns).collect()
}

pub fn leaf_names(names: &BTreeSet<DnsName>) -> BTreeSet<LeafName> {
    names.iter().map(LeafName::from).collect()
}

impl From<&DnsName> for LeafName {
    fn from(name: &DnsName) -> Self {
        Self(name.0.clone())
    }
}

impl From<IpAddr> for LeafName {
    fn from(address: IpAddr) -> Self {
        Self(format!("{IP_PREFIX}{address}").into())
    }
}

impl fmt::Display for LeafName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Parses the text form. Do not use it for a client's DNS names, which must not be able to request a common name.
impl FromStr for LeafName {
    type Err = LeafNameError;

    fn from_str(text: &str) -> Result<Self, LeafNameError> {
        let (prefix, value) = text.split_at(text.find('=').map_or(0, |position| position + 1));

        match prefix {
            COMMON_NAME_PREFIX => Self::parse_common_name(value),
            IP_PREFIX => Self::parse_ip(value),
            SUFFIX_PREFIX => Ok(Self::from_suffix(&value.parse()?)),
            TTL_PREFIX => {
                let seconds = value.parse().map_err(|_| LeafNameError::Ttl(Redacted::new(value).to_string()))?;
                Ok(Self::from_ttl(Duration::from_secs(seconds)))
            }
            _ => Ok(Self::parse_lowercase_dns(text)?),
        }
    }
}

impl<'de> Deserialize<'de> for LeafName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Arc::<str>::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_permits_only_the_names_that_it_matches() {
        for (entry, requested, expected) in [
            ("*.web.test", "*.web.test", true),
            ("*.web.test", "a.web.test", true),
            ("*.web.test", "web.test", false),
            ("*.web.test", "a.b.web.test", false),
            ("*.web.test", "*.b.web.test", false),
            ("*.web.test", "CN=a.web.test", false),
            ("a.web.test", "*.web.test", false),
            ("IP=10.0.0.0/24", "IP=10.0.0.255", true),
            ("IP=10.0.0.0/24", "IP=10.0.1.0", false),
            ("IP=10.0.0.0/24", "IP=10.0.0.0/24", false),
            ("IP=FD00:0::7", "IP=fd00::7", true),
            ("SUFFIX=web.test", "a.web.test", false),
            ("TTL=3600", "TTL=3600", false),
        ] {
            let is_permitted = entry.parse::<LeafName>().unwrap().permits(&requested.parse().unwrap());
            assert_eq!(is_permitted, expected, "{entry}, {requested}");
        }
    }

    #[test]
    fn a_client_cannot_request_a_partial_wildcard_or_another_kind_of_entry() {
        for text in ["*", "*.test", "w*.web.test", "a.*.web.test", "*.*.web.test", "CN=a", "TTL=1", "10.0.0.0/8"] {
            assert!(LeafName::parse_host(text).is_err(), "{text}");
        }
        assert!(LeafName::parse_ip("10.0.0.7/24").is_err());
    }

    #[test]
    fn a_common_name_cannot_be_a_wildcard_an_address_or_a_second_attribute() {
        for text in ["app_user", "web.internal", "1a", &"a".repeat(64)] {
            let name = LeafName::parse_common_name(text).unwrap();
            assert_eq!((name.as_common(), name.as_dns(), name.host()), (Some(text), None, text));
            assert_eq!(name.to_string().parse(), Ok(name));
        }

        for text in ["", "App", "*.a", "10.0.0.1", "a.", "a..b", "a,O=b", "a/b", "a b", "a\0", "xn--a", &"a".repeat(65)]
        {
            assert!(LeafName::parse_common_name(text).is_err(), "{text}");
        }
    }
}
