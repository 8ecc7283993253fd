//! Builds the chain that is served with a leaf: the issuer, the cross-signed certificate if it outlives the leaf, and
//! the path from an operator-supplied root to the enterprise root. Self-signed certificates are never served, because a
//! verifier that trusts one already has it.
//!
//! The cross-signed certificate precedes the root's own chain. OpenSSL takes the first matching certificate and does
//! not backtrack, so a verifier that trusts only the previous root must see it first.

use super::{
    facts::{CertificateError, CertificateFacts},
    supplied::is_self_issued,
};
use crate::{
    key::Der,
    roots::root::{CrossCert, Root, RootSet},
    time::Timestamp,
};

/// The certificates that are served after any issuer of one root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParentCertificates {
    cross_cert: Option<(CrossCert, Vec<Der>)>,
    own: Vec<Der>,
}

impl ParentCertificates {
    /// Collects the certificates to serve after the issuers of `root`.
    ///
    /// `former` is the root that cross-signed `root`, while it is still in the trust bundle. Once it is removed, its
    /// chain must not follow the cross-signed certificate, because GnuTLS accepts a trusted root in the middle of a
    /// path only if the chain ends there.
    pub fn new(root: &Root, former: Option<&Root>) -> Result<Self, CertificateError> {
        let former_chain = former.map(servable_certificates).transpose()?.unwrap_or_default();
        let cross_cert = root.cross_cert.clone().map(|cross_cert| (cross_cert, former_chain));
        Ok(Self { cross_cert, own: servable_certificates(root)? })
    }

    /// Like [`Self::new`], for one of `roots`.
    pub fn among(roots: &RootSet, root: &Root) -> Result<Self, CertificateError> {
        Self::new(
            root,
            root.cross_cert.as_ref().and_then(|cross_cert| roots.find(&cross_cert.signed_by)).map(|former| &**former),
        )
    }

    /// Returns the chain for a leaf that expires at `leaf_expiry`. The issuer comes first, then the cross-signed
    /// certificate and its chain if that certificate is valid long enough, then the root's own chain.
    pub fn chain_for_leaf(&self, issuer: &Der, leaf_expiry: Timestamp) -> Vec<Der> {
        let mut served = vec![issuer.clone()];
        let cross_cert = self.cross_cert.iter().filter(|(cross_cert, _)| cross_cert.not_after >= leaf_expiry);
        let cross_signed_path =
            cross_cert.flat_map(|(cross_cert, parents)| std::iter::once(&cross_cert.certificate).chain(parents));

        for certificate in cross_signed_path.chain(&self.own) {
            // Two roots supplied by the same operator can share parent certificates.
            if !served.contains(certificate) {
                served.push(certificate.clone());
            }
        }
        served
    }
}

/// Returns a root's certificate and its parent chain, without any self-signed certificates.
fn servable_certificates(root: &Root) -> Result<Vec<Der>, CertificateError> {
    let facts = CertificateFacts::read(root.material.certificate.as_bytes())?;

    // The stored chain ends with the self-signed enterprise root if that root has name constraints.
    let parents = root.material.chain.iter().filter(|der| !is_self_issued(der));
    // A self-signed root is a trust anchor and is not served. If another CA has certified its key, that certificate
    // comes first in the stored chain.
    let own = Some(&root.material.certificate).filter(|_| !facts.is_self_issued());
    Ok(own.into_iter().chain(parents).cloned().collect())
}

#[cfg(test)]
mod tests;
