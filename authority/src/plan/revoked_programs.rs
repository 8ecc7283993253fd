//! Finds the programs without an agent whose access an operator has revoked. Nothing needs to wait for them.
//!
//! A missing token is not enough: logins expire, and a program keeps running for as long as its certificate is valid.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    State,
    access::acl::AccessorId,
    issuance::{Grant, IssuanceRecord},
    roots::party::{PartyId, ProgramToken},
    time::Timestamp,
};

/// Returns the CRL subscribers and the programs that have neither a token nor a valid certificate.
pub fn revoked_programs(state: &State, now: Timestamp) -> BTreeSet<PartyId> {
    let subscribers = state.revocation().crls().subscribers().tokens.iter();
    let subscribers = subscribers.map(|(id, token)| (PartyId::Program(id.clone()), *token));

    let parties = state.roots().parties().all().filter(|party| !party.is_dismissed);
    let programs = parties.filter_map(|party| party.token.map(|token| (party.id.clone(), token)));

    // A connected program has switched to another token, and is about to renew its certificate.
    let is_connected =
        |id: &PartyId| state.roots().parties().find(id).is_some_and(|party| party.disconnected_for(now).is_none());

    let mut verdicts = BTreeMap::new();
    subscribers
        .chain(programs)
        .filter(|(id, _)| !is_connected(id))
        .filter(|(_, token)| *verdicts.entry(*token).or_insert_with(|| has_lost_access(state, token, now)))
        .map(|(id, _)| id)
        .collect()
}

fn has_lost_access(state: &State, token: &ProgramToken, now: Timestamp) -> bool {
    if token.accessor == AccessorId::ANONYMOUS || state.access().acl().token(token.accessor, now).is_some() {
        return false;
    }

    let is_rejected = |leaf: &IssuanceRecord| {
        state.revocation().revoked_leaves().find_by_serial(&leaf.issuance.serial).is_some()
            || state.revocation().rejects_issuer(&leaf.issuance.issuer)
    };
    let leaves = state.issuance().log().for_grant(&Grant::Token(token.accessor));
    let mut unexpired = leaves.filter(|leaf| leaf.issuance.not_after >= now).peekable();

    // The program of an expired login without certificates has obtained its own with another login.
    let was_deleted = token.expires_at.is_none_or(|expires_at| now < expires_at);
    (was_deleted || unexpired.peek().is_some()) && unexpired.all(is_rejected)
}
