//! Validates an operator-supplied root and all of its parent certificates before any state is changed.
//!
//! As far as the certificates can show, an accepted root works with OpenSSL, GnuTLS and Go, which enforce an anchor's
//! path length and validity period. It also works with rustls-webpki, which rejects constraints on URIs and subjects,
//! and chains with more than six CAs below the anchor.

mod error;
mod path;

use std::time::Duration;

pub use self::error::{CertificateLabel, SuppliedError};
use super::{
    authority::SignedCertificate,
    certificate::path_length_allows_cross_cert,
    chain_file,
    dns_constraints::constrains_hosts,
    extension::{ConstrainedName, KeyUsages, NameConstraints, Purpose},
    facts::{CertificateError, CertificateFacts, weak_algorithm},
    name::name_text,
    signature::SignatureError,
};
use crate::{
    key::{Der, PublicKey},
    roots::root::{NewRoot, ROOT_CHAIN_MAX},
    spiffe::TrustDomain,
    text::redacted::Redacted,
    time::Timestamp,
};

/// The requirements that a supplied root must meet.
#[derive(Clone, Copy, Debug)]
pub struct SuppliedRootRequirements<'a> {
    /// The public key of the private key that was supplied with the root.
    pub key: &'a PublicKey,
    /// The trust domain of this CA.
    pub trust_domain: &'a TrustDomain,
    /// The configured `LeafCertTTL`.
    pub leaf_ttl: Duration,
    /// The configured `IntermediateCertTTL`.
    pub intermediate_ttl: Duration,
    /// The time of validation.
    pub now: Timestamp,
    /// The roots in the trust bundle, from which the new root must differ.
    pub bundle: &'a [CertificateFacts],
    /// Whether to accept a root whose path length is too short to cross-sign its successor.
    pub without_cross_signing: bool,
}

/// A supplied root and its chain, after validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuppliedCertificates {
    pub root: SignedCertificate,
    /// The parent certificates, nearest first. The self-signed one is included only if it constrains host names,
    /// which apply to every leaf. It is never served.
    pub chain: Vec<Der>,
}

/// Validates the `RootCert` setting, which holds an operator-supplied root and its parent certificates in any order and
/// in any text format of [`chain_file`].
pub fn check_supplied(
    text: &str,
    requirements: &SuppliedRootRequirements<'_>,
) -> Result<SuppliedCertificates, SuppliedError> {
    let encoded = chain_file::decode_text(text)?;
    let supplied = path::build(&encoded, requirements.key, requirements.now)?;
    let root = &supplied[0];
    let top = &supplied[supplied.len() - 1];

    // A self-signed top certificate that is not stored is the only one that does not count toward the chain length
    // limit.
    let is_top_dropped = top.facts.is_self_issued() && !constrains_hosts(&top.facts);
    expect_count(supplied.len(), usize::from(is_top_dropped) + ROOT_CHAIN_MAX)?;

    check_root(root, requirements)?;
    supplied.iter().try_for_each(check_ca)?;
    check_links(&supplied)?;
    check_path_lengths(&supplied, requirements.without_cross_signing)?;
    supplied.iter().try_for_each(|certificate| check_dates(certificate, requirements))?;
    supplied.iter().try_for_each(|certificate| check_constraints(certificate, requirements.trust_domain))?;
    check_distinct_from_bundle(&root.facts, requirements.bundle)?;

    let root = SignedCertificate { der: root.der.clone(), facts: root.facts.clone() };
    Ok(SuppliedCertificates { root, chain: stored_chain(&supplied) })
}

fn stored_chain(supplied: &[SuppliedCertificate<'_>]) -> Vec<Der> {
    let stored =
        supplied.iter().skip(1).filter(|parent| !parent.facts.is_self_issued() || constrains_hosts(&parent.facts));
    stored.map(|parent| parent.der.clone()).collect()
}

/// Returns whether `text` contains the certificates from which `root` was imported.
pub fn is_same_root(text: &str, root: &NewRoot, now: Timestamp) -> bool {
    let Ok(encoded) = chain_file::decode_text(text) else { return false };
    let Ok(facts) = CertificateFacts::read(root.certificate.as_bytes()) else { return false };
    let Ok(supplied) = path::build(&encoded, &facts.public_key, now) else { return false };

    let without_top = |chain: &[Der]| chain.iter().filter(|der| !is_self_issued(der)).cloned().collect::<Vec<_>>();
    let own = supplied[0].der;
    let parents = without_top(&stored_chain(&supplied));
    let stored = without_top(&root.chain);

    // If an enterprise CA signed the root, the root's certificate is a generated anchor, and the supplied certificate
    // is the first in the stored chain.
    (*own == root.certificate && parents == stored) || stored.split_first() == Some((own, parents.as_slice()))
}

/// Returns whether a certificate parses and names itself as its issuer.
pub(super) fn is_self_issued(der: &Der) -> bool {
    CertificateFacts::read(der.as_bytes()).is_ok_and(|facts| facts.is_self_issued())
}

/// Checks that a new root's key, key identifier and subject differ from those of every root in the trust bundle.
pub fn check_distinct_from_bundle(root: &CertificateFacts, bundle: &[CertificateFacts]) -> Result<(), SuppliedError> {
    for other in bundle {
        let what = if other.public_key == root.public_key {
            "key"
        } else if other.key_id == root.key_id {
            "subject key identifier"
        } else if other.subject == root.subject {
            "subject"
        } else {
            continue;
        };
        return Err(SuppliedError::ConflictsWithBundle { what, other: other.key_id.unwrap_or(other.public_key.id) });
    }
    Ok(())
}

/// Returns whether a root was signed by another CA, which makes it part of an enterprise PKI.
pub fn has_parent_ca(root: &NewRoot) -> bool {
    !root.chain.is_empty()
        || CertificateFacts::read(root.certificate.as_bytes()).is_ok_and(|facts| !facts.is_self_issued())
}

/// Returns whether a root is self-signed and has the subject that carrack gives the roots that it generates.
pub fn is_generated(root: &NewRoot) -> bool {
    let facts = CertificateFacts::read(root.certificate.as_bytes());
    !has_parent_ca(root) && facts.is_ok_and(|facts| super::name_text(&facts.subject).contains("CN=carrack root "))
}

/// Returns whether a root's path length allows it to cross-sign its successor. A root imported with
/// `ForceWithoutCrossSigning` may be unable to.
pub fn can_cross_sign(root: &NewRoot) -> bool {
    CertificateFacts::read(root.certificate.as_bytes()).map_or(true, |facts| path_length_allows_cross_cert(&facts))
}

struct SuppliedCertificate<'a> {
    der: &'a Der,
    facts: CertificateFacts,
    label: CertificateLabel,
}

const fn expect_count(count: usize, count_max: usize) -> Result<(), SuppliedError> {
    if count > count_max { Err(SuppliedError::TooMany { count, count_max }) } else { Ok(()) }
}

/// Runs the checks that apply only to the root and not to its parents.
fn check_root(
    root: &SuppliedCertificate<'_>,
    requirements: &SuppliedRootRequirements<'_>,
) -> Result<(), SuppliedError> {
    let facts = &root.facts;
    let label = || root.label.clone();

    if facts.public_key != *requirements.key {
        let certified = facts.public_key.id;
        let supplied = requirements.key.id;
        return Err(SuppliedError::KeyMismatch { certificate: label(), certified, supplied });
    }
    if facts.has_empty_subject() {
        return Err(SuppliedError::NoSubject(label()));
    }
    if facts.key_id.is_none() {
        return Err(SuppliedError::NoKeyId(label()));
    }

    let own = format!("spiffe://{}", requirements.trust_domain);
    if !facts.uris.is_empty() && facts.uris != [own] {
        let found: Vec<String> = facts.uris.iter().map(|uri| format!("`{}`", Redacted::new(uri))).collect();
        let found = found.join(" and ");
        let own = requirements.trust_domain.clone();
        return Err(SuppliedError::OtherTrustDomain { certificate: label(), found, own });
    }
    Ok(())
}

fn check_ca(certificate: &SuppliedCertificate<'_>) -> Result<(), SuppliedError> {
    let facts = &certificate.facts;
    let label = || certificate.label.clone();

    if !facts.is_ca {
        return Err(SuppliedError::NotACa(label()));
    }
    if !facts.key_usages.is_some_and(|usages| usages.contains(KeyUsages::CERTIFICATE_SIGN)) {
        let found = facts.key_usages.map_or_else(|| "none".into(), |usages| usages.to_string());
        return Err(SuppliedError::KeyUsage { certificate: label(), found });
    }

    let is_missing = |purpose| !facts.purposes.is_empty() && !facts.purposes.contains(&purpose);
    if is_missing(Purpose::ServerAuth) || is_missing(Purpose::ClientAuth) {
        let found = facts.purposes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        return Err(SuppliedError::Purposes { certificate: label(), found });
    }
    Ok(())
}

/// Checks that each certificate is signed by the next one, and that the last one is self-signed if it claims to be.
fn check_links(supplied: &[SuppliedCertificate<'_>]) -> Result<(), SuppliedError> {
    for (index, (certificate, next)) in supplied.iter().zip(&supplied[1..]).enumerate() {
        if certificate.facts.is_self_issued() {
            let count = supplied.len() - index - 1;
            return Err(SuppliedError::CertificatesAfterSelfSigned { certificate: certificate.label.clone(), count });
        }
        check_link(certificate, next)?;
    }

    let Some(top) = supplied.last() else { return Ok(()) };
    if top.facts.is_self_issued() {
        let refuse = |reason| SuppliedError::NotSelfSigned { certificate: top.label.clone(), reason };
        return match check_signature(top, &top.facts.public_key, refuse) {
            // Verifiers ignore the signature of a trust anchor, and many enterprise roots are self-signed with SHA-1.
            Err(SuppliedError::WeakSignature { .. }) if supplied.len() > 1 => Ok(()),
            checked => checked,
        };
    }

    // The top certificate's issuer was not supplied, so its signature cannot be verified. Only check the algorithm.
    let weak = weak_algorithm(top.der.as_bytes());
    let weak = weak.map_err(|source| SuppliedError::Certificate { number: top.label.number, source })?;
    weak.map_or(Ok(()), |found| Err(SuppliedError::WeakSignature { certificate: top.label.clone(), found }))
}

fn check_link(certificate: &SuppliedCertificate<'_>, next: &SuppliedCertificate<'_>) -> Result<(), SuppliedError> {
    let refuse = |reason: String| SuppliedError::NotSignedByNext {
        certificate: certificate.label.clone(),
        next: next.label.clone(),
        reason,
    };

    if certificate.facts.issuer != next.facts.subject {
        return Err(refuse(format!("the certificate names `{}` as its issuer", name_text(&certificate.facts.issuer))));
    }
    if let (Some(named), Some(found)) = (certificate.facts.authority_key_id, next.facts.key_id)
        && named != found
    {
        return Err(refuse(format!(
            "the certificate's authority key identifier is {named}, but the next certificate's subject key \
             identifier is {found}"
        )));
    }

    check_signature(certificate, &next.facts.public_key, refuse)
}

fn check_signature(
    certificate: &SuppliedCertificate<'_>,
    key: &PublicKey,
    refuse: impl FnOnce(String) -> SuppliedError,
) -> Result<(), SuppliedError> {
    match CertificateFacts::read_signed_by(certificate.der.as_bytes(), key) {
        Ok(_) => Ok(()),
        Err(CertificateError::Signature(SignatureError::UnsupportedAlgorithm { found, .. })) => {
            Err(SuppliedError::WeakSignature { certificate: certificate.label.clone(), found })
        }
        Err(error) => Err(refuse(error.to_string())),
    }
}

/// Checks that every path length constraint allows the CAs below it. Self-issued certificates do not count (RFC 5280
/// section 6.1.4 (l)), and carrack's issuer always does.
fn check_path_lengths(supplied: &[SuppliedCertificate<'_>], without_cross_signing: bool) -> Result<(), SuppliedError> {
    let mut needed = 1;
    for certificate in supplied {
        let with_cross_cert = needed + 1;
        if let Some(path_length) = certificate.facts.path_length {
            let label = certificate.label.clone();
            if usize::from(path_length) < needed {
                return Err(SuppliedError::PathLength { certificate: label, path_length, needed, with_cross_cert });
            }
            if usize::from(path_length) < with_cross_cert && !without_cross_signing {
                return Err(SuppliedError::PathLengthForCrossCert { certificate: label, path_length, with_cross_cert });
            }
        }

        needed += usize::from(!certificate.facts.is_self_issued());
    }
    Ok(())
}

fn check_dates(
    certificate: &SuppliedCertificate<'_>,
    requirements: &SuppliedRootRequirements<'_>,
) -> Result<(), SuppliedError> {
    let SuppliedRootRequirements { leaf_ttl, intermediate_ttl, now, .. } = *requirements;
    let CertificateFacts { not_before, not_after, .. } = certificate.facts;
    let label = certificate.label.clone();
    let needed_until = now.plus(intermediate_ttl.saturating_add(leaf_ttl));

    if not_before > now {
        Err(SuppliedError::NotYetValid { certificate: label, not_before, now })
    } else if not_after <= now {
        Err(SuppliedError::Expired { certificate: label, not_after, now })
    } else if not_after < needed_until {
        Err(SuppliedError::ExpiresTooSoon { certificate: label, not_after, needed_until, intermediate_ttl, leaf_ttl })
    } else {
        Ok(())
    }
}

/// Rejects constraints on URIs and subjects. [`crate::issuance::leaf::NamesInUse`] checks the constraints on DNS names.
fn check_constraints(certificate: &SuppliedCertificate<'_>, trust_domain: &TrustDomain) -> Result<(), SuppliedError> {
    let Some(NameConstraints { permitted, excluded }) = &certificate.facts.name_constraints else { return Ok(()) };
    let label = || certificate.label.clone();
    let excludes = |base: &ConstrainedName, how| {
        let trust_domain = trust_domain.clone();
        let base = base.clone();
        Err(SuppliedError::ExcludesTrustDomain { certificate: label(), trust_domain, base, how })
    };

    let is_ours = |base: &&ConstrainedName| matches!(base, ConstrainedName::Uri(host) if uri_constraint_matches(trust_domain, host));
    let is_uri = |base: &&ConstrainedName| matches!(base, ConstrainedName::Uri(_));
    if let Some(base) = excluded.iter().find(is_ours) {
        return excludes(base, "excluded");
    }
    if let Some(base) = permitted.iter().find(is_uri)
        && !permitted.iter().any(|base| is_ours(&base))
    {
        return excludes(base, "the only permitted subtree");
    }

    let is_unsupported = |base: &&ConstrainedName| is_uri(base) || matches!(base, ConstrainedName::Directory);
    match permitted.iter().chain(excluded).find(is_unsupported) {
        Some(base) => Err(SuppliedError::NameConstraints { certificate: label(), base: base.clone() }),
        None => Ok(()),
    }
}

/// Returns whether a URI constraint matches the trust domain. A host matches only itself, and with a leading dot it
/// matches all subdomains (RFC 5280 section 4.2.1.10).
fn uri_constraint_matches(trust_domain: &TrustDomain, base: &str) -> bool {
    let host = trust_domain.as_str();
    let base = base.to_ascii_lowercase();
    if base.starts_with('.') { host.ends_with(&base) } else { host == base || base.is_empty() }
}

#[cfg(test)]
mod tests;
