//! The automatic revocation of a deleted namespace's leaves, and its limits.

use carrack_authority::{
    Command, Outcome, State,
    plan::namespaces::{CRL_RESERVE, next_revocations, unrevoked_leaves},
    revocation::{BULK_REVOCATIONS_MAX, REVOCATIONS_PER_BATCH_MAX, Revocation},
    x509::crl::CRL_ENTRIES_MAX,
};

use crate::{
    namespaces::{deleted, put, with_teams},
    rotations::done,
    world::*,
};

/// Issues leaf 0 in `team-b` and `count` leaves in `team-a`. Then deletes `team-a`, and applies all planned revocations.
fn delete_with_leaves(state: &mut State, count: usize) {
    for number in 0..=count as u64 {
        let service = if number == 0 { "team-b/web" } else { "team-a/web" };
        let outcome = propose(state, START, Command::RecordIssuance(issuance(number, service, START)));
        assert!(matches!(outcome, Outcome::Recorded { .. }), "{outcome:?}");
    }

    assert_eq!(put(state, &deleted(state, "team-a")), Outcome::Done);
    while let Some(batch) = Some(next_revocations(state)).filter(|batch| !batch.is_empty()) {
        done(state, Command::RevokeLeaves(batch));
    }
}

fn is_revoked(state: &State, number: usize) -> bool {
    state.revocation().revoked_leaves().find_by_serial(&serial(number as u64)).is_some()
}

#[test]
fn a_deletion_leaves_room_in_the_crl_and_revokes_the_leaf_in_use_first() {
    let (mut state, _) = with_teams();
    let count = CRL_ENTRIES_MAX - CRL_RESERVE + 5;

    delete_with_leaves(&mut state, count);

    assert_eq!(unrevoked_leaves(&state).len(), 5);
    assert!(is_revoked(&state, count));
    assert!(!is_revoked(&state, 0));
}

#[test]
fn a_deletion_does_not_use_the_reserve_of_the_revocation_table() {
    let (mut state, _) = with_teams();
    let serials = (1000..).map(serial).take(BULK_REVOCATIONS_MAX - 3);
    let unrelated: Vec<_> = serials.map(|serial| Revocation::new(serial, START.plus(DAY), "")).collect();
    for batch in unrelated.chunks(REVOCATIONS_PER_BATCH_MAX) {
        done(&mut state, Command::RevokeLeaves(batch.to_vec()));
    }

    delete_with_leaves(&mut state, 10);

    assert_eq!(unrevoked_leaves(&state).len(), 7);
}
