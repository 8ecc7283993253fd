//! Signs leaves from a template that is prepared once. Only the fields that differ between leaves are filled in for
//! each signature.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};

use super::check_local;
use crate::{
    id::{KeyId, Serial},
    key::{Der, Signer},
    spiffe::{Identity, Name, SpiffeId, SpiffePath, TrustDomain},
    time::Timestamp,
    x509::{
        authority::{CertificateAuthority, IssueError, SignedCertificate, Subject},
        common_name,
        csr::VerifiedCsr,
        dns_name::LOCALHOST,
        facts::CertificateFacts,
        leaf_name::LeafName,
        request::ia5,
    },
};

/// The parameters of one leaf.
#[derive(Clone, Copy, Debug)]
pub struct LeafProfile<'a> {
    /// The CSR that supplies the leaf's key and identity.
    pub csr: &'a VerifiedCsr,
    pub serial: Serial,
    /// The current cluster time.
    pub now: Timestamp,
    /// The time on the servers' clocks, which may be earlier than cluster time.
    pub clocks: Timestamp,
    /// The leaf's lifetime. It is shortened if the issuer expires sooner.
    pub ttl: Duration,
}

/// A server's issuer, prepared to sign leaves.
#[derive(Debug)]
pub struct LeafIssuer {
    ca: CertificateAuthority,
    trust_domain: TrustDomain,
    datacenter: Name,
    template: CertificateParams,
}

impl LeafIssuer {
    /// Creates a leaf issuer from an issuer certificate, its root, and a signer for its private key.
    pub fn new(
        certificate: Der,
        root: &CertificateFacts,
        signer: Arc<dyn Signer>,
        trust_domain: TrustDomain,
        datacenter: Name,
    ) -> Result<Self, IssueError> {
        let ca = CertificateAuthority::new(certificate, signer)?.bounded_by_root(root);
        Ok(Self { ca, trust_domain, datacenter, template: end_entity_template() })
    }

    pub const fn certificate(&self) -> &Der {
        self.ca.certificate()
    }

    /// Returns the parsed fields of the issuer's certificate.
    pub const fn facts(&self) -> &CertificateFacts {
        self.ca.facts()
    }

    /// Returns the key identifier by which the replicated state refers to the issuer.
    pub const fn key_id(&self) -> KeyId {
        self.ca.key_id()
    }

    /// Returns how long before cluster time `now` a leaf that is signed now becomes valid, in whole seconds.
    pub fn backdating(&self, clocks: Timestamp, now: Timestamp, ttl: Duration) -> Result<Duration, IssueError> {
        Ok(now.floor_to_second().since(self.ca.bounds().for_leaf(clocks, now, ttl)?.not_before))
    }

    /// Signs a leaf for one identity, which must belong to this trust domain and datacenter. The caller must not
    /// release the leaf until the issuance log has recorded it.
    pub fn sign(&self, profile: &LeafProfile<'_>) -> Result<SignedCertificate, IssueError> {
        self.sign_with(profile, &BTreeSet::new())
    }

    /// Signs a leaf that has DNS names or a common name in addition to its SPIFFE ID. The caller must have verified
    /// that the names belong to the service.
    pub fn sign_with(
        &self,
        profile: &LeafProfile<'_>,
        dns_names: &BTreeSet<LeafName>,
    ) -> Result<SignedCertificate, IssueError> {
        let LeafProfile { csr, serial, now, clocks, ttl } = *profile;
        check_local(csr.identity(), &self.trust_domain, &self.datacenter)?;

        let mut template = self.template.clone();
        let name = csr.identity().to_string();
        template.subject_alt_names = vec![match csr.identity() {
            Identity::Spiffe(_) => SanType::URI(ia5(&name)?),
            Identity::LinkerdDns(_) => SanType::DnsName(ia5(&name)?),
        }];

        if let Some(common) = dns_names.iter().find_map(LeafName::as_common) {
            template.distinguished_name.push(DnType::CommonName, common);
        }
        for name in dns_names.iter().filter_map(LeafName::as_dns) {
            template.subject_alt_names.push(SanType::DnsName(ia5(name)?));
        }
        let addresses = ip_addresses(csr.identity(), dns_names);
        template.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));

        let dates = self.ca.bounds().for_leaf(clocks, now, ttl)?;
        let signed = self.ca.sign(template, Subject::new(csr.public_key()), serial, dates)?;
        if has_only_names(&signed.facts, csr.identity(), &name, dns_names) && signed.facts.ip_addresses == addresses {
            Ok(signed)
        } else {
            Err(IssueError::UnexpectedContents { what: "names" })
        }
    }
}

/// Returns the IP addresses in a leaf. An agent's certificate for `localhost` has the loopback addresses.
pub fn ip_addresses(identity: &Identity, dns_names: &BTreeSet<LeafName>) -> Vec<IpAddr> {
    let is_agent = matches!(identity, Identity::Spiffe(SpiffeId { path: SpiffePath::Agent { .. }, .. }));
    if is_agent && dns_names.iter().any(|name| name.as_str() == LOCALHOST) {
        vec![IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)]
    } else {
        dns_names.iter().filter_map(LeafName::as_address).collect()
    }
}

fn has_only_names(facts: &CertificateFacts, identity: &Identity, name: &str, dns_names: &BTreeSet<LeafName>) -> bool {
    let has_alternative_names = match identity {
        Identity::Spiffe(_) => {
            facts.uris == [name] && facts.dns_names.iter().eq(dns_names.iter().filter_map(LeafName::as_dns))
        }
        Identity::LinkerdDns(_) => facts.dns_names == [name] && facts.uris.is_empty(),
    };
    has_alternative_names && common_name(&facts.subject).as_deref() == dns_names.iter().find_map(LeafName::as_common)
}

/// Returns the template for end-entity certificates: an empty subject (which makes the SAN extension critical),
/// `CA:FALSE`, digitalSignature, and the TLS server and client usages.
pub(crate) fn end_entity_template() -> CertificateParams {
    let mut template = CertificateParams::default();
    template.distinguished_name = DistinguishedName::new();
    template.is_ca = IsCa::ExplicitNoCa;
    template.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    template.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    template
}

#[cfg(test)]
mod tests;
