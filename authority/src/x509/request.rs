//! Builds CSRs for the locally generated keys of services, issuers, roots and servers.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, IsCa, KeyUsagePurpose, SanType, string::Ia5String,
};

use super::{
    der::{self, Reader, tag},
    dns_name::LOCALHOST,
    facts::CertificateFacts,
    name::ca_name,
    server::HostNames,
    signing::{SigningAdapter, SigningError},
};
use crate::{
    key::{Der, Signer},
    spiffe::{Identity, TrustDomain},
};

/// The kind of certificate that a CSR requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestedName<'a> {
    /// A leaf certificate for this identity.
    Leaf(&'a Identity),
    /// An agent's own certificate, with the loopback names.
    LoopbackLeaf(&'a Identity),
    /// An issuer for this trust domain, with path length 0.
    Issuer(&'a TrustDomain),
    /// A root for this trust domain, to be signed by another CA.
    Root(&'a TrustDomain),
    /// A server certificate. Its names come from the server's membership record.
    Server,
    /// A server certificate with these names in addition to those from the membership record.
    NamedServer(&'a HostNames),
}

/// Builds a PKCS#10 CSR for the signer's key.
pub fn build_csr(signer: &dyn Signer, name: &RequestedName<'_>) -> Result<Der, SigningError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();

    match name {
        RequestedName::Leaf(Identity::Spiffe(id)) => {
            params.subject_alt_names = vec![SanType::URI(ia5(&id.to_string())?)]
        }
        RequestedName::Leaf(Identity::LinkerdDns(name)) => {
            params.subject_alt_names = vec![SanType::DnsName(ia5(name)?)]
        }
        RequestedName::LoopbackLeaf(identity) => {
            params.subject_alt_names =
                vec![SanType::URI(ia5(&identity.to_string())?), SanType::DnsName(ia5(LOCALHOST)?)]
        }
        RequestedName::Issuer(trust_domain) => {
            // An external CA may copy the subject from the CSR.
            params.distinguished_name = ca_name("carrack issuer", "", &signer.public_key().id, trust_domain.as_str());
            params.subject_alt_names = vec![SanType::URI(ia5(&format!("spiffe://{trust_domain}"))?)];
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        }
        RequestedName::Root(trust_domain) => {
            let key = &signer.public_key().id;
            params.distinguished_name = ca_name("carrack root", "", key, trust_domain.as_str());
            params.subject_alt_names = vec![SanType::URI(ia5(&format!("spiffe://{trust_domain}"))?)];
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        }
        RequestedName::Server => {}
        RequestedName::NamedServer(names) => {
            let dns = names.dns.iter().map(|name| ia5(name.as_str()).map(SanType::DnsName));
            let ips = names.ips.iter().map(|address| Ok(SanType::IpAddress(*address)));
            params.subject_alt_names = dns.chain(ips).collect::<Result<_, _>>()?;
        }
    }

    let adapter = SigningAdapter::new(signer);
    let request = params.serialize_request(&adapter).map_err(|error| adapter.convert_error(&error))?;
    Ok(Der::from(request.der().as_ref()))
}

/// Builds the CSR for cross-signing a root. The CSR has the root's own subject.
pub fn build_cross_cert_csr(
    signer: &dyn Signer,
    root: &CertificateFacts,
    trust_domain: &TrustDomain,
) -> Result<Der, SigningError> {
    let template = build_csr(signer, &RequestedName::Root(trust_domain))?;

    let mut parts = Reader::single(template.as_bytes(), tag::SEQUENCE, "request")?.inside();
    let mut fields = parts.expect(tag::SEQUENCE, "request information")?.inside();
    let version = fields.any()?.whole;
    let _name = fields.any()?;
    let key = fields.any()?.whole;
    let attributes = fields.any()?.whole;
    let algorithm = parts.expect(tag::SEQUENCE, "signature algorithm")?.whole;

    let information = der::write(tag::SEQUENCE, &[version, root.subject.as_bytes(), key, attributes]);
    let signature = der::write(tag::BIT_STRING, &[&[0], &signer.sign(&information)?]);
    Ok(Der::from(der::write(tag::SEQUENCE, &[&information, algorithm, &signature])))
}

/// Converts a name to an IA5String. This crate's name types allow only ASCII.
pub(crate) fn ia5(text: &str) -> Result<Ia5String, SigningError> {
    Ia5String::try_from(text).map_err(|error| SigningError::Encoder { reason: error.to_string() })
}
