//! Verifies a peer's certificate chain against trust anchors, and checks CA certificates before they are stored.
//!
//! rustls-webpki builds and verifies paths. Unlike OpenSSL, GnuTLS and Go, it ignores an anchor's path length and
//! validity period, and a leaf's key usage. This module adds those checks to each path that it finds.

use std::{cell::RefCell, time::Duration};

use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};

use super::{
    certificate::{CROSS_CERT_PATH_LENGTH, ISSUER_PATH_LENGTH},
    der::{Reader, tag},
    extension::{KeyUsages, Purpose},
    facts::{CertificateError, CertificateFacts},
    server::ServerId,
    signature_cache::{CachedAlgorithm, SignatureCache},
};
use crate::{
    id::KeyId,
    key::{Der, PublicKey},
    parameters::Parameters,
    spiffe::{SpiffeError, SpiffeId, TrustDomain},
    time::Timestamp,
};

/// Maximum number of intermediates that a peer may present. The limit bounds the cost of path building
/// (RUSTSEC-2023-0052).
///
/// It allows an issuer, a cross-signed certificate, and four certificates for each of the two roots if they are
/// operator-supplied: the root itself and three parents. [`crate::roots::root::ROOT_CHAIN_MAX`] also counts the
/// top CA, which is not served.
pub const INTERMEDIATES_MAX: usize = 10;
/// Maximum number of trust anchors. carrack's own trust bundle has at most ten roots.
pub const ANCHORS_MAX: usize = 32;
/// Maximum number of trust anchors of a federated trust domain. Each SPIRE server has its own roots, and keeps them in
/// the bundle for a day after they expire.
pub const FEDERATED_ANCHORS_MAX: usize = 256;

/// The peer's role in the TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
}

impl Usage {
    const fn purpose(self) -> Purpose {
        match self {
            Self::Client => Purpose::ClientAuth,
            Self::Server => Purpose::ServerAuth,
        }
    }
}

/// The rules that a leaf must follow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Profile {
    /// carrack's own profile: the extended key usage must be present, and the leaf must not outlive its issuer.
    Own,
    /// Only the rules of X509-SVID and RFC 5280, which allow a missing extended key usage and a leaf that outlives its
    /// issuer.
    Standard,
}

impl Profile {
    const fn anchors_max(self) -> usize {
        match self {
            Self::Own => ANCHORS_MAX,
            Self::Standard => FEDERATED_ANCHORS_MAX,
        }
    }
}

/// An error while verifying a certificate chain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The input has more certificates than the limit allows.
    #[error("there are {count} {what}, but at most {count_max} are allowed")]
    TooMany {
        /// The kind of certificate that exceeds the limit.
        what: &'static str,
        count: usize,
        count_max: usize,
    },
    /// A certificate cannot be parsed, or was not signed by the expected key.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// There is no path to a trust anchor.
    #[error("the certificate does not chain to a trusted root: {}", crate::text::error_text::path_error(.0))]
    Untrusted(webpki::Error),
    /// A certificate is not suitable for its position or use in the chain.
    #[error("the certificate for key {key} is refused: {reason}")]
    Unsuitable {
        /// The ID of the certificate's public key.
        key: KeyId,
        reason: &'static str,
    },
    /// A certificate has expired or is not valid yet.
    #[error(
        "the certificate for key {key} is valid only from {not_before} to {not_after}, but the current time is {now}"
    )]
    OutsideValidity {
        /// The ID of the certificate's public key.
        key: KeyId,
        not_before: Timestamp,
        not_after: Timestamp,
        /// The time of verification.
        now: Timestamp,
    },
    /// The certificate does not have exactly one URI SAN, which X509-SVID section 2 requires validators to reject.
    #[error("the certificate has {count} URI SANs, but exactly one is required")]
    UriCount { count: usize },
    /// The URI SAN is not an identity in one of this CA's formats.
    #[error("the SPIFFE ID in the certificate is refused: {0}")]
    Name(#[from] SpiffeError),
}

/// Implemented by hand because `#[from]` would make the webpki error the `source()`, and error reports would then print
/// it a second time as a bare variant name.
impl From<webpki::Error> for ChainError {
    fn from(error: webpki::Error) -> Self {
        Self::Untrusted(error)
    }
}

fn unsuitable(facts: &CertificateFacts, reason: &'static str) -> ChainError {
    ChainError::Unsuitable { key: facts.public_key.id, reason }
}

/// Verifies the mesh certificate chain of a workload, agent or server, and returns its identity. The caller must still
/// check that the identity's trust domain is the one that the anchors belong to.
pub fn verify_chain(
    leaf: &[u8],
    intermediates: &[&[u8]],
    anchors: &[&[u8]],
    now: Timestamp,
    usage: Usage,
) -> Result<SpiffeId, ChainError> {
    let facts = verify_path(leaf, intermediates, anchors, now, usage)?;
    Ok(single_uri(&facts)?.parse()?)
}

/// Like [`verify_chain`], for a leaf that must be usable by both a TLS client and a TLS server.
pub fn verify_chain_for_both_roles(
    leaf: &[u8],
    intermediates: &[&[u8]],
    anchors: &[&[u8]],
    now: Timestamp,
    cache: &SignatureCache,
) -> Result<SpiffeId, ChainError> {
    let verify = |usage| verify_with_profile(leaf, intermediates, anchors, now, usage, Profile::Own, cache);
    let facts = verify(Usage::Server)?;
    check_leaf(&facts, Usage::Client, Profile::Own)?;

    // The signatures are most of the cost, and the path depends on the role only if a CA restricts its purposes.
    if !intermediates.iter().all(|der| CertificateFacts::read(der).is_ok_and(|ca| ca.purposes.is_empty())) {
        verify(Usage::Client)?;
    }
    Ok(single_uri(&facts)?.parse()?)
}

/// Verifies a certificate chain issued by the server CA, and returns the server's identity.
pub fn verify_server_chain(
    leaf: &[u8],
    intermediates: &[&[u8]],
    anchors: &[&[u8]],
    now: Timestamp,
    usage: Usage,
) -> Result<ServerId, ChainError> {
    let facts = verify_path(leaf, intermediates, anchors, now, usage)?;
    Ok(single_uri(&facts)?.parse()?)
}

/// Verifies that a leaf chains to one of the anchors, and returns its parsed fields. The leaf's names are not checked.
pub fn verify_path(
    leaf: &[u8],
    intermediates: &[&[u8]],
    anchors: &[&[u8]],
    now: Timestamp,
    usage: Usage,
) -> Result<CertificateFacts, ChainError> {
    verify_path_with_cache(leaf, intermediates, anchors, now, usage, &SignatureCache::default())
}

/// Like [`verify_path`], for a caller that sees the same certificates repeatedly.
pub fn verify_path_with_cache(
    leaf: &[u8],
    intermediates: &[&[u8]],
    anchors: &[&[u8]],
    now: Timestamp,
    usage: Usage,
    cache: &SignatureCache,
) -> Result<CertificateFacts, ChainError> {
    verify_with_profile(leaf, intermediates, anchors, now, usage, Profile::Own, cache)
}

pub(super) fn verify_with_profile(
    leaf: &[u8],
    intermediates: &[&[u8]],
    anchors: &[&[u8]],
    now: Timestamp,
    usage: Usage,
    profile: Profile,
    cache: &SignatureCache,
) -> Result<CertificateFacts, ChainError> {
    expect_at_most("intermediate certificates", intermediates.len(), INTERMEDIATES_MAX)?;
    expect_at_most("trusted roots", anchors.len(), profile.anchors_max())?;

    let facts = CertificateFacts::read(leaf)?;
    check_leaf(&facts, usage, profile)?;

    let roots = anchors.iter().map(|anchor| CertificateFacts::read(anchor)).collect::<Result<Vec<_>, _>>()?;
    let anchors: Vec<_> = anchors.iter().map(|anchor| CertificateDer::from(*anchor)).collect();
    let anchors = anchors.iter().map(anchor_from_trusted_cert).collect::<Result<Vec<_>, _>>()?;

    let verifiers = Parameters::current().signature_verifiers.iter().copied();
    let cached = Vec::from_iter(verifiers.map(|algorithm| CachedAlgorithm { algorithm, cache }));
    let intermediates: Vec<_> = intermediates.iter().map(|der| CertificateDer::from(*der)).collect();
    let certificate = CertificateDer::from(leaf);
    let end_entity = EndEntityCert::try_from(&certificate)?;

    let refusal = RefCell::new(None);
    let check = |path: &VerifiedPath<'_>| {
        check_path(&facts, path, &roots, now, profile).map_err(|error| {
            refusal.replace(Some(error));
            webpki::Error::UnknownIssuer
        })
    };

    let time = UnixTime::since_unix_epoch(Duration::from_secs(now.seconds()));
    let purpose = match usage {
        Usage::Client => KeyUsage::client_auth(),
        Usage::Server => KeyUsage::server_auth(),
    };
    let algorithms = Vec::from_iter(cached.iter().map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm));

    let verified =
        end_entity.verify_for_usage(&algorithms, &anchors, &intermediates, time, purpose, None, Some(&check));
    match verified {
        Ok(_) => Ok(facts),
        // If webpki found a path that our additional checks rejected, report our error.
        Err(error) => Err(refusal.take().unwrap_or(ChainError::Untrusted(error))),
    }
}

/// Checks the certificate returned for our own issuer CSR before it is used. It must have our key, this root's
/// signature, path length 0, a current validity period, and the trust domain's URI as its only SAN.
pub fn check_issuer(
    certificate: &[u8],
    own_key: &PublicKey,
    root: &CertificateFacts,
    trust_domain: &TrustDomain,
    now: Timestamp,
) -> Result<CertificateFacts, ChainError> {
    let facts = CertificateFacts::read_signed_by(certificate, &root.public_key)?;
    let usages = facts.key_usages.unwrap_or_default();

    let reason = match &facts {
        cert if cert.public_key != *own_key => "the certificate's public key does not match the key in the CSR",
        // Only require that it is present, because CAs compute it differently (RFC 5280 section 4.2.1.2). The state
        // identifies issuers by their keys.
        cert if cert.key_id.is_none() => "the certificate has no subject key identifier",
        cert if cert.issuer != root.subject => "the certificate's issuer name does not match the root's subject",
        cert if cert.authority_key_id.is_none() || cert.authority_key_id != root.key_id => {
            "the certificate's authority key identifier does not match the root's subject key identifier"
        }
        cert if cert.has_empty_subject() || cert.is_self_issued() => {
            "the certificate's subject is empty or the same as its issuer name"
        }
        cert if !cert.is_ca || cert.path_length != Some(ISSUER_PATH_LENGTH) => {
            "an issuer certificate must be a CA with path length 0"
        }
        _ if !usages.contains(KeyUsages::CERTIFICATE_SIGN) => "the key usage extension lacks keyCertSign",
        cert if !cert.purposes.is_empty() => "an issuer certificate must not have an extended key usage",
        cert if cert.uris != [format!("spiffe://{trust_domain}")] => {
            "an issuer certificate must have exactly one URI SAN, the SPIFFE ID of the trust domain"
        }
        cert if !cert.dns_names.is_empty() || !cert.ip_addresses.is_empty() => {
            "an issuer certificate must not have DNS or IP SANs"
        }
        cert if cert.name_constraints.is_some() => "an issuer certificate must not have name constraints",
        cert if !is_nested(cert, root) => "the certificate's validity period is not within the root's",
        _ => return expect_valid(&facts, now).map(|()| facts),
    };

    Err(unsuitable(&facts, reason))
}

/// Checks a cross-signed certificate from an external CA before it is published. It must have the new root's subject
/// and key, the old root's signature, path length 1, and a validity period within those of both roots.
pub fn check_cross_cert(
    certificate: &[u8],
    old_root: &CertificateFacts,
    new_root: &CertificateFacts,
) -> Result<CertificateFacts, ChainError> {
    let facts = CertificateFacts::read_signed_by(certificate, &old_root.public_key)?;
    let usages = facts.key_usages.unwrap_or_default();

    let reason = match &facts {
        cert if cert.public_key != new_root.public_key || cert.subject != new_root.subject => {
            "the cross-signed certificate's subject or public key does not match the next root's"
        }
        cert if cert.key_id != new_root.key_id => {
            "the cross-signed certificate's subject key identifier does not match the next root's"
        }
        cert if cert.issuer != old_root.subject => {
            "the cross-signed certificate's issuer name does not match the previous root's subject"
        }
        cert if cert.authority_key_id.is_none() || cert.authority_key_id != old_root.key_id => {
            "the cross-signed certificate's authority key identifier does not match the previous root's subject \
             key identifier"
        }
        cert if !cert.is_ca || cert.path_length != Some(CROSS_CERT_PATH_LENGTH) => {
            "a cross-signed certificate must be a CA with path length 1"
        }
        _ if !usages.contains(KeyUsages::CERTIFICATE_SIGN) => "the key usage extension lacks keyCertSign",
        cert if !cert.purposes.is_empty() => "a cross-signed certificate must not have an extended key usage",
        cert if !is_nested(cert, old_root) || !is_nested(cert, new_root) => {
            "the cross-signed certificate's validity period is not within those of both the previous and the next root"
        }
        _ => return Ok(facts),
    };

    Err(unsuitable(&facts, reason))
}

/// Returns the ID of the root that a cross-signed certificate certifies. The holder of that root's key cannot change
/// it, because the other root has signed the key identifier, and [`check_cross_cert`] has checked it.
pub fn certified_root_id(cross_cert: &CertificateFacts) -> KeyId {
    cross_cert.key_id.unwrap_or(cross_cert.public_key.id)
}

fn expect_at_most(what: &'static str, count: usize, count_max: usize) -> Result<(), ChainError> {
    if count > count_max { Err(ChainError::TooMany { what, count, count_max }) } else { Ok(()) }
}

pub(super) fn single_uri(facts: &CertificateFacts) -> Result<&str, ChainError> {
    match facts.uris.as_slice() {
        [uri] => Ok(uri),
        uris => Err(ChainError::UriCount { count: uris.len() }),
    }
}

/// Checks that a leaf can sign only TLS handshakes (X509-SVID section 5.1).
fn check_leaf(facts: &CertificateFacts, usage: Usage, profile: Profile) -> Result<(), ChainError> {
    let usages = facts.key_usages.unwrap_or_default();
    let signs_others = usages.contains(KeyUsages::CERTIFICATE_SIGN) || usages.contains(KeyUsages::REVOCATION_LIST_SIGN);
    if facts.is_ca || signs_others {
        Err(unsuitable(
            facts,
            "a leaf certificate is required, but this certificate has CA:TRUE, keyCertSign or cRLSign",
        ))
    } else if !usages.contains(KeyUsages::DIGITAL_SIGNATURE) {
        Err(unsuitable(facts, "the key usage extension lacks digitalSignature"))
    } else if !facts.purposes.contains(&usage.purpose()) && (profile == Profile::Own || !facts.purposes.is_empty()) {
        Err(unsuitable(
            facts,
            "the extended key usage lacks the required purpose (clientAuth for a TLS client, serverAuth for a TLS \
         server)",
        ))
    } else {
        Ok(())
    }
}

/// Runs the checks that webpki omits: the anchor's validity period and path length, and that the leaf does not
/// outlive its issuer. Several anchors can share a name and key if a root was reissued with other dates. It is enough
/// that one of them allows the path.
fn check_path(
    leaf: &CertificateFacts,
    path: &VerifiedPath<'_>,
    roots: &[CertificateFacts],
    now: Timestamp,
    profile: Profile,
) -> Result<(), ChainError> {
    let read = |certificate: &webpki::Cert<'_>| CertificateFacts::read(certificate.der().as_ref());
    let intermediates = path.intermediate_certificates().map(read).collect::<Result<Vec<_>, _>>()?;

    let mut refusal = ChainError::Untrusted(webpki::Error::UnknownIssuer);
    for root in roots.iter().filter(|root| is_anchor_of(root, path)) {
        let cas: Vec<&CertificateFacts> = intermediates.iter().chain([root]).collect();
        match check_cas(leaf, &cas, now, profile) {
            Ok(()) => return Ok(()),
            Err(error) => refusal = error,
        }
    }
    Err(refusal)
}

fn check_cas(
    leaf: &CertificateFacts,
    cas: &[&CertificateFacts],
    now: Timestamp,
    profile: Profile,
) -> Result<(), ChainError> {
    // A leaf may become valid before its issuer: Consul backdates its leaves, but not its roots.
    if profile == Profile::Own && leaf.not_after > cas[0].not_after {
        return Err(unsuitable(leaf, "its validity period is not within its issuer's"));
    }

    let mut cas_below = 0_usize;
    for ca in cas {
        expect_valid(ca, now)?;
        if ca.key_usages.is_some_and(|usages| !usages.contains(KeyUsages::CERTIFICATE_SIGN)) {
            return Err(unsuitable(ca, "the key usage extension lacks keyCertSign"));
        }
        if ca.path_length.is_some_and(|length| usize::from(length) < cas_below) {
            return Err(unsuitable(ca, "the CA has more intermediate CAs below it than its path length allows"));
        }

        // Self-issued certificates do not count toward the path length (RFC 5280 section 6.1.4 (l)).
        cas_below += usize::from(!ca.is_self_issued());
    }
    Ok(())
}

fn is_anchor_of(root: &CertificateFacts, path: &VerifiedPath<'_>) -> bool {
    // webpki stores the name and the key without their outer SEQUENCE.
    let is_same = |whole: &Der, inside: &[u8]| {
        Reader::single(whole.as_bytes(), tag::SEQUENCE, "anchor").is_ok_and(|element| element.content == inside)
    };

    let anchor = path.anchor();
    is_same(&root.subject, &anchor.subject) && is_same(&root.public_key.spki, &anchor.subject_public_key_info)
}

fn expect_valid(facts: &CertificateFacts, now: Timestamp) -> Result<(), ChainError> {
    if facts.is_valid_at(now) {
        return Ok(());
    }
    let CertificateFacts { not_before, not_after, .. } = *facts;
    Err(ChainError::OutsideValidity { key: facts.public_key.id, not_before, not_after, now })
}

fn is_nested(inner: &CertificateFacts, outer: &CertificateFacts) -> bool {
    outer.not_before <= inner.not_before && inner.not_after <= outer.not_after
}

#[cfg(test)]
mod tests;
