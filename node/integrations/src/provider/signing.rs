//! Signing operations for providers that expose their keys as a `Signer`: roots, issuers, cross-signed certificates,
//! and roots that a company CA has signed.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use carrack_authority::{
    id::{KeyId, Serial},
    key::{Der, PublicKey, Signer},
    roots::root::{CrossCert, Root},
    spiffe::TrustDomain,
    x509::{
        authority::{CertificateAuthority, SignedCertificate},
        build_cross_cert_csr,
        certificate::{
            CrossCertProfile, IssuerProfile, RootProfile, create_root_with_key_id, sign_anchor, sign_cross_cert,
            sign_issuer,
        },
        facts::CertificateFacts,
        supplied::{SuppliedCertificates, SuppliedRootRequirements, check_distinct_from_bundle, check_supplied},
    },
};
use x509_parser::{
    oid_registry::OID_X509_EXT_NAME_CONSTRAINTS,
    prelude::{FromDer, X509Certificate},
};

use super::{CrossCertToSign, IssuerToSign, ProviderError, RootRequest, SuppliedRootError, certificate_error};

/// Combines a root's certificate with the signer for its key.
pub fn authority(root: &Root, signer: Arc<dyn Signer>) -> Result<CertificateAuthority, ProviderError> {
    CertificateAuthority::new(root.material.certificate.clone(), signer).map_err(certificate_error)
}

/// Creates a self-signed root certificate.
pub fn self_signed(
    signer: &dyn Signer,
    serial: Serial,
    request: &RootRequest,
) -> Result<SignedCertificate, ProviderError> {
    let trust_domain = &request.trust_domain;
    let (now, ttl) = request.validity();
    let key = signer.public_key();
    let key_id = if request.is_named_by_sha1 { sha1_key_id(key) } else { key.id };

    create_root_with_key_id(signer, &RootProfile { trust_domain, serial, now, ttl }, key_id).map_err(certificate_error)
}

/// Computes the key identifier of RFC 5280 section 4.2.1.2, method 1, which most CAs use.
pub fn sha1_key_id(key: &PublicKey) -> KeyId {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, key.subject_public_key());
    let mut id = KeyId([0; 20]);
    id.0.copy_from_slice(digest.as_ref());
    id
}

/// Signs a server's issuer.
pub fn issuer(authority: &CertificateAuthority, request: &IssuerToSign) -> Result<SignedCertificate, ProviderError> {
    let profile = IssuerProfile {
        csr: &request.csr,
        trust_domain: request.csr.trust_domain(),
        datacenter: &request.datacenter,
        server: &request.server,
        serial: request.serial,
        now: request.now,
        ttl: request.ttl,
    };
    sign_issuer(authority, &profile).map_err(certificate_error)
}

/// Cross-signs the next root.
pub fn cross_cert(
    authority: &CertificateAuthority,
    root: &Root,
    request: &CrossCertToSign,
) -> Result<CrossCert, ProviderError> {
    let new_root = CertificateFacts::read(request.next_root.as_bytes()).map_err(certificate_error)?;
    let CrossCertToSign { trust_domain, now, serial, .. } = request;
    let profile = CrossCertProfile { new_root: &new_root, trust_domain, serial: *serial, now: *now };

    let signed = sign_cross_cert(authority, &profile).map_err(certificate_error)?;
    let SignedCertificate { der: certificate, facts: CertificateFacts { not_before, not_after, .. } } = signed;
    Ok(CrossCert { certificate, signed_by: root.material.id, not_before, not_after })
}

/// Creates the CSR with which another root can cross-sign this root.
pub fn cross_sign_csr(root: &Root, trust_domain: &TrustDomain, signer: &dyn Signer) -> Result<Der, ProviderError> {
    let facts = CertificateFacts::read(root.material.certificate.as_bytes()).map_err(certificate_error)?;
    build_cross_cert_csr(signer, &facts, trust_domain).map_err(certificate_error)
}

/// Validates the certificate that a company CA has issued for a key, and returns the root and its chain. `pem` contains
/// that certificate, followed by its chain.
pub fn import_signed_root(
    signer: &Arc<dyn Signer>,
    serial: Serial,
    pem: &str,
    request: &RootRequest,
    without_cross_signing: bool,
) -> Result<(SignedCertificate, Vec<Der>), ProviderError> {
    let bundle = request.bundle_facts().map_err(certificate_error)?;
    let (leaf_ttl, intermediate_ttl) = request.subordinate_ttls;
    let requirements = SuppliedRootRequirements {
        key: signer.public_key(),
        trust_domain: &request.trust_domain,
        leaf_ttl,
        intermediate_ttl,
        now: request.now,
        bundle: &bundle,
        without_cross_signing,
    };

    let supplied = check_supplied(pem, &requirements).map_err(SuppliedRootError::Certificates)?;
    request.dns_names.check(&supplied).map_err(SuppliedRootError::Certificates)?;

    let SuppliedCertificates { root, chain } = supplied;
    let (root, chain) = if root.facts.is_self_issued() {
        (root, chain)
    } else {
        let full_chain = std::iter::once(root.der.clone()).chain(chain).collect();
        let constraints = name_constraints(&root.der);
        let authority = CertificateAuthority::new(root.der, signer.clone()).map_err(certificate_error)?;
        let anchor = sign_anchor(&authority, &request.trust_domain, serial, constraints);
        (anchor.map_err(certificate_error)?, full_chain)
    };

    check_distinct_from_bundle(&root.facts, &bundle).map_err(SuppliedRootError::Certificates)?;
    Ok((root, chain))
}

/// Returns the raw value of a certificate's name constraints extension.
pub(super) fn name_constraints(certificate: &Der) -> Option<Vec<u8>> {
    let (_, certificate) = X509Certificate::from_der(certificate.as_bytes()).ok()?;
    let found = certificate.extensions().iter().find(|extension| extension.oid == OID_X509_EXT_NAME_CONSTRAINTS);
    found.map(|extension| extension.value.to_vec())
}
