//! Checks DNS names against the name constraints of a CA chain (RFC 5280 section 4.2.1.10). A single DNS name outside
//! the constraints makes the whole leaf fail verification.
//!
//! Constraints on IP addresses are only detected, because agents' loopback addresses are the only ones in leaves. Leaves
//! contain no email addresses, and a root with constraints on URIs or subjects is rejected on import.

use super::{
    extension::{ConstrainedName, NameConstraints},
    facts::{CertificateError, CertificateFacts},
    name::name_text,
};
use crate::{key::Der, redacted::Redacted, root::NewRoot};

/// Maximum number of permitted subtrees that an error message lists.
const SUBTREES_SHOWN_MAX: usize = 8;
/// The tag of `iPAddress` in `GeneralName`.
const IP_ADDRESS_TAG: u8 = 7;

/// A DNS name that the name constraints of a CA do not allow.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the DNS name `{name}` is outside the name constraints of the CA `{ca}`, which {rule}")]
pub struct NameViolation {
    name: String,
    ca: String,
    rule: String,
}

/// The DNS name constraints of every CA in a chain.
#[derive(Clone, Debug, Default)]
pub struct DnsConstraints {
    subtrees: Vec<Subtrees>,
    /// Whether a CA also has constraints on IP addresses.
    pub constrains_ip_addresses: bool,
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
        let mut all = Self::default();
        for der in std::iter::once(certificate).chain(chain) {
            let facts = CertificateFacts::read(der.as_bytes())?;
            all.constrains_ip_addresses |= constrains_ip_addresses(&facts);
            all.subtrees.extend(Subtrees::from_certificate(&facts));
        }
        Ok(all)
    }

    /// Checks a DNS name against all constraints. The name must be lowercase and without wildcards, which is the only
    /// form that carrack issues.
    pub fn check(&self, name: &str) -> Result<(), NameViolation> {
        self.subtrees.iter().try_for_each(|subtrees| match subtrees.broken_rule(name) {
            Some(rule) => Err(NameViolation { name: name.into(), ca: subtrees.ca.clone(), rule }),
            None => Ok(()),
        })
    }
}

/// Returns whether a CA certificate has constraints on DNS names or IP addresses.
pub(super) fn constrains_hosts(facts: &CertificateFacts) -> bool {
    Subtrees::from_certificate(facts).is_some() || constrains_ip_addresses(facts)
}

fn constrains_ip_addresses(facts: &CertificateFacts) -> bool {
    let mut bases = facts.name_constraints.iter().flat_map(|it| it.permitted.iter().chain(&it.excluded));
    bases.any(|base| matches!(base, ConstrainedName::Other(IP_ADDRESS_TAG)))
}

impl Subtrees {
    fn from_certificate(facts: &CertificateFacts) -> Option<Self> {
        let NameConstraints { permitted, excluded } = facts.name_constraints.as_ref()?;
        let (permitted, excluded) = (dns_bases(permitted), dns_bases(excluded));
        let is_constrained = !permitted.is_empty() || !excluded.is_empty();
        is_constrained.then(|| Self { ca: name_text(&facts.subject), permitted, excluded })
    }

    fn broken_rule(&self, name: &str) -> Option<String> {
        let quote = |base: &String| format!("`{}`", Redacted::new(base));
        // rustls-webpki rejects every DNS name under a malformed constraint, such as `*.example.com`.
        if let Some(base) = self.permitted.iter().chain(&self.excluded).find(|base| !is_well_formed(base)) {
            return Some(format!("has the invalid constraint {}, so verifiers reject every DNS name", quote(base)));
        }
        if let Some(base) = self.excluded.iter().find(|base| is_within(name, base)) {
            return Some(if base.is_empty() {
                "excludes all DNS names".into()
            } else {
                format!("excludes {}", quote(base))
            });
        }
        if self.permitted.is_empty() || self.permitted.iter().any(|base| is_within(name, base)) {
            return None;
        }
        let shown: Vec<String> = self.permitted.iter().take(SUBTREES_SHOWN_MAX).map(quote).collect();
        let more = if self.permitted.len() > SUBTREES_SHOWN_MAX { ", and others" } else { "" };
        Some(format!("permits only names under {}{more}", shown.join(", ")))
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
