//! The primary records leaf revocations for all datacenters. A revocation cannot be undone before it expires.

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey, federation::Table, id::Serial, state::StateRecord, time::Timestamp,
};

use crate::{
    federation::{admit_dc2, follow, follow_all, secondary},
    world::*,
};

fn revoke(number: u64, until: Timestamp, reason: &str) -> Command {
    Command::RevokeLeaf { serial: serial(number), until, reason: reason.into() }
}

fn revoked_until(state: &State, number: u64) -> Option<Timestamp> {
    let serial: Serial = serial(number);
    state.revocation().revoked_leaves().find_by_serial(&serial).map(|found| found.until)
}

#[test]
fn leaf_revocation_lasts_until_it_expires_and_cannot_be_shortened() {
    let mut state = issuing();
    for invalid_expiry in [START, START.minus(HOUR), START.plus(DAY * 400)] {
        let rejection = propose(&mut state, START, revoke(1, invalid_expiry, "")).into_result().unwrap_err();
        assert!(matches!(rejection, Rejection::Invalid { .. }), "{rejection}");
    }
    let long = propose(&mut state, START, revoke(1, START.plus(DAY), &"x".repeat(1000))).into_result();
    assert!(matches!(long, Err(Rejection::Invalid { .. })), "{long:?}");

    assert_eq!(propose(&mut state, START, revoke(1, START.plus(DAY), "lost")), Outcome::Done);
    let revision = state.modified(&WatchKey::Revocations);
    assert_eq!(propose(&mut state, START, revoke(1, START.plus(DAY), "lost")), Outcome::Done);
    assert_eq!(state.modified(&WatchKey::Revocations), revision, "a repeated revocation must not wake watchers");

    assert_eq!(propose(&mut state, START, revoke(1, START.plus(HOUR), "found again")), Outcome::Done);
    assert_eq!(revoked_until(&state, 1), Some(START.plus(DAY)), "the revocation must not be shortened");

    let records: Vec<StateRecord> = state.to_records().collect();
    let restored = State::from_records(records.clone()).unwrap();
    assert_eq!(
        (restored.to_records().collect::<Vec<_>>(), revoked_until(&restored, 1)),
        (records, revoked_until(&state, 1))
    );

    propose(&mut state, START.plus(DAY + HOUR), Command::SetHalt { halted: false }).into_result().unwrap();
    assert_eq!(
        (revoked_until(&state, 1), state.revocation().revoked_leaves().count()),
        (None, 0),
        "the revocation must expire"
    );
}

/// A server that restores a snapshot loads the leaf before its revocation. All servers must reach the same counts,
/// because root removal depends on them.
#[test]
fn leaf_recorded_after_its_revocation_counts_as_revoked() {
    let mut state = issuing();
    propose(&mut state, START, revoke(1, START.plus(DAY), "lost")).into_result().unwrap();
    propose(&mut state, START, Command::RecordIssuance(issuance(1, "web", START))).into_result().unwrap();

    let restored = State::from_records(state.to_records()).unwrap();
    let counts = |state: &State| state.issuance().log().counts(&key_id("issuer a"));
    assert_eq!((counts(&state).revoked, counts(&state)), (1, counts(&restored)));
}

#[test]
fn leaf_revocations_replicate_and_only_the_primary_accepts_them() {
    let mut primary = issuing();
    let mut dc2 = secondary();
    admit_dc2(&mut primary);
    follow_all(&primary, &mut dc2);

    let rejection = propose(&mut dc2, START, revoke(1, START.plus(DAY), "")).into_result();
    assert!(matches!(rejection, Err(Rejection::InSecondary { .. })), "{rejection:?}");

    for (number, days) in (1..=20).zip(1..) {
        propose(&mut primary, START, revoke(number, START.plus(DAY * days), "lost")).into_result().unwrap();
    }
    while follow(&primary, &mut dc2, Table::Revocations) {}
    assert_eq!(
        (1..=20).map(|number| revoked_until(&dc2, number)).collect::<Vec<_>>(),
        (1..=20).map(|number| revoked_until(&primary, number)).collect::<Vec<_>>()
    );

    let later = START.plus(DAY * 10 + HOUR);
    for state in [&mut primary, &mut dc2] {
        propose(state, later, Command::SetHalt { halted: false }).into_result().unwrap();
        assert_eq!(state.revocation().revoked_leaves().count(), 10, "each datacenter expires revocations locally");
    }
    assert!(!follow(&primary, &mut dc2, Table::Revocations), "expiry must not be replicated");
}
