//! The profiles of CA certificates (RFC 5280, X509-SVID section 4): roots, bridges, issuers. Built from policy, never from a request.

use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, IsCa, KeyUsagePurpose, SanType};

use super::{
    authority::{CertificateAuthority, IssueError, SignedCertificate, Subject, sign_root_as},
    csr::VerifiedIssuerCsr,
    facts::CertificateFacts,
    name::ca_name,
    request::ia5,
    signing::SigningError,
    validity::Validity,
};
use crate::{
    id::{KeyId, Serial},
    key::Signer,
    spiffe::{Name, TrustDomain},
    time::Timestamp,
};

/// How many CAs may follow a bridge: one, the issuer. With none, `leaf <- issuer <- bridge <- old root` does not verify.
pub const BRIDGE_PATH_LENGTH: u8 = 1;
/// How many CAs may follow an issuer: none.
pub const ISSUER_PATH_LENGTH: u8 = 0;

/// A new root of the mesh CA.
#[derive(Clone, Copy, Debug)]
pub struct RootProfile<'a> {
    /// The trust domain that it is for.
    pub trust_domain: &'a TrustDomain,
    /// Its serial number.
    pub serial: Serial,
    /// The time.
    pub now: Timestamp,
    /// How long it lives.
    pub ttl: Duration,
}

/// An issuer: the CA certificate of one server.
#[derive(Clone, Copy, Debug)]
pub struct IssuerProfile<'a> {
    /// The request of the server's key.
    pub csr: &'a VerifiedIssuerCsr,
    /// The trust domain of this CA; a request for another is refused.
    pub trust_domain: &'a TrustDomain,
    /// The server's datacenter.
    pub datacenter: &'a Name,
    /// The server's name.
    pub server: &'a Name,
    /// Its serial number.
    pub serial: Serial,
    /// The time.
    pub now: Timestamp,
    /// How long it lives.
    pub ttl: Duration,
}

/// A bridge: a certificate for the next root's key and name, signed by the active root. Verifiers that know only the latter follow it.
#[derive(Clone, Copy, Debug)]
pub struct BridgeProfile<'a> {
    /// The next root.
    pub new_root: &'a CertificateFacts,
    /// The trust domain of both.
    pub trust_domain: &'a TrustDomain,
    /// Its serial number.
    pub serial: Serial,
    /// The time.
    pub now: Timestamp,
}

/// Makes a self-signed root. It has no path length, which would break chains over a bridge, and its subject names its key.
pub fn make_root(signer: &dyn Signer, profile: &RootProfile<'_>) -> Result<SignedCertificate, IssueError> {
    make_root_as(signer, profile, signer.public_key().id)
}

/// The same with another subject key identifier: some CAs give none but their own to what they cross-sign.
pub fn make_root_as(
    signer: &dyn Signer,
    profile: &RootProfile<'_>,
    key_id: KeyId,
) -> Result<SignedCertificate, IssueError> {
    let RootProfile { trust_domain, serial, now, ttl } = *profile;
    let name = ca_name("carrack root", "", &signer.public_key().id, trust_domain.as_str());
    let template = ca_template(name, trust_domain, None)?;
    sign_root_as(template, signer, key_id, serial, Validity::UNBOUNDED.starting(now, ttl)?)
}

/// Signs the CA certificate of one server.
pub fn sign_issuer(root: &CertificateAuthority, profile: &IssuerProfile<'_>) -> Result<SignedCertificate, IssueError> {
    sign_issuer_as(root, profile, profile.csr.public_key().id)
}

/// The same with another subject key identifier, as CAs outside of the servers compute their own.
pub fn sign_issuer_as(
    root: &CertificateAuthority,
    profile: &IssuerProfile<'_>,
    key_id: KeyId,
) -> Result<SignedCertificate, IssueError> {
    let IssuerProfile { csr, trust_domain, datacenter, server, serial, now, ttl } = *profile;
    if csr.trust_domain() != trust_domain {
        return Err(IssueError::ForeignTrustDomain { asked: csr.trust_domain().clone(), own: trust_domain.clone() });
    }
    expect_room_below(root.facts(), root.key_id(), ISSUER_PATH_LENGTH)?;
    let key = csr.public_key();
    let name = ca_name("carrack issuer", &format!("{datacenter}/{server}"), &key.id, trust_domain.as_str());
    let template = ca_template(name, trust_domain, Some(ISSUER_PATH_LENGTH))?;
    root.sign(
        template,
        Subject { key, key_identifier: &key_id.0, name: None },
        serial,
        root.bounds().starting(now, ttl)?,
    )
}

/// Cross-signs the next root with the old one's key. The bridge lasts as long as both roots do: a server sends no bridge that expires before
/// the leaf.
pub fn sign_bridge(
    old_root: &CertificateAuthority,
    profile: &BridgeProfile<'_>,
) -> Result<SignedCertificate, IssueError> {
    let BridgeProfile { new_root, trust_domain, serial, .. } = *profile;
    let dates = bridge_dates(old_root.facts(), profile)?;
    // The name is replaced by the next root's own; without one here the encoder would make the URI critical.
    let placeholder = ca_name("carrack bridge", "", &new_root.public_key.id, trust_domain.as_str());
    let template = ca_template(placeholder, trust_domain, Some(BRIDGE_PATH_LENGTH))?;
    let subject = Subject::of(new_root);
    old_root.sign(template, subject, serial, dates)
}

/// The dates of a bridge; an error where none can lead from one root to the other.
pub(crate) fn bridge_dates(old_root: &CertificateFacts, profile: &BridgeProfile<'_>) -> Result<Validity, IssueError> {
    let BridgeProfile { new_root, now, .. } = *profile;
    let refuse = |reason| Err(IssueError::NotACa { key: new_root.public_key.id, reason });
    if !new_root.is_ca {
        return refuse("the next root is no CA certificate");
    }
    if new_root.key_id.is_none() {
        return refuse("the next root has no subject key identifier");
    }
    // Verifiers look for issuers by name and stop at the first one: with two roots of one name some would never find the path.
    if new_root.subject == old_root.subject {
        return refuse("the next root has the name of this one");
    }
    if new_root.public_key == old_root.public_key {
        return refuse("the next root has the key of this one");
    }
    expect_room_below(old_root, old_root.key_id.unwrap_or(old_root.public_key.id), BRIDGE_PATH_LENGTH)?;
    let dates_of = |root: &CertificateFacts| Validity { not_before: root.not_before, not_after: root.not_after };
    let bounds = dates_of(old_root).within(dates_of(new_root));
    // It is valid as early as the new root: a slow provider may sign the bridge after the first issuers.
    Ok(Validity { not_before: bounds.not_before, ..bounds.starting(now, Duration::MAX)? })
}

/// Signs a self-signed twin of a company's intermediate CA, with its name, key, dates and limits. OpenSSL, and so Python and Node, accepts only
/// a self-signed certificate as trust anchor by default. `name_constraints`: the value of that extension in the original.
pub fn sign_anchor(
    own: &CertificateAuthority,
    trust_domain: &TrustDomain,
    serial: Serial,
    name_constraints: Option<Vec<u8>>,
) -> Result<SignedCertificate, IssueError> {
    let facts = own.facts();
    // The name is replaced by its own; without one here the encoder would make the URI critical.
    let placeholder = ca_name("carrack anchor", "", &own.key_id(), trust_domain.as_str());
    let mut template = ca_template(placeholder, trust_domain, facts.path_length)?;
    template.custom_extensions = name_constraints.into_iter().map(critical_name_constraints).collect();
    own.sign(template, Subject::of(facts), serial, own.bounds())
}

pub(crate) fn critical_name_constraints(value: Vec<u8>) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 30], value);
    extension.set_criticality(true);
    extension
}

/// Whether a root's path length lets it sign a bridge.
pub fn has_room_for_bridge(root: &CertificateFacts) -> bool {
    has_room_below(root, BRIDGE_PATH_LENGTH)
}

fn has_room_below(ca: &CertificateFacts, path_length: u8) -> bool {
    ca.path_length.is_none_or(|length| length > path_length)
}

fn expect_room_below(ca: &CertificateFacts, key: KeyId, path_length: u8) -> Result<(), IssueError> {
    if has_room_below(ca, path_length) {
        Ok(())
    } else {
        Err(IssueError::NotACa { key, reason: "its path length leaves no room for another CA" })
    }
}

/// A CA certificate: critical basic constraints, keyCertSign and cRLSign, the URI of the trust domain without a path.
pub(crate) fn ca_template(
    name: DistinguishedName,
    trust_domain: &TrustDomain,
    path_length: Option<u8>,
) -> Result<CertificateParams, SigningError> {
    let mut template = CertificateParams::default();
    template.distinguished_name = name;
    template.subject_alt_names = vec![SanType::URI(ia5(&format!("spiffe://{trust_domain}"))?)];
    template.is_ca = IsCa::Ca(match path_length {
        Some(length) => BasicConstraints::Constrained(length),
        None => BasicConstraints::Unconstrained,
    });
    template.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(template)
}

#[cfg(test)]
mod tests;
