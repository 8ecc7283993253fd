//! Revokes the leaves of a deleted namespace, and frees its name once no valid leaf can contain it.

use std::{cmp::Reverse, collections::BTreeSet};

use super::sign_crl::{is_withdrawn, unlisted_revocations};
use crate::{
    Command, State,
    issuance::IssuanceRecord,
    revocation::{REVOCATIONS_PER_BATCH_MAX, Revocation},
    time::Timestamp,
    x509::crl::CRL_ENTRIES_MAX,
};

/// The entries of each CRL that a deletion leaves free for the revocation of compromised keys.
pub const CRL_RESERVE: usize = 1000;

/// Returns this datacenter's leaves of deleted namespaces that verifiers with CRLs still accept.
pub fn unrevoked_leaves(state: &State) -> Vec<&IssuanceRecord> {
    let log = state.issuance().log();
    let deleted: BTreeSet<_> =
        state.access().deleted_namespaces().filter(|name| log.count_in_namespace(name) > 0).collect();
    if deleted.is_empty() {
        return Vec::new();
    }

    let is_accepted = |IssuanceRecord { issuance, .. }: &&IssuanceRecord| {
        issuance.namespace().is_some_and(|name| deleted.contains(name))
            && issuance.not_after > state.now()
            && state.revocation().revoked_leaves().find_by_serial(&issuance.serial).is_none()
            && !is_withdrawn(state, &issuance.issuer)
    };
    log.after(0).filter(is_accepted).collect()
}

/// Returns the next batch of revocations for deleted namespaces. The leaves in use come first, then the latest to
/// expire.
pub fn next_revocations(state: &State) -> Vec<Revocation> {
    let mut leaves = unrevoked_leaves(state);
    if leaves.is_empty() {
        return Vec::new();
    }
    leaves.sort_by_key(|record| (record.superseded_by.is_some(), Reverse(record.issuance.not_after)));

    let batch_max = table_capacity(state).min(REVOCATIONS_PER_BATCH_MAX);
    let mut unlisted = unlisted_revocations(state);
    let mut batch = Vec::new();

    for IssuanceRecord { issuance, .. } in leaves {
        let listed = state.revocation().crls().find(&issuance.issuer).map_or(0, |crl| crl.serials.len());
        let pending = unlisted.entry(issuance.issuer).or_default();

        if batch.len() < batch_max && listed + pending.len() < CRL_ENTRIES_MAX - CRL_RESERVE {
            pending.insert(issuance.serial, state.now());
            batch.push(Revocation::new(issuance.serial, issuance.not_after, "the namespace was deleted"));
        }
    }
    batch
}

/// Returns how many revocations this datacenter can add without using the table's reserve. All datacenters fill the
/// same table concurrently, so each takes only its part of the free entries.
fn table_capacity(state: &State) -> usize {
    let datacenters = state.federation().datacenters().count() + 1;
    let own_part = state.revocation().unreserved_capacity() / datacenters;

    own_part.saturating_sub(state.revocation().unforwarded_revocations().count())
}

/// Returns the next command for each deleted namespace that needs one, and the time at which to plan again if nothing
/// changes. A secondary has nothing to do, because it replicates the primary's namespaces.
pub fn plan(state: &State, now: Timestamp) -> (Vec<(&str, Command)>, Option<Timestamp>) {
    let has_left = |name| state.federation().datacenters().all(|other| &other.name != name);
    let mut commands = Vec::new();
    let mut recheck_at: Option<Timestamp> = None;

    for role in state.access().namespaces().filter(|_| state.cluster().primary().is_none()) {
        let Some(deletion) = role.of_namespace.as_ref().and_then(|of_namespace| of_namespace.deletion.as_ref()) else {
            continue;
        };

        match deletion.free_at {
            // A `free_at` that was stored below feature level 5 ignores the leaves from before a reduction of
            // `LeafCertTTL`.
            Some(free_at) if free_at <= now && state.issuance().log().count_in_namespace(role.namespace()) > 0 => {}
            Some(free_at) if free_at <= now => commands.push((role.namespace(), Command::DeleteRole { role: role.id })),
            Some(free_at) => recheck_at = Some(recheck_at.map_or(free_at, |other| other.min(free_at))),
            // A datacenter that has left the federation will never confirm the deletion.
            None if deletion.unconfirmed.iter().any(has_left) => {
                let command = Command::PutRole { expected: role.modified, role: Box::new((**role).clone()) };
                commands.push((role.namespace(), command));
            }
            None => {}
        }
    }

    (commands, recheck_at)
}
