//! Plans the next CRL of an issuer.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    State,
    id::{KeyId, Serial},
    issuance::issuer::Issuer,
    revocation::crl::Crl,
    roots::rotation::CLOCK_SKEW,
    time::Timestamp,
    x509::{
        CertificateFacts,
        crl::{CRL_BACKDATING, CRL_ENTRIES_MAX, CrlContents, CrlError},
    },
};

/// Revoked serial numbers with their revocation times.
pub type RevokedSerials = BTreeMap<Serial, Timestamp>;

/// Returns the revoked leaves of this datacenter that their issuer's CRL should list but does not, by issuer.
pub fn unlisted_revocations(state: &State) -> BTreeMap<KeyId, RevokedSerials> {
    let mut unlisted = BTreeMap::<_, RevokedSerials>::new();
    for revocation in state.revocation().revoked_leaves().all() {
        let Some(issuer) = state.issuance().log().find(&revocation.serial).map(|record| record.issuance.issuer) else {
            continue;
        };

        let is_listed = state
            .revocation()
            .crls()
            .find(&issuer)
            .is_some_and(|record| record.serials.contains_key(&revocation.serial));
        if !is_listed && !is_withdrawn(state, &issuer) {
            unlisted.entry(issuer).or_default().insert(revocation.serial, revocation.revoked_at);
        }
    }
    unlisted
}

/// Returns whether an issuer of this datacenter is revoked or withdrawn, has expired, or has left with its root.
pub fn is_withdrawn(state: &State, issuer: &KeyId) -> bool {
    state.issuance().issuer(issuer).is_none() || state.revocation().rejects_issuer(issuer)
}

/// Returns the CRL that `issuer` must sign, or `None` if its CRL is up to date or is full.
pub fn next_issuer_crl(
    state: &State,
    issuer: &Issuer,
    unlisted: RevokedSerials,
    now: Timestamp,
) -> Result<Option<CrlContents>, CrlError> {
    if is_withdrawn(state, &issuer.id) || issuer.not_after <= now {
        return Ok(None);
    }

    let clocks = state.cluster().clock().to_wall_time(now);
    let Some(previous) = state.revocation().crls().find(&issuer.id) else {
        return Ok(Some(successor(None, clocks, unlisted.into_iter().take(CRL_ENTRIES_MAX).collect())));
    };

    let is_postdated = is_postdated(&previous.crl, clocks);
    let is_revoked = |serial: &Serial| state.revocation().revoked_leaves().find_by_serial(serial).is_some();
    // Each new CRL reloads every subscriber, so expired entries alone justify one only if they halve its size.
    let shrinks = |remaining: usize| remaining < previous.serials.len() / 2;
    let revoked = previous.serials.keys().filter(|serial| is_revoked(serial)).count();
    let grows = !unlisted.is_empty() && revoked < CRL_ENTRIES_MAX;
    if !grows && !shrinks(revoked) && !is_postdated {
        return Ok(None);
    }

    let facts = CertificateFacts::read(issuer.certificate.as_bytes())?;
    let listed = CrlContents::read_signed_by(previous.crl.der.as_bytes(), &facts)?.entries;
    let (revoked, mut unknown): (Vec<_>, Vec<_>) = listed.into_iter().partition(|(serial, _)| is_revoked(serial));
    // A restored datacenter may have lost a revocation, so its entry stays for as long as the leaf can be valid.
    unknown.retain(|(_, revoked_at)| {
        state.roots().latest_leaf_expiry(revoked_at.plus(CRL_BACKDATING)) >= state.cluster().expiry_cutoff()
    });

    let entries = RevokedSerials::from_iter(revoked.into_iter().chain(unlisted).chain(unknown).take(CRL_ENTRIES_MAX));
    Ok((grows || shrinks(entries.len()) || is_postdated).then(|| successor(Some(&previous.crl), clocks, entries)))
}

/// Returns whether a CRL was signed while the clocks were so far ahead that verifiers reject it now.
pub fn is_postdated(crl: &Crl, clocks: Timestamp) -> bool {
    crl.this_update > clocks.plus(CLOCK_SKEW)
}

pub(super) fn successor(previous: Option<&Crl>, clocks: Timestamp, mut entries: RevokedSerials) -> CrlContents {
    // Of two CRLs with the same `thisUpdate`, verifiers use the older one.
    let earliest =
        previous.filter(|crl| !is_postdated(crl, clocks)).map(|crl| crl.this_update.plus(Duration::from_secs(1)));
    let this_update = clocks.minus(CRL_BACKDATING).floor_to_second().max(earliest.unwrap_or_default());

    // Java ignores an entry whose revocation date is ahead of its own clock.
    for revoked_at in entries.values_mut() {
        *revoked_at = this_update.min(*revoked_at);
    }

    CrlContents { number: previous.map_or(1, |previous| previous.number.saturating_add(1)), this_update, entries }
}

#[cfg(test)]
mod tests;
