//! Plans the CRL of a root, which lists the root's revoked and withdrawn issuers.
//!
//! OpenSSL rejects an issuer's certificates as soon as the issuer's CRL is withdrawn. GnuTLS accepts a certificate that
//! has no CRL, so it needs the entry in the root's CRL.

use std::{cmp::Reverse, collections::BTreeMap};

use super::sign_crl::{RevokedSerials, is_postdated, successor};
use crate::{
    State,
    id::{KeyId, Serial},
    revocation::crl::Crl,
    roots::{root::Root, rotation::CLOCK_SKEW},
    time::Timestamp,
    x509::{
        CertificateFacts,
        crl::{CRL_ENTRIES_MAX, CrlContents, CrlError},
    },
};

/// Returns the issuers that the CRL of `root` should list but does not, each with its serial number and the time of its
/// revocation or withdrawal.
pub fn unlisted_issuers(state: &State, root: &KeyId) -> BTreeMap<KeyId, (Serial, Timestamp)> {
    let revocation = state.revocation();
    let mut issuers = BTreeMap::new();

    for revoked in revocation.revoked_issuers().all().filter(|revoked| revoked.root == *root) {
        if let Some(issuer) = state.describe_issuer(&revoked.issuer) {
            issuers.insert(issuer.id, (issuer.serial, revoked.revoked_at));
        }
    }
    for (issuer, withdrawn_at) in revocation.withdrawn_issuers().filter(|(issuer, _)| issuer.root == *root) {
        issuers.insert(issuer.id, (issuer.serial, withdrawn_at));
    }

    if let Some(record) = revocation.crls().find(root) {
        issuers.retain(|_, (serial, _)| !record.serials.contains_key(serial));
    }
    issuers
}

/// Returns the CRL that `root` must sign, or `None` if its CRL is up to date.
pub fn next_root_crl(state: &State, root: &Root, now: Timestamp) -> Result<Option<CrlContents>, CrlError> {
    let wall_time = state.cluster().clock().to_wall_time(now);
    let previous = state.revocation().crls().find(&root.material.id).map(|record| &record.crl);

    let mut entries: RevokedSerials = unlisted_issuers(state, &root.material.id).into_values().collect();

    let is_due = !entries.is_empty() || previous.is_none_or(|previous| is_postdated(previous, wall_time));
    if !is_due || root.material.not_after <= now {
        return Ok(None);
    }

    // Earlier entries stay, because a recovery may have lost their revocations. A full CRL drops the oldest.
    if let Some(previous) = previous {
        let facts = CertificateFacts::read(root.material.certificate.as_bytes())?;
        let mut listed = Vec::from_iter(CrlContents::read_signed_by(previous.der.as_bytes(), &facts)?.entries);

        listed.sort_by_key(|(_, revoked_at)| Reverse(*revoked_at));
        listed.truncate(CRL_ENTRIES_MAX.saturating_sub(entries.len()));
        entries.extend(listed);
    }

    // Only the number orders a root's CRLs, and a recovered primary would reuse the values of a counter.
    let mut contents = successor(previous, wall_time, entries);
    if !contents.entries.is_empty() {
        contents.number = contents.number.max(wall_time.seconds());
    }
    Ok(Some(contents))
}

/// Returns whether a root's new CRL may replace its current one.
///
/// Vault does not backdate CRLs. A verifier whose clock is behind `thisUpdate` would reject every certificate under the
/// root, so a usable CRL stays until its successor is [`CLOCK_SKEW`] old.
pub fn may_publish(state: &State, new: &Crl, now: Timestamp) -> bool {
    let wall_time = state.cluster().clock().to_wall_time(now);
    let current = state.revocation().crls().find(&new.signer);

    current.is_none_or(|current| is_postdated(&current.crl, wall_time)) || new.this_update.plus(CLOCK_SKEW) <= wall_time
}
