//! Verifies untrusted certificate signing requests (PKCS#10, RFC 2986). The result is a `Verified...` value or a
//! specific error.
//!
//! Only the public key and the SANs are used. Metadata in a leaf's CSR is ignored, but a request for a power or a
//! restriction that the CA does not grant is rejected. The subject is never copied, because X509-SVID gives it no meaning
//! and most tools cannot omit it.

mod attributes;
mod oid_names;

use std::collections::BTreeSet;

use self::{attributes::CsrAttributes, oid_names::describe_oid};
use super::{
    der::{DerError, Element, Reader, check_nesting, tag},
    dns_name::{DnsName, DnsNameError},
    extension::{
        AlternativeName, Extensions, KeyUsages, NAME_CONSTRAINTS_TEXT, NETSCAPE_CERTIFICATE_TYPE_TEXT, Purpose,
    },
    leaf_name::LeafName,
    pem::{self, PemError},
    public_key::PublicKeyError,
    server::HostNames,
    signature::{self, SignatureError},
};
use crate::{
    key::{Der, PublicKey, Signer},
    spiffe::{Identity, SpiffeError, SpiffeId, TrustDomain},
    text::redacted::Redacted,
};

/// Maximum size of a CSR. With an ML-DSA-87 key and the longest names of a service, it has about 16 KiB.
pub const CSR_BYTES_MAX: usize = 24 * 1024;
/// Maximum DER nesting depth in a CSR. A conforming CSR needs 9.
pub const CSR_DEPTH_MAX: usize = 16;
/// Maximum size of a PEM-encoded CSR. Base64 needs four characters for three bytes, plus line breaks and labels.
const CSR_PEM_BYTES_MAX: usize = CSR_BYTES_MAX * 3 / 2;

/// The extensions that a leaf's CSR may not request even if they are not critical. The first four apply only to a CA:
/// name constraints, policy mappings, policy constraints and inhibit anyPolicy. The last is OCSP Must-Staple (RFC 7633),
/// a protection that the requester would wrongly rely on.
const NEVER_IGNORED: [&str; 5] = [NAME_CONSTRAINTS_TEXT, "2.5.29.33", "2.5.29.36", "2.5.29.54", "1.3.6.1.5.5.7.1.24"];
/// The common prefix of the encoded OIDs for ECDSA with SHA-2 (1.2.840.10045.4.3).
const ECDSA_WITH_SHA2: &[u8] = &[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];

/// The limits that are enforced before a CSR is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CsrLimits {
    /// Maximum size of the DER encoding.
    pub bytes_max: usize,
    /// Maximum DER nesting depth.
    pub depth_max: usize,
}

impl Default for CsrLimits {
    fn default() -> Self {
        Self { bytes_max: CSR_BYTES_MAX, depth_max: CSR_DEPTH_MAX }
    }
}

/// The reason why a CSR is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    #[error("the CSR is {bytes} bytes long, but at most {bytes_max} are allowed")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The input is not a single PEM-encoded CSR.
    #[error("the CSR is not a single valid PEM block: {0}")]
    Pem(#[from] PemError),
    /// The input is not a single DER-encoded CSR.
    #[error("the CSR cannot be read: {0}")]
    Malformed(#[from] DerError),
    /// The public key is not accepted.
    #[error("the public key in the CSR is refused: {0}")]
    Key(#[from] PublicKeyError),
    /// The signature is invalid, so there is no proof that the sender holds the private key.
    #[error("the CSR is not signed with its own key: {0}")]
    Signature(#[from] SignatureError),
    /// The CSR's version is not 1.
    #[error("the CSR's version is not 1 (PKCS#10, RFC 2986)")]
    Version,
    /// The CSR of an issuer or a server has an attribute other than the extension request.
    #[error("the CSR has the unsupported attribute {}; create the CSR without it", describe_oid(identifier))]
    UnexpectedAttribute {
        /// The attribute's OID.
        identifier: String,
    },
    /// The CSR requests an extension that the CA never grants.
    #[error(
        "the CSR requests the {} extension {}, which is not allowed; create the CSR without it",
        criticality(*is_critical),
        describe_oid(identifier)
    )]
    UnknownExtension {
        /// The extension's OID.
        identifier: String,
        is_critical: bool,
    },
    /// The CSR does not have exactly one URI SAN (see Consul's CVE-2022-40716).
    #[error("CSR SAN contains an invalid number of URIs: {count}")]
    UriCount { count: usize },
    /// The CSR has only a DNS name, which is allowed only for Linkerd proxies.
    #[error(
        "the CSR requests `{name}` but lacks a URI SAN; add a SPIFFE ID of the form spiffe://<trust \
         domain>/ns/default/dc/<datacenter>/svc/<service>, because DNS names are allowed only in addition to one"
    )]
    UriMissing { name: DnsName },
    /// The CSR has a SAN that is not allowed.
    #[error("the CSR requests the {name}, which is not allowed; {allowed}")]
    UnexpectedName {
        name: AlternativeName,
        /// A description of the allowed names.
        allowed: &'static str,
    },
    /// The URI is not a SPIFFE ID in one of this CA's formats.
    #[error("the name in the CSR is refused: {0}")]
    Spiffe(#[from] SpiffeError),
    /// A DNS name is invalid.
    #[error("the name in the CSR is refused: {0}")]
    Dns(#[from] DnsNameError),
    #[error("the server CA does not certify ML-DSA keys")]
    PostQuantumServerKey,
    /// The CSR requests a CA certificate.
    #[error(
        "the CSR requests a CA certificate, which is not allowed; create the CSR without CA:TRUE in basicConstraints"
    )]
    CaRequested,
    /// The CSR requests a path length other than 0 for an issuer.
    #[error("the CSR requests a path length of {requested}, but issuers must have path length 0")]
    PathLength {
        /// The requested path length.
        requested: u8,
    },
    /// The CSR requests key usages that are not allowed.
    #[error(
        "the CSR requests the key usages `{requested}`, but only `{allowed}` can be granted; create the CSR without the \
         others in keyUsage"
    )]
    KeyUsages {
        /// The requested key usages.
        requested: KeyUsages,
        /// The allowed key usages.
        allowed: KeyUsages,
    },
    /// The CSR requests an extended key usage that is not allowed.
    #[error(
        "the CSR requests the extended key usage {}, which is not allowed (allowed: {allowed}); create the CSR without it",
        describe_oid(&requested.to_string())
    )]
    Purpose {
        /// The requested extended key usage.
        requested: Purpose,
        /// The allowed extended key usages.
        allowed: &'static str,
    },
}

const fn criticality(is_critical: bool) -> &'static str {
    if is_critical { "critical" } else { "non-critical" }
}

/// A leaf CSR whose signature, key and name syntax have been verified. The sender has not yet been authorized for the
/// names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedCsr {
    public_key: PublicKey,
    identity: Identity,
    names: BTreeSet<LeafName>,
    common_name: Option<String>,
}

impl VerifiedCsr {
    /// Verifies a DER-encoded CSR. It must have exactly one SPIFFE ID as a URI SAN, plus optional DNS names and IP
    /// addresses, or else exactly one DNS name of a Linkerd proxy.
    pub fn verify(der: &[u8], limits: &CsrLimits) -> Result<Self, CsrError> {
        let request = ParsedCsr::read(der, limits)?;
        request.check_requested_extensions(LEAF_KEY_USAGES, true)?;
        request.expect_no_ca()?;

        let (identity, names) = leaf_names(&request.extensions)?;
        let common_name = super::common_name(&Der::from(request.subject));
        Ok(Self { public_key: request.verify_signature()?, identity, names, common_name })
    }

    /// Verifies the CSR of an ACME or Vault client, which may omit the SPIFFE ID `id`. Its common name counts as a SAN if
    /// it is one of the `ordered` names (RFC 8555 section 7.4).
    pub fn verify_for_order(der: &[u8], id: &SpiffeId, ordered: &BTreeSet<LeafName>) -> Result<Self, CsrError> {
        let request = ParsedCsr::read(der, &CsrLimits::default())?;
        request.check_requested_extensions(LEAF_KEY_USAGES, true)?;
        request.expect_no_ca()?;

        let ordered_common_name = ordered.iter().find(|name| name.as_common().is_some());
        let (mut names, others) = split_host_names(&request.extensions, ordered_common_name)?;
        if let Some(name) = others.into_iter().find(|name| *name != AlternativeName::Uri(id.to_string())) {
            let allowed = "only the service's DNS names, IP addresses and SPIFFE ID are accepted";
            return Err(CsrError::UnexpectedName { name, allowed });
        }

        let common_name = super::common_name(&Der::from(request.subject));
        let common_host = common_name.as_deref().and_then(|name| LeafName::parse_host(name).ok());
        names.extend(common_host.filter(|name| ordered.contains(name)));

        Ok(Self { public_key: request.verify_signature()?, identity: Identity::Spiffe(id.clone()), names, common_name })
    }

    /// Verifies a PEM-encoded CSR.
    pub fn verify_pem(text: &str, limits: &CsrLimits) -> Result<Self, CsrError> {
        Self::verify(from_pem(text)?.as_bytes(), limits)
    }

    /// Creates a verified CSR for a key that this process holds. Having the signer is the proof of possession.
    pub fn for_local_key(signer: &dyn Signer, identity: Identity) -> Self {
        Self::for_attested_key(signer.public_key().clone(), identity)
    }

    /// Creates a verified CSR for a key whose possession a trusted party, such as a Kubernetes API server, has verified.
    pub const fn for_attested_key(public_key: PublicKey, identity: Identity) -> Self {
        Self { public_key, identity, names: BTreeSet::new(), common_name: None }
    }

    /// Returns the public key, for which the sender has proven possession.
    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// Returns the requested identity.
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the DNS names and IP addresses requested in addition to the SPIFFE ID.
    pub const fn names(&self) -> &BTreeSet<LeafName> {
        &self.names
    }

    /// Returns the common name in the CSR's subject, escaped and shortened. It is only compared with a service's own.
    pub fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }
}

/// A verified CSR for an issuer, with its public key and trust domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedIssuerCsr {
    der: Der,
    public_key: PublicKey,
    trust_domain: TrustDomain,
}

impl VerifiedIssuerCsr {
    /// Verifies a DER-encoded CSR. Its only SAN must be the URI `spiffe://<trust domain>`. It may request a CA with
    /// path length 0.
    pub fn verify(der: &[u8], limits: &CsrLimits) -> Result<Self, CsrError> {
        let request = ParsedCsr::read(der, limits)?;
        request.expect_no_metadata()?;
        request.check_requested_extensions(CA_KEY_USAGES, false)?;
        if let Some(requested) = request.extensions.basic_constraints.and_then(|constraints| constraints.path_length)
            && requested != 0
        {
            return Err(CsrError::PathLength { requested });
        }

        let trust_domain = issuer_trust_domain(&request.extensions)?;
        let public_key = request.verify_signature()?;
        Ok(Self { der: der.into(), public_key, trust_domain })
    }

    /// Returns the encoded CSR, for signing by an external CA.
    pub const fn der(&self) -> &Der {
        &self.der
    }

    /// Returns the public key, for which the sender has proven possession.
    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// Returns the trust domain that the issuer is requested for.
    pub const fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }
}

/// A verified CSR for a server certificate. The server's identity comes from its membership record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedServerCsr {
    public_key: PublicKey,
    names: HostNames,
}

impl VerifiedServerCsr {
    /// Verifies the DER-encoded CSR of a joining server, which must not have any SANs.
    pub fn verify(der: &[u8], limits: &CsrLimits) -> Result<Self, CsrError> {
        Self::read(der, limits, false)
    }

    /// Verifies the DER-encoded CSR of a member, which may request DNS names and IP addresses.
    pub fn verify_with_names(der: &[u8], limits: &CsrLimits) -> Result<Self, CsrError> {
        Self::read(der, limits, true)
    }

    fn read(der: &[u8], limits: &CsrLimits, may_have_names: bool) -> Result<Self, CsrError> {
        let request = ParsedCsr::read(der, limits)?;
        request.expect_no_metadata()?;
        request.check_requested_extensions(LEAF_KEY_USAGES, true)?;
        request.expect_no_ca()?;
        if request.public_key.kind.is_post_quantum() {
            return Err(CsrError::PostQuantumServerKey);
        }

        let mut names = HostNames::default();
        for name in request.extensions.names.iter().flatten() {
            match name {
                AlternativeName::Dns(name) if may_have_names => drop(names.dns.insert(name.parse()?)),
                AlternativeName::Ip(address) if may_have_names => drop(names.ips.insert(*address)),
                name => {
                    let allowed = "the names in a server's certificate come from its cluster membership record";
                    return Err(CsrError::UnexpectedName { name: name.clone(), allowed });
                }
            }
        }

        Ok(Self { public_key: request.verify_signature()?, names })
    }

    /// Creates a verified CSR for a key that this process holds. Having the signer is the proof of possession.
    pub fn for_local_key(signer: &dyn Signer) -> Self {
        Self { public_key: signer.public_key().clone(), names: HostNames::default() }
    }

    /// Returns the requested DNS names and IP addresses.
    pub const fn names(&self) -> &HostNames {
        &self.names
    }

    /// Returns the public key, for which the sender has proven possession.
    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }
}

/// The fields of a CSR that decide how it is verified. Its signature has not been checked.
pub struct CsrPreview {
    pub has_uri: bool,
    pub common_name: Option<String>,
}

impl CsrPreview {
    pub fn read(der: &[u8]) -> Result<Self, CsrError> {
        let request = ParsedCsr::read(der, &CsrLimits::default())?;
        let has_uri = request.extensions.names.iter().flatten().any(|name| matches!(name, AlternativeName::Uri(_)));

        Ok(Self { has_uri, common_name: super::common_name(&Der::from(request.subject)) })
    }
}

/// Verifies the signature of a DER-encoded CSR that only transports a key, and returns that key.
pub fn verify_stub(der: &[u8]) -> Result<PublicKey, CsrError> {
    ParsedCsr::read(der, &CsrLimits::default())?.verify_signature()
}

/// The key usages of a leaf and of a server certificate.
pub(crate) const LEAF_KEY_USAGES: KeyUsages = KeyUsages::DIGITAL_SIGNATURE;
/// The key usages of a CA.
pub(crate) const CA_KEY_USAGES: KeyUsages = KeyUsages::CERTIFICATE_SIGN.union(KeyUsages::REVOCATION_LIST_SIGN);

fn from_pem(text: &str) -> Result<crate::key::Der, PemError> {
    pem::decode_one(text, pem::CERTIFICATE_REQUEST, CSR_PEM_BYTES_MAX)
}

fn leaf_names(extensions: &Extensions) -> Result<(Identity, BTreeSet<LeafName>), CsrError> {
    let names = extensions.names.as_deref().unwrap_or_default();
    if let [AlternativeName::Dns(name)] = names {
        let name: DnsName = name.parse()?;
        let proxy = name.clone().into_linkerd().map_err(|_| CsrError::UriMissing { name })?;
        return Ok((Identity::LinkerdDns(proxy), BTreeSet::new()));
    }

    let (hosts, others) = split_host_names(extensions, None)?;
    let uri = single_uri(&others, "only a single URI SAN and the names of its service are accepted")?;
    Ok((Identity::Spiffe(uri.parse::<SpiffeId>()?), hosts))
}

/// Returns the DNS names and IP addresses among the SANs, and the other SANs. A DNS SAN with the text of
/// `common_name` stands for that common name.
fn split_host_names(
    extensions: &Extensions,
    common_name: Option<&LeafName>,
) -> Result<(BTreeSet<LeafName>, Vec<AlternativeName>), CsrError> {
    let mut hosts = Vec::new();
    let mut others = Vec::new();

    for name in extensions.names.iter().flatten() {
        match name {
            AlternativeName::Dns(name)
                if common_name.is_some_and(|common| common.host().eq_ignore_ascii_case(name)) =>
            {
                hosts.extend(common_name.cloned())
            }
            AlternativeName::Dns(name) => hosts.push(LeafName::parse_dns(name)?),
            AlternativeName::Ip(address) => hosts.push(LeafName::from(*address)),
            other => others.push(other.clone()),
        }
    }
    Ok((hosts.into_iter().collect(), others))
}

fn issuer_trust_domain(extensions: &Extensions) -> Result<TrustDomain, CsrError> {
    let names = extensions.names.as_deref().unwrap_or_default();
    let uri = single_uri(names, "only a single URI SAN is accepted")?;
    let trust_domain = uri.strip_prefix("spiffe://");
    let trust_domain = trust_domain.ok_or_else(|| SpiffeError::BadScheme(Redacted::new(uri).to_string()))?;
    Ok(trust_domain.parse()?)
}

fn single_uri<'a>(names: &'a [AlternativeName], allowed: &'static str) -> Result<&'a str, CsrError> {
    let is_uri = |name: &&AlternativeName| matches!(name, AlternativeName::Uri(_));
    if let Some(other) = names.iter().find(|name| !is_uri(name)) {
        return Err(CsrError::UnexpectedName { name: other.clone(), allowed });
    }

    match names {
        [AlternativeName::Uri(uri)] => Ok(uri),
        _ => Err(CsrError::UriCount { count: names.len() }),
    }
}

/// A well-formed CSR with an acceptable key, whose signature has not been verified yet.
struct ParsedCsr<'a> {
    info: &'a [u8],
    subject: &'a [u8],
    public_key: PublicKey,
    extensions: Extensions,
    other_attribute: Option<String>,
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> ParsedCsr<'a> {
    fn read(der: &'a [u8], limits: &CsrLimits) -> Result<Self, CsrError> {
        if der.len() > limits.bytes_max {
            return Err(CsrError::TooLarge { bytes: der.len(), bytes_max: limits.bytes_max });
        }
        check_nesting(der, limits.depth_max, "CSR")?;

        let mut fields = Reader::single(der, tag::SEQUENCE, "CSR")?.inside();
        let info = fields.expect(tag::SEQUENCE, "request information")?;
        let algorithm = strip_ecdsa_parameters(fields.expect(tag::SEQUENCE, "signature algorithm")?.content);
        let signature = fields.expect(tag::BIT_STRING, "signature")?.bit_octets("signature")?;
        fields.finish("CSR")?;

        let (subject, public_key, CsrAttributes { extensions, other_attribute }) = read_info(info)?;
        Ok(Self { info: info.whole, subject, public_key, extensions, other_attribute, algorithm, signature })
    }

    /// Rejects the metadata that a leaf's CSR may have. Servers never add any to their own CSRs, and an external CA could
    /// copy it from an issuer's CSR.
    fn expect_no_metadata(&self) -> Result<(), CsrError> {
        if let Some(identifier) = self.other_attribute.clone() {
            return Err(CsrError::UnexpectedAttribute { identifier });
        }
        if let Some((identifier, is_critical)) = self.extensions.others.first().cloned() {
            return Err(CsrError::UnknownExtension { identifier, is_critical });
        }
        Ok(())
    }

    /// Returns whether a non-critical extension can be omitted from the certificate without misleading the requester.
    fn is_metadata(&self, identifier: &str) -> bool {
        let requests_ca = identifier == NETSCAPE_CERTIFICATE_TYPE_TEXT && self.extensions.has_netscape_ca_type;
        !requests_ca && !NEVER_IGNORED.contains(&identifier)
    }

    fn expect_no_ca(&self) -> Result<(), CsrError> {
        let is_ca = self.extensions.basic_constraints.is_some_and(|constraints| constraints.is_ca);
        if is_ca { Err(CsrError::CaRequested) } else { Ok(()) }
    }

    fn check_requested_extensions(&self, allowed: KeyUsages, has_purposes: bool) -> Result<(), CsrError> {
        let extensions = &self.extensions;
        let refused =
            extensions.others.iter().find(|(identifier, is_critical)| *is_critical || !self.is_metadata(identifier));
        if let Some((identifier, is_critical)) = refused.cloned() {
            return Err(CsrError::UnknownExtension { identifier, is_critical });
        }

        // Ignore key usages that tools request by default for any leaf, such as keyEncipherment. CA key usages are
        // never such a default, so reject them.
        let is_tool_default = |requested: KeyUsages| {
            has_purposes
                && !requested.contains(KeyUsages::CERTIFICATE_SIGN)
                && !requested.contains(KeyUsages::REVOCATION_LIST_SIGN)
        };
        if let Some(requested) = extensions.key_usages
            && !allowed.contains(requested)
            && !is_tool_default(requested)
        {
            return Err(CsrError::KeyUsages { requested, allowed });
        }

        let is_allowed = |requested: &&Purpose| has_purposes && !matches!(requested, Purpose::Other(_));
        if let Some(requested) = extensions.purposes.iter().flatten().find(|requested| !is_allowed(requested)) {
            let allowed = if has_purposes { "serverAuth and clientAuth" } else { "none" };
            return Err(CsrError::Purpose { requested: requested.clone(), allowed });
        }

        let has_other_key_id = extensions.key_id.as_deref().is_some_and(|requested| requested != self.public_key.id.0);
        if has_other_key_id || extensions.authority_key_id.is_some() {
            let identifier = if has_other_key_id { "2.5.29.14" } else { "2.5.29.35" };
            let is_critical = extensions.critical.iter().any(|critical| critical == identifier);
            // keytool always requests its own subject key identifier. Ignore it for a leaf, which gets the identifier
            // that the CA computes.
            if is_critical || !has_purposes {
                return Err(CsrError::UnknownExtension { identifier: identifier.into(), is_critical });
            }
        }
        Ok(())
    }

    /// Verifies the proof of possession. This runs last because it is the most expensive check.
    fn verify_signature(self) -> Result<PublicKey, CsrError> {
        signature::verify(&self.public_key, self.algorithm, self.info, self.signature)?;
        Ok(self.public_key)
    }
}

fn read_info(info: Element<'_>) -> Result<(&[u8], PublicKey, CsrAttributes), CsrError> {
    let mut fields = info.inside();
    if !fields.expect(tag::INTEGER, "version")?.unsigned("version")?.is_empty() {
        return Err(CsrError::Version);
    }

    let subject = fields.expect(tag::SEQUENCE, "subject")?.whole;
    let public_key = PublicKey::from_spki(fields.expect(tag::SEQUENCE, "public key")?.whole)?;
    let attributes = fields.expect(tag::context_constructed(0), "attributes")?;
    fields.finish("request information")?;
    Ok((subject, public_key, CsrAttributes::read(attributes)?))
}

/// Removes the NULL parameters that older versions of keytool add to an ECDSA signature algorithm, although RFC 5758
/// section 3.2 forbids them.
fn strip_ecdsa_parameters(algorithm: &[u8]) -> &[u8] {
    match algorithm {
        [identifier @ .., 5, 0] if identifier.starts_with(ECDSA_WITH_SHA2) => identifier,
        _ => algorithm,
    }
}

#[cfg(test)]
mod tests;
