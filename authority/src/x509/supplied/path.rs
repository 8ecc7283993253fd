//! Builds the certification path from an unordered set of certificates. A PKCS#7 file has no order, and often includes
//! a CA's earlier certificates. The caller validates the path.

use std::cmp::Reverse;

use super::{CertificateLabel, SuppliedCertificate, SuppliedError, check_link, check_links};
use crate::{
    key::{Der, PublicKey},
    roots::root::ROOT_CHAIN_MAX,
    time::Timestamp,
    x509::{facts::CertificateFacts, name::name_text},
};

/// Returns the certificate for `key`, followed by its chain of issuers. The result is empty only if `encoded` is.
///
/// If the path does not reach a self-signed CA, the unrelated certificates are appended, so that validation reports the
/// missing link.
pub(super) fn build<'a>(
    encoded: &'a [Der],
    key: &PublicKey,
    now: Timestamp,
) -> Result<Vec<SuppliedCertificate<'a>>, SuppliedError> {
    let mut unused = Vec::new();
    let mut unreadable = None;
    for (number, der) in (1..).zip(encoded) {
        match CertificateFacts::read(der.as_bytes()) {
            Ok(facts) => unused.push(SuppliedCertificate {
                der,
                label: CertificateLabel { number, subject: name_text(&facts.subject) },
                facts,
            }),
            Err(source) => unreadable = unreadable.or(Some(SuppliedError::Certificate { number, source })),
        }
    }

    let is_own = |certificate: &SuppliedCertificate<'_>| certificate.facts.public_key == *key;
    if unreadable.is_none() && unused.first().is_some_and(is_own) && check_links(&unused).is_ok() {
        return Ok(unused);
    }

    let mut path = Vec::new();
    let mut next = take_best(&mut unused, now, is_own);
    while let Some(certificate) = next {
        let is_last = certificate.facts.is_self_issued() || path.len() > ROOT_CHAIN_MAX;
        let is_issuer = |issuer: &SuppliedCertificate<'_>| !is_last && check_link(&certificate, issuer).is_ok();
        next = take_best(&mut unused, now, is_issuer);
        path.push(certificate);
    }

    if path.len() > 1 && path.last().is_some_and(|top| top.facts.is_self_issued()) {
        return Ok(path);
    }

    unused.retain(|other| path.iter().all(|used| used.facts.subject != other.facts.subject));
    path.append(&mut unused);
    unreadable.map_or(Ok(path), Err)
}

/// Removes and returns the best candidate for the next certificate in the path. It prefers a currently valid
/// certificate, then a self-signed issuer (the shortest path), then the latest expiry.
fn take_best<'a>(
    unused: &mut Vec<SuppliedCertificate<'a>>,
    now: Timestamp,
    is_candidate: impl Fn(&SuppliedCertificate<'a>) -> bool,
) -> Option<SuppliedCertificate<'a>> {
    let rank = |facts: &CertificateFacts| Reverse((facts.is_valid_at(now), facts.is_self_issued(), facts.not_after));
    let candidates = unused.iter().enumerate().filter(|(_, certificate)| is_candidate(certificate));
    let (index, _) = candidates.min_by_key(|(_, certificate)| rank(&certificate.facts))?;
    Some(unused.remove(index))
}
