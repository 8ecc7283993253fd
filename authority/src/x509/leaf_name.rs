//! The names that an operator can assign to a service: DNS names, and one common name for the subject.

use std::{collections::BTreeSet, fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, de};

use super::dns_name::{DnsName, DnsNameError};
use crate::redacted::Redacted;

/// Marks a common name in the text form. No DNS name can start with it.
pub(crate) const COMMON_NAME_PREFIX: &str = "CN=";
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
}

/// A DNS name, or a common name. A DNS name is stored as its text, and a common name as `CN=` and its text.
///
/// The types of feature levels 2 and 3 have only a [`DnsName`]. They are still used whenever there is no common name.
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

    /// Returns the text form, which includes the prefix of a common name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn as_dns(&self) -> Option<&str> {
        self.as_common().is_none().then_some(&self.0)
    }

    pub fn to_dns(&self) -> Option<DnsName> {
        self.as_dns().map(|_| DnsName(self.0.clone()))
    }

    pub fn as_common(&self) -> Option<&str> {
        self.0.strip_prefix(COMMON_NAME_PREFIX)
    }

    /// Returns the host name for which a client may accept this name. Ownership and name constraints apply to it.
    pub fn host(&self) -> &str {
        self.as_common().unwrap_or(&self.0)
    }

    /// Returns the kind and the name, for a message.
    pub fn describe(&self) -> String {
        format!("the {} name `{}`", if self.as_common().is_some() { "common" } else { "DNS" }, self.host())
    }
}

/// Returns the names in their released form, or `None` if one of them is a common name.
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

impl fmt::Display for LeafName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Parses the text form. Do not use it for a client's DNS names, which must not be able to request a common name.
impl FromStr for LeafName {
    type Err = LeafNameError;

    fn from_str(text: &str) -> Result<Self, LeafNameError> {
        text.strip_prefix(COMMON_NAME_PREFIX)
            .map_or_else(|| Ok(Self::from(&text.parse::<DnsName>()?)), Self::parse_common_name)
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
