//! Issuer revocation: its preconditions, its effect on issuance, its replication and its expiry.

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey, federation::Table, id::KeyId, issuance::issuer::IssuerPhase,
    revocation::REASON_BYTES_MAX, state::StateRecord,
};

use crate::{
    federation::{admit_dc2, follow, follow_all, secondary},
    world::*,
};

fn revoke(state: &mut State, issuer: KeyId, is_forced: bool) -> Result<Outcome, Rejection> {
    let command = Command::RevokeIssuer { issuer, reason: "lost machine".into(), is_forced };
    propose(state, START, command).into_result()
}

#[test]
fn revoking_an_issuer_in_use_requires_force_and_stops_its_issuance() {
    let mut state = issuing();
    let issuer = key_id("issuer a");

    let unknown = revoke(&mut state, key_id("nobody's"), true).unwrap_err();
    assert!(matches!(unknown, Rejection::NotFound { .. }), "{unknown}");

    let reason = "x".repeat(REASON_BYTES_MAX + 1);
    let long = propose(&mut state, START, Command::RevokeIssuer { issuer, reason, is_forced: true }).into_result();
    assert!(matches!(long, Err(Rejection::Invalid { .. })), "{long:?}");

    propose(&mut state, START, Command::RecordIssuance(issuance(1, "web", START))).into_result().unwrap();
    let in_use_error = revoke(&mut state, issuer, false).unwrap_err().to_string();
    assert!(in_use_error.contains("has 1 certificate in use") && in_use_error.contains("/svc/web"), "{in_use_error}");
    assert_eq!(state.revocation().revoked_issuers().count(), 0);

    let bundle = state.revisions().bundle_revision();
    assert_eq!(revoke(&mut state, issuer, true), Ok(Outcome::Done));
    assert!(state.revisions().bundle_revision() > bundle, "agents must receive a new bundle");
    assert_eq!(state.issuance().issuer(&issuer).unwrap().phase, IssuerPhase::Retired);

    let refused = propose(&mut state, START, Command::RecordIssuance(issuance(2, "web", START))).into_result();
    assert!(matches!(refused, Err(Rejection::IssuerRefused { .. })), "{refused:?}");

    let revision = state.modified(&WatchKey::RevokedIssuers);
    assert_eq!(revoke(&mut state, issuer, true), Ok(Outcome::Done), "revocation must be idempotent");
    assert_eq!(state.modified(&WatchKey::RevokedIssuers), revision, "a repeated revocation must not wake watchers");

    let records: Vec<StateRecord> = state.to_records().collect();
    let restored = State::from_records(records.clone()).unwrap();
    assert_eq!(restored.revocation().revoked_issuers(), state.revocation().revoked_issuers());
    assert_eq!(restored.to_records().collect::<Vec<_>>(), records);

    let until = state.revocation().revoked_issuers().find(&issuer).unwrap().until;
    propose(&mut state, until.plus(HOUR), Command::SetHalt { halted: false }).into_result().unwrap();
    assert_eq!(state.revocation().revoked_issuers().count(), 0, "the revocation must expire");
}

#[test]
fn issuer_revocations_replicate_and_only_the_primary_accepts_them() {
    let mut primary = issuing();
    let mut dc2 = secondary();
    admit_dc2(&mut primary);
    follow_all(&primary, &mut dc2);

    let refused = revoke(&mut dc2, key_id("issuer a"), true);
    assert!(matches!(refused, Err(Rejection::InSecondary { .. })), "{refused:?}");

    revoke(&mut primary, key_id("issuer a"), true).unwrap();
    while follow(&primary, &mut dc2, Table::RevokedIssuers) {}
    assert_eq!(dc2.revocation().revoked_issuers(), primary.revocation().revoked_issuers());

    let until = primary.revocation().revoked_issuers().find(&key_id("issuer a")).unwrap().until;
    propose(&mut primary, until.plus(HOUR), Command::SetHalt { halted: false }).into_result().unwrap();
    while follow(&primary, &mut dc2, Table::RevokedIssuers) {}
    assert_eq!(
        (primary.revocation().revoked_issuers().count(), dc2.revocation().revoked_issuers().count()),
        (0, 1),
        "each datacenter expires revocations by its own cluster time"
    );

    propose(&mut dc2, until.plus(HOUR), Command::SetHalt { halted: false }).into_result().unwrap();
    assert_eq!(dc2.revocation().revoked_issuers().count(), 0);
}

/// While any issuer is revoked, a datacenter denies authorization requests that omit the client's certificate.
#[test]
fn revocation_received_after_its_root_was_removed_is_dropped_by_the_next_update() {
    let mut primary = issuing();
    let mut dc2 = secondary();
    raise(&mut primary);
    raise(&mut dc2);
    admit_dc2(&mut primary);

    revoke(&mut primary, key_id("issuer a"), true).unwrap();
    let earlier = primary.clone();
    rotate_to(&mut primary, "root 2", "issuer b");
    let revoke_root = Command::RevokeRoot { root: key_id("root 1"), reason: "stolen".into(), is_forced: true };
    propose(&mut primary, START, revoke_root).into_result().unwrap();

    while follow(&primary, &mut dc2, Table::Ca) {}
    while follow(&earlier, &mut dc2, Table::RevokedIssuers) {}
    assert_eq!(dc2.revocation().revoked_issuers().count(), 1, "the root might not have been replicated yet");

    while follow(&primary, &mut dc2, Table::RevokedIssuers) {}
    assert_eq!(dc2.revocation().revoked_issuers().count(), 0);
}
