//! Validates an X509-SVID of any trust domain (X509-SVID section 5), including those of other SPIFFE implementations.

use super::{
    CertificateFacts,
    chain::{ChainError, Profile, Usage, single_uri, verify_with_profile},
    signature_cache::SignatureCache,
};
use crate::{
    key::Der,
    spiffe::{SpiffeUri, TrustDomain},
    time::Timestamp,
};

/// The reason why a chain is not a valid X509-SVID.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SvidError {
    /// The chain is empty.
    #[error("no certificate was presented")]
    NoCertificate,
    /// The leaf's SPIFFE ID is a bare trust domain, which only a CA may have.
    #[error("the certificate's SPIFFE ID {0} has no path")]
    NoPath(SpiffeUri),
    /// There is no usable root for the leaf's trust domain.
    #[error("the trust domain {0} is not federated, or its bundle has no usable root certificate")]
    NoBundle(TrustDomain),
    /// The leaf is invalid, or does not chain to its trust domain's bundle.
    #[error(transparent)]
    Chain(#[from] ChainError),
}

/// A validated X509-SVID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedSvid {
    pub id: SpiffeUri,
    /// The parsed fields of the leaf.
    pub facts: CertificateFacts,
}

/// Validates `chain`, which starts with the leaf. `bundle_of` returns the roots of one trust domain, or an empty list
/// for an unknown one. Only the roots of the leaf's own trust domain are used, so one trust domain cannot issue the
/// identities of another.
pub fn verify_svid(
    chain: &[impl AsRef<[u8]>],
    bundle_of: impl FnOnce(&TrustDomain) -> Vec<Der>,
    now: Timestamp,
    usage: Usage,
) -> Result<VerifiedSvid, SvidError> {
    verify_svid_with_cache(chain, bundle_of, now, usage, &SignatureCache::default())
}

/// Like [`verify_svid`], for a caller that sees the same certificates repeatedly.
pub fn verify_svid_with_cache(
    chain: &[impl AsRef<[u8]>],
    bundle_of: impl FnOnce(&TrustDomain) -> Vec<Der>,
    now: Timestamp,
    usage: Usage,
    cache: &SignatureCache,
) -> Result<VerifiedSvid, SvidError> {
    let chain: Vec<&[u8]> = chain.iter().map(AsRef::as_ref).collect();
    let (leaf, intermediates) = chain.split_first().ok_or(SvidError::NoCertificate)?;
    let claimed = CertificateFacts::read(leaf).map_err(ChainError::from)?;
    let id: SpiffeUri = single_uri(&claimed)?.parse().map_err(ChainError::from)?;
    if id.path().is_empty() {
        return Err(SvidError::NoPath(id));
    }

    let bundle = bundle_of(id.trust_domain());
    // A root with an unsupported key must not disable the other roots of its bundle.
    let roots: Vec<&[u8]> =
        bundle.iter().map(Der::as_bytes).filter(|root| CertificateFacts::read(root).is_ok()).collect();
    if roots.is_empty() {
        return Err(SvidError::NoBundle(id.trust_domain().clone()));
    }

    let facts = verify_with_profile(leaf, intermediates, &roots, now, usage, Profile::Standard, cache)?;
    Ok(VerifiedSvid { id, facts })
}

#[cfg(test)]
mod tests;
