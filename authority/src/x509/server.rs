//! Certificate profiles and identities for the server CA, which secures connections between the servers of one
//! datacenter. It is separate from the mesh CA.

use std::{collections::BTreeSet, fmt, net::IpAddr, str::FromStr, time::Duration};

use rcgen::SanType;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    authority::{CertificateAuthority, IssueError, SignedCertificate, Subject, sign_root},
    certificate::ca_template,
    csr::VerifiedServerCsr,
    dns_name::DnsName,
    name::ca_name,
    request::ia5,
    validity::Validity,
};
use crate::{
    id::{NodeId, Serial},
    issuance::leaf::end_entity_template,
    key::Signer,
    spiffe::{Name, SpiffeError, TrustDomain},
    text::redacted::Redacted,
    time::Timestamp,
};

/// Maximum number of DNS names and IP addresses in one server certificate, including those that an operator configures.
pub const SERVER_NAMES_MAX: usize = 32;
const SUFFIX: &str = ".cluster.carrack";

/// The DNS names and IP addresses that an operator adds to a server's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostNames {
    pub dns: BTreeSet<DnsName>,
    pub ips: BTreeSet<IpAddr>,
}

/// A server's identity toward other servers: `spiffe://<cluster id>.cluster.carrack/dc/<datacenter>/server/<node id>`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServerId {
    /// The ID of the datacenter's Raft cluster.
    pub cluster: Uuid,
    pub datacenter: Name,
    pub node: NodeId,
}

/// Returns the trust domain of a cluster's server CA.
pub fn cluster_trust_domain(cluster: &Uuid) -> TrustDomain {
    format!("{cluster}{SUFFIX}").parse().expect("a lowercase UUID with the suffix is a valid trust domain")
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spiffe://{}{SUFFIX}/dc/{}/server/{}", self.cluster, self.datacenter, self.node)
    }
}

impl FromStr for ServerId {
    type Err = SpiffeError;

    fn from_str(text: &str) -> Result<Self, SpiffeError> {
        let unknown = || SpiffeError::UnknownPath(Redacted::new(text).to_string());
        let rest = text.strip_prefix("spiffe://").ok_or_else(unknown)?;
        let segments: Vec<&str> = rest.split('/').collect();
        let [trust_domain, "dc", datacenter, "server", node] = segments.as_slice() else { return Err(unknown()) };

        let cluster = trust_domain.strip_suffix(SUFFIX).and_then(|cluster| cluster.parse().ok()).ok_or_else(unknown)?;
        let node = NodeId(node.parse().map_err(|_| unknown())?);
        let id = Self { cluster, datacenter: Name::parse("datacenter", datacenter)?, node };

        // Accept only the canonical form, because a UUID and a number can each be written in several ways.
        if id.to_string() == text { Ok(id) } else { Err(unknown()) }
    }
}

/// The parameters for a new server CA root.
#[derive(Clone, Copy, Debug)]
pub struct ServerRootProfile<'a> {
    /// The ID of the datacenter's Raft cluster.
    pub cluster: &'a Uuid,
    pub datacenter: &'a Name,
    pub serial: Serial,
    /// The signing time.
    pub now: Timestamp,
    pub ttl: Duration,
}

/// The parameters for a server certificate.
#[derive(Clone, Copy, Debug)]
pub struct ServerProfile<'a> {
    /// The CSR for the server's key.
    pub csr: &'a VerifiedServerCsr,
    /// The server's identity.
    pub id: &'a ServerId,
    /// The DNS names that clients use to reach the server.
    pub dns_names: &'a [DnsName],
    /// The IP addresses that clients use to reach the server.
    pub ip_addresses: &'a [IpAddr],
    pub serial: Serial,
    /// The signing time.
    pub now: Timestamp,
    pub ttl: Duration,
}

/// Creates a self-signed server CA root.
pub fn create_server_root(
    signer: &dyn Signer,
    profile: &ServerRootProfile<'_>,
) -> Result<SignedCertificate, IssueError> {
    let ServerRootProfile { cluster, datacenter, serial, now, ttl } = *profile;
    let trust_domain = cluster_trust_domain(cluster);
    let key = &signer.public_key().id;
    let name = ca_name("carrack server root", datacenter.as_str(), key, trust_domain.as_str());
    let template = ca_template(name, &trust_domain, None)?;

    sign_root(template, signer, serial, Validity::UNBOUNDED.for_ca_or_server(now, ttl)?)
}

/// Signs a server certificate, which is valid for both TLS server and TLS client authentication.
pub fn sign_server_cert(
    root: &CertificateAuthority,
    profile: &ServerProfile<'_>,
) -> Result<SignedCertificate, IssueError> {
    let ServerProfile { csr, id, dns_names, ip_addresses, serial, now, ttl } = *profile;
    let count = dns_names.len() + ip_addresses.len();
    if count > SERVER_NAMES_MAX {
        return Err(IssueError::TooManyNames { count, count_max: SERVER_NAMES_MAX });
    }

    let mut names = vec![SanType::URI(ia5(&id.to_string())?)];
    for name in dns_names {
        names.push(SanType::DnsName(ia5(name.as_str())?));
    }
    names.extend(ip_addresses.iter().copied().map(SanType::IpAddress));

    let mut template = end_entity_template();
    template.subject_alt_names = names;
    root.sign(template, Subject::new(csr.public_key()), serial, root.bounds().for_ca_or_server(now, ttl)?)
}

#[cfg(test)]
mod tests;
