//! Profiles for CA certificates (RFC 5280, X509-SVID section 4): roots, cross-signed certificates and issuers. Their
//! contents come from policy and are never copied from a CSR.

use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, IsCa, KeyUsagePurpose, SanType};

use super::{
    authority::{CertificateAuthority, IssueError, SignedCertificate, Subject, sign_root_with_key_id},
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

/// The path length of a cross-signed certificate. It allows one CA below it, the issuer. With 0, the chain
/// `leaf <- issuer <- cross-signed certificate <- old root` would not verify.
pub const CROSS_CERT_PATH_LENGTH: u8 = 1;
/// The path length of an issuer, which cannot have CAs below it.
pub const ISSUER_PATH_LENGTH: u8 = 0;

/// The parameters for a new mesh CA root.
#[derive(Clone, Copy, Debug)]
pub struct RootProfile<'a> {
    pub trust_domain: &'a TrustDomain,
    pub serial: Serial,
    /// The signing time.
    pub now: Timestamp,
    pub ttl: Duration,
}

/// The parameters for an issuer, which is one server's intermediate CA certificate.
#[derive(Clone, Copy, Debug)]
pub struct IssuerProfile<'a> {
    /// The CSR for the server's key.
    pub csr: &'a VerifiedIssuerCsr,
    /// This CA's trust domain. A CSR for another trust domain is rejected.
    pub trust_domain: &'a TrustDomain,
    /// The server's datacenter.
    pub datacenter: &'a Name,
    /// The server's name.
    pub server: &'a Name,
    pub serial: Serial,
    /// The signing time.
    pub now: Timestamp,
    pub ttl: Duration,
}

/// The parameters for a cross-signed certificate, which certifies the new root's key and name with the active root's
/// signature. Verifiers that trust only the active root use it to build a path.
#[derive(Clone, Copy, Debug)]
pub struct CrossCertProfile<'a> {
    pub new_root: &'a CertificateFacts,
    /// The trust domain of both roots.
    pub trust_domain: &'a TrustDomain,
    pub serial: Serial,
    /// The signing time.
    pub now: Timestamp,
}

/// Creates a self-signed root whose subject includes its key ID. The root has no path length constraint, because one
/// would break chains through a cross-signed certificate.
pub fn create_root(signer: &dyn Signer, profile: &RootProfile<'_>) -> Result<SignedCertificate, IssueError> {
    create_root_with_key_id(signer, profile, signer.public_key().id)
}

/// Creates a self-signed root with the given subject key identifier. Some external CAs always put their own identifier
/// in the certificates that they cross-sign.
pub fn create_root_with_key_id(
    signer: &dyn Signer,
    profile: &RootProfile<'_>,
    key_id: KeyId,
) -> Result<SignedCertificate, IssueError> {
    let RootProfile { trust_domain, serial, now, ttl } = *profile;
    let name = ca_name("carrack root", "", &signer.public_key().id, trust_domain.as_str());
    let template = ca_template(name, trust_domain, None)?;
    sign_root_with_key_id(template, signer, key_id, serial, Validity::UNBOUNDED.for_ca_or_server(now, ttl)?)
}

/// Signs an issuer, which is one server's intermediate CA certificate.
pub fn sign_issuer(root: &CertificateAuthority, profile: &IssuerProfile<'_>) -> Result<SignedCertificate, IssueError> {
    sign_issuer_with_key_id(root, profile, profile.csr.public_key().id)
}

/// Signs an issuer with the given subject key identifier. External CAs compute identifiers in their own way.
pub fn sign_issuer_with_key_id(
    root: &CertificateAuthority,
    profile: &IssuerProfile<'_>,
    key_id: KeyId,
) -> Result<SignedCertificate, IssueError> {
    let IssuerProfile { csr, trust_domain, datacenter, server, serial, now, ttl } = *profile;
    if csr.trust_domain() != trust_domain {
        return Err(IssueError::ForeignTrustDomain {
            requested: csr.trust_domain().clone(),
            own: trust_domain.clone(),
        });
    }
    check_path_length(root.facts(), root.key_id(), ISSUER_PATH_LENGTH)?;

    let key = csr.public_key();
    let name = ca_name("carrack issuer", &format!("{datacenter}/{server}"), &key.id, trust_domain.as_str());
    let template = ca_template(name, trust_domain, Some(ISSUER_PATH_LENGTH))?;
    root.sign(
        template,
        Subject { key, key_identifier: &key_id.0, name: None },
        serial,
        root.bounds().for_ca_or_server(now, ttl)?,
    )
}

/// Cross-signs the new root with the old root's key. The certificate is valid for as long as both roots are, because a
/// server does not send one that expires before the leaf.
pub fn sign_cross_cert(
    old_root: &CertificateAuthority,
    profile: &CrossCertProfile<'_>,
) -> Result<SignedCertificate, IssueError> {
    let CrossCertProfile { new_root, trust_domain, serial, .. } = *profile;
    let dates = cross_cert_validity(old_root.facts(), profile)?;

    // This placeholder is replaced with the new root's subject. With an empty subject, the encoder would mark the URI
    // SAN as critical.
    let placeholder = ca_name("carrack bridge", "", &new_root.public_key.id, trust_domain.as_str());
    let template = ca_template(placeholder, trust_domain, Some(CROSS_CERT_PATH_LENGTH))?;
    let subject = Subject::from_certificate(new_root);
    old_root.sign(template, subject, serial, dates)
}

/// Returns the validity period for a cross-signed certificate. Fails if the old root cannot cross-sign the new one.
pub(crate) fn cross_cert_validity(
    old_root: &CertificateFacts,
    profile: &CrossCertProfile<'_>,
) -> Result<Validity, IssueError> {
    let CrossCertProfile { new_root, now, .. } = *profile;
    let refuse = |reason| Err(IssueError::NotACa { key: new_root.public_key.id, reason });
    if !new_root.is_ca {
        return refuse("the next root is not a CA certificate");
    }
    if new_root.key_id.is_none() {
        return refuse("the next root has no subject key identifier");
    }

    // Some verifiers look up issuers by name and stop at the first match. They would never find the path if both roots
    // had the same name.
    if new_root.subject == old_root.subject {
        return refuse("the next root has the same subject as the current root");
    }
    if new_root.public_key == old_root.public_key {
        return refuse("the next root has the same key as the current root");
    }
    check_path_length(old_root, old_root.key_id.unwrap_or(old_root.public_key.id), CROSS_CERT_PATH_LENGTH)?;

    let dates_of = |root: &CertificateFacts| Validity { not_before: root.not_before, not_after: root.not_after };
    let bounds = dates_of(old_root).within(dates_of(new_root));
    // Start the validity period as early as both roots allow, because a slow provider may cross-sign after the first
    // issuers were signed.
    Ok(Validity { not_before: bounds.not_before, ..bounds.for_ca_or_server(now, Duration::MAX)? })
}

/// Creates a self-signed copy of an enterprise intermediate CA, with the same subject, key, validity and constraints.
/// By default OpenSSL, and therefore Python and Node, accepts only self-signed trust anchors.
///
/// `name_constraints` is the value of that extension in the original certificate.
pub fn sign_anchor(
    own: &CertificateAuthority,
    trust_domain: &TrustDomain,
    serial: Serial,
    name_constraints: Option<Vec<u8>>,
) -> Result<SignedCertificate, IssueError> {
    let facts = own.facts();

    // This placeholder is replaced with the CA's own subject. With an empty subject, the encoder would mark the URI SAN
    // as critical.
    let placeholder = ca_name("carrack anchor", "", &own.key_id(), trust_domain.as_str());
    let mut template = ca_template(placeholder, trust_domain, facts.path_length)?;
    template.custom_extensions = name_constraints.into_iter().map(critical_name_constraints).collect();
    own.sign(template, Subject::from_certificate(facts), serial, own.bounds())
}

pub(crate) fn critical_name_constraints(value: Vec<u8>) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 30], value);
    extension.set_criticality(true);
    extension
}

/// Returns whether a root's path length constraint allows it to cross-sign another root.
pub fn path_length_allows_cross_cert(root: &CertificateFacts) -> bool {
    path_length_allows(root, CROSS_CERT_PATH_LENGTH)
}

fn path_length_allows(ca: &CertificateFacts, path_length: u8) -> bool {
    ca.path_length.is_none_or(|length| length > path_length)
}

fn check_path_length(ca: &CertificateFacts, key: KeyId, path_length: u8) -> Result<(), IssueError> {
    if path_length_allows(ca, path_length) {
        Ok(())
    } else {
        Err(IssueError::NotACa {
            key,
            reason: "the CA's path length constraint is too small for the intermediate CAs that are required below it",
        })
    }
}

/// Returns the template for a CA certificate: critical basic constraints, keyCertSign and cRLSign, and the trust
/// domain's URI without a path.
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
