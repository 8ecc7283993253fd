//! A rotation's records are removed once nothing depends on them, so repeated rotations do not grow the state.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    issuance::{Issuance, issuer::IssuerPhase},
    plan::rotate::prune,
    roots::rotation::RETIRED_MAX,
    time::Timestamp,
};

use crate::{rotations::done, world::*};

/// Records a leaf under the active root.
fn issue(state: &mut State, number: u64) {
    let active = state.roots().mesh().active().unwrap().material.id;
    let live = state
        .issuance()
        .issuers()
        .find(|issuer| issuer.root == active && issuer.phase == IssuerPhase::Live)
        .unwrap()
        .id;

    let now = state.now();
    let record = Issuance { issuer: live, ..issuance(number, &format!("service-{}", number % 3), now) };
    let recorded = propose(state, now, Command::RecordIssuance(record));
    assert!(matches!(recorded, Outcome::Recorded { .. }), "{recorded:?}");
}

/// Prunes every root without dependencies, as the leader would.
fn prune_all(state: &mut State) {
    for root in prune(state, state.now()).0 {
        done(state, Command::PruneRoot { root: root.root, expected: root.expected });
    }
}

fn retired(state: &State) -> usize {
    state.roots().mesh().bundle().len() - 1
}

/// Advances cluster time.
fn wait(state: &mut State, time: Duration) {
    let now: Timestamp = state.now().plus(time);
    assert_eq!(propose(state, now, Command::SetHalt { halted: false }), Outcome::Done);
}

#[test]
fn state_is_no_larger_after_a_thousand_rotations_than_after_ten() {
    let mut state = issuing();
    let mut sizes = Vec::new();
    let mut max_retired = 0;

    for number in 2..1002_u64 {
        rotate_to(&mut state, &format!("root {number}"), &format!("issuer {number}"));
        issue(&mut state, number);

        wait(&mut state, Duration::from_secs(3600));
        prune_all(&mut state);
        while retired(&state) == RETIRED_MAX {
            wait(&mut state, Duration::from_secs(3600));
            prune_all(&mut state);
        }

        max_retired = max_retired.max(retired(&state));
        if [12, 1001].contains(&number) {
            wait(&mut state, DAY * 2);
            prune_all(&mut state);
            sizes.push((retired(&state), state.to_records().count()));
        }
    }

    assert!(max_retired < RETIRED_MAX, "{max_retired}");
    assert_eq!(state.roots().mesh().activation(), 1001);
    assert_eq!(sizes, [sizes[0]; 2], "retired roots and records after ten rotations, and after a thousand");
    assert_eq!(sizes[0].0, 0);
}
