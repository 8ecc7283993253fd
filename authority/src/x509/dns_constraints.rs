//! Checks DNS names and IP addresses against the name constraints of a CA chain (RFC 5280 section 4.2.1.10). A single
//! name outside the constraints makes the whole leaf fail verification.
//!
//! Leaves contain no email addresses, and a root with constraints on URIs or subjects is rejected on import.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{
    extension::{ConstrainedName, NameConstraints},
    facts::{CertificateError, CertificateFacts},
    leaf_name::{LeafName, wildcard_matches},
    name::name_text,
};
use crate::{key::Der, roots::root::NewRoot, text::redacted::Redacted};

/// Maximum number of permitted subtrees that an error message lists.
const SUBTREES_SHOWN_MAX: usize = 8;

/// A name that the name constraints of a CA do not allow.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is outside the name constraints of the CA `{ca}`, which {rule}")]
pub struct NameViolation {
    name: String,
    ca: String,
    rule: String,
}

/// The constraints on DNS names and IP addresses of every CA in a chain.
#[derive(Clone, Debug, Default)]
pub struct DnsConstraints {
    subtrees: Vec<Subtrees>,
    networks: Vec<Networks>,
}

/// The IP ranges of one CA. `None` is a malformed constraint.
#[derive(Clone, Debug)]
struct Networks {
    ca: String,
    permitted: Vec<Option<IpNet>>,
    excluded: Vec<Option<IpNet>>,
}

/// The DNS subtrees of one CA, in lower case.
#[derive(Clone, Debug)]
struct Subtrees {
    ca: String,
    permitted: Vec<String>,
    excluded: Vec<String>,
}

impl DnsConstraints {
    /// Collects the constraints of a root and its parent CAs.
    pub fn for_root(root: &NewRoot) -> Result<Self, CertificateError> {
        Self::for_chain(&root.certificate, &root.chain)
    }

    /// Collects the constraints of a CA certificate and its parent CAs.
    pub fn for_chain(certificate: &Der, chain: &[Der]) -> Result<Self, CertificateError> {
        let mut constraints = Self::default();
        for der in std::iter::once(certificate).chain(chain) {
            let facts = CertificateFacts::read(der.as_bytes())?;
            constraints.networks.extend(Networks::from_certificate(&facts));
            constraints.subtrees.extend(Subtrees::from_certificate(&facts));
        }
        Ok(constraints)
    }

    /// Checks an entry of a service's record. A range must be allowed as a whole.
    pub fn check_name(&self, name: &LeafName) -> Result<(), NameViolation> {
        if name.is_exclusive() {
            return self.check(name.host());
        }

        let Some(network) = name.as_network() else { return Ok(()) };
        self.networks.iter().try_for_each(|networks| match networks.broken_rule(network) {
            Some(rule) => Err(NameViolation { name: name.describe(), ca: networks.ca.clone(), rule }),
            None => Ok(()),
        })
    }

    /// Checks a lowercase DNS name or wildcard against all constraints.
    pub fn check(&self, name: &str) -> Result<(), NameViolation> {
        self.subtrees.iter().try_for_each(|subtrees| match subtrees.broken_rule(name) {
            Some(rule) => Err(NameViolation { name: format!("the DNS name `{name}`"), ca: subtrees.ca.clone(), rule }),
            None => Ok(()),
        })
    }
}

/// Returns whether a CA certificate has constraints on DNS names or IP addresses.
pub(super) fn constrains_hosts(facts: &CertificateFacts) -> bool {
    Subtrees::from_certificate(facts).is_some() || Networks::from_certificate(facts).is_some()
}

impl Networks {
    fn from_certificate(facts: &CertificateFacts) -> Option<Self> {
        let constraints = facts.name_constraints.as_ref()?;
        let permitted = ip_bases(&constraints.permitted);
        let excluded = ip_bases(&constraints.excluded);

        let is_constrained = !permitted.is_empty() || !excluded.is_empty();
        is_constrained.then(|| Self { ca: name_text(&facts.subject), permitted, excluded })
    }

    fn broken_rule(&self, network: IpNet) -> Option<String> {
        if self.permitted.contains(&None) || self.excluded.contains(&None) {
            return Some("has an invalid constraint on IP addresses".into());
        }
        if let Some(base) =
            self.excluded.iter().flatten().find(|base| base.contains(&network) || network.contains(*base))
        {
            return Some(format!("excludes the IP addresses in {base}"));
        }
        if self.permitted.is_empty() || self.permitted.iter().flatten().any(|base| base.contains(&network)) {
            return None;
        }

        let ranges: Vec<String> =
            self.permitted.iter().flatten().take(SUBTREES_SHOWN_MAX).map(IpNet::to_string).collect();
        Some(format!("permits only IP addresses in ranges such as {}", ranges.join(", ")))
    }
}

fn ip_bases(names: &[ConstrainedName]) -> Vec<Option<IpNet>> {
    let base = |name: &ConstrainedName| match name {
        ConstrainedName::Ip(octets) => Some(parse_network(octets)),
        _ => None,
    };
    names.iter().filter_map(base).collect()
}

fn parse_network(octets: &[u8]) -> Option<IpNet> {
    let parse = |octets: &[u8]| {
        <[u8; 4]>::try_from(octets).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
    };

    let (address, mask) = octets.split_at(octets.len() / 2);
    IpNet::with_netmask(parse(address)?, parse(mask)?).ok()
}

impl Subtrees {
    fn from_certificate(facts: &CertificateFacts) -> Option<Self> {
        let NameConstraints { permitted, excluded } = facts.name_constraints.as_ref()?;
        let permitted = dns_bases(permitted);
        let excluded = dns_bases(excluded);

        let is_constrained = !permitted.is_empty() || !excluded.is_empty();
        is_constrained.then(|| Self { ca: name_text(&facts.subject), permitted, excluded })
    }

    fn broken_rule(&self, name: &str) -> Option<String> {
        let quote = |base: &String| format!("`{}`", Redacted::new(base));
        // rustls-webpki rejects every DNS name under a malformed constraint, such as `*.example.com`.
        if let Some(base) = self.permitted.iter().chain(&self.excluded).find(|base| !is_well_formed(base)) {
            return Some(format!("has the invalid constraint {}, so verifiers reject every DNS name", quote(base)));
        }

        // OpenSSL accepts a wildcard certificate for an excluded name that the wildcard matches.
        if let Some(base) = self.excluded.iter().find(|base| is_within(name, base) || wildcard_matches(name, base)) {
            return Some(if base.is_empty() {
                "excludes all DNS names".into()
            } else {
                format!("excludes {}", quote(base))
            });
        }
        if self.permitted.is_empty() || self.permitted.iter().any(|base| is_within(name, base)) {
            return None;
        }

        let listed: Vec<String> = self.permitted.iter().take(SUBTREES_SHOWN_MAX).map(quote).collect();
        let more = if self.permitted.len() > SUBTREES_SHOWN_MAX { ", and others" } else { "" };
        Some(format!("permits only names under {}{more}", listed.join(", ")))
    }
}

fn dns_bases(names: &[ConstrainedName]) -> Vec<String> {
    let base = |name: &ConstrainedName| match name {
        ConstrainedName::Dns(base) => Some(base.to_ascii_lowercase()),
        _ => None,
    };
    names.iter().filter_map(base).collect()
}

fn is_well_formed(base: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
    base.is_empty() || base.strip_prefix('.').unwrap_or(base).split('.').all(is_label)
}

/// Returns whether `name` is in the subtree `base`. An empty base matches every name. A base with a leading dot matches
/// only subdomains, as in OpenSSL, Go and rustls-webpki.
fn is_within(name: &str, base: &str) -> bool {
    let Some(prefix) = name.strip_suffix(base) else { return false };
    base.is_empty() || base.starts_with('.') || prefix.is_empty() || prefix.ends_with('.')
}
