//! Validates DNS names for certificates. Labels may contain lowercase letters, digits and hyphens. Wildcards, trailing
//! dots and internationalized labels are rejected.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, de};

use crate::text::redacted::Redacted;

/// Maximum length of a DNS name, without the final dot (RFC 1035 section 2.3.4).
pub const DNS_NAME_BYTES_MAX: usize = 253;
/// Maximum length of a DNS label (RFC 1035 section 2.3.4).
pub const DNS_LABEL_BYTES_MAX: usize = 63;
/// The separator between the service account and the control plane in a Linkerd proxy's identity.
const LINKERD_INFIX: &str = ".serviceaccount.identity.";
/// The service account of Linkerd's identity service. Linkerd proxies expect the server that issues their certificates
/// to have this name.
pub const LINKERD_SERVICE: &str = "linkerd-identity";

/// The only DNS name that an agent's own certificate can have.
pub const LOCALHOST: &str = "localhost";

/// The reason why a string is not a valid DNS name for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsNameError {
    #[error("the DNS name is empty")]
    Empty,
    #[error("the DNS name is {bytes} bytes long, but at most {DNS_NAME_BYTES_MAX} are allowed")]
    TooLong { bytes: usize },
    #[error(
        "the DNS name `{0}` is not allowed: a wildcard must be assigned to its service, and have `*` as the whole \
         first label, followed by at least two more labels"
    )]
    Wildcard(String),
    /// A label is empty, is too long, has an invalid character, or starts or ends with a hyphen. A trailing dot creates
    /// an empty label.
    #[error(
        "the DNS name `{name}` has the invalid label `{label}`; a label must have 1 to {DNS_LABEL_BYTES_MAX} \
         characters from a-z, 0-9 and -, and must not start or end with a hyphen"
    )]
    BadLabel {
        /// The DNS name, escaped for display.
        name: String,
        /// The label, escaped for display.
        label: String,
    },
    /// The name has an internationalized label, which could be a lookalike of another name.
    #[error(
        "the DNS name `{0}` has an internationalized label (xn--), which is not allowed because it can look like \
         another name"
    )]
    Internationalised(String),
    /// The last label is numeric, so the name could be mistaken for an IP address.
    #[error("the DNS name `{0}` ends in a number and may be read as an IP address")]
    LooksLikeAddress(String),
    /// The name is not a Linkerd proxy identity.
    #[error(
        "the DNS name `{0}` is not a Linkerd identity of the form \
         `<account>.<namespace>.serviceaccount.identity.<control namespace>.<trust domain>`"
    )]
    NotLinkerd(String),
}

/// A validated DNS name that this CA can put in a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct DnsName(pub(super) Arc<str>);

/// Validates on deserialization, so that stored or forwarded values cannot bypass the syntax check.
impl<'de> Deserialize<'de> for DnsName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Arc::<str>::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

impl DnsName {
    /// Returns the Linkerd proxy identity of a service account.
    pub fn for_linkerd(
        account: &str,
        namespace: &str,
        control_namespace: &str,
        trust_domain: &str,
    ) -> Result<Self, DnsNameError> {
        format!("{account}.{namespace}{LINKERD_INFIX}{control_namespace}.{trust_domain}").parse()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Checks that the name is a Linkerd proxy identity, and returns it as a string.
    pub fn into_linkerd(self) -> Result<Arc<str>, DnsNameError> {
        let is_linkerd = self.0.split_once(LINKERD_INFIX).is_some_and(|(account, control)| {
            account.contains('.') && control.contains('.') && !control.contains(LINKERD_INFIX)
        });
        if is_linkerd { Ok(self.0) } else { Err(DnsNameError::NotLinkerd(self.0.to_string())) }
    }
}

impl fmt::Display for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for DnsName {
    type Err = DnsNameError;

    fn from_str(text: &str) -> Result<Self, DnsNameError> {
        let redacted = || Redacted::new(text).to_string();
        if text.is_empty() {
            return Err(DnsNameError::Empty);
        }
        if text.len() > DNS_NAME_BYTES_MAX {
            return Err(DnsNameError::TooLong { bytes: text.len() });
        }
        if text.contains('*') {
            return Err(DnsNameError::Wildcard(redacted()));
        }

        for label in text.split('.') {
            if !is_label(label) {
                return Err(DnsNameError::BadLabel { name: redacted(), label: Redacted::new(label).to_string() });
            }
            if label.starts_with("xn--") {
                return Err(DnsNameError::Internationalised(redacted()));
            }
        }

        let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
        if text.rsplit('.').next().is_some_and(is_number) {
            return Err(DnsNameError::LooksLikeAddress(redacted()));
        }

        Ok(Self(text.into()))
    }
}

fn is_label(label: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=DNS_LABEL_BYTES_MAX).contains(&label.len())
        && label.bytes().all(is_allowed)
        && !label.starts_with('-')
        && !label.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test for Vault's CVE-2022-25243, in which wildcard certificates were issued.
    #[test]
    fn a_wildcard_a_trailing_dot_an_idn_and_an_empty_label_are_refused() {
        let bad = [
            "",
            "*",
            "*.example.org",
            "w*b.example.org",
            "example.org.",
            ".example.org",
            "a..b",
            "xn--e1afmkfd.org",
            "web.xn--p1ai",
            "Web.example.org",
            "web_1.example.org",
            "-web.org",
            "web-.org",
            "127.0.0.1",
            "web.1",
            "spiffe://example.org/ns/default/dc/dc1/svc/web",
            "web\0.org",
            "we\u{0430}.org",
            "a b",
            "a\n.org",
        ];

        for name in bad {
            assert!(name.parse::<DnsName>().is_err(), "{name:?}");
        }
        assert!("a".repeat(64).parse::<DnsName>().is_err());
        assert!(vec!["abc"; 64].join(".").parse::<DnsName>().is_err());

        for name in ["localhost", "a", "web-1.dc1.example.org", "1a", "1.a"] {
            assert_eq!(name.parse::<DnsName>().map(|read| read.to_string()), Ok(name.to_owned()));
        }
    }

    #[test]
    fn linkerd_identity_requires_account_namespace_and_control_plane() {
        let linkerd = |name: &str| name.parse::<DnsName>()?.into_linkerd();

        let good = "web.default.serviceaccount.identity.linkerd.cluster.local";
        assert_eq!(linkerd(good).as_deref(), Ok(good));
        assert!(
            linkerd("a.web.default.serviceaccount.identity.linkerd.cluster.local").is_ok(),
            "accounts may have dots"
        );

        for bad in [
            "web.default.svc.cluster.local",
            "web.serviceaccount.identity.linkerd.cluster.local",
            "web.default.serviceaccount.identity.linkerd",
            "web.default.serviceaccount.identity.a.serviceaccount.identity.linkerd.local",
        ] {
            assert!(linkerd(bad).is_err(), "{bad}");
        }
    }
}
