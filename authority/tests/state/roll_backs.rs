//! Roll backs that are said twice or given up, and what no longer holds a root.

use std::time::Duration;

use carrack_authority::{Command, Outcome, State, rotation::RotationEnd};

use crate::{
    rotations::{acknowledge, done, phases, planned},
    world::*,
};

#[test]
fn a_roll_back_is_begun_once_and_can_be_given_up() {
    let mut state = issuing();
    raise(&mut state);
    rotate_to(&mut state, "root 3", "issuer 3");
    let id = state.roots().last_rotation().unwrap().rotation.id;
    done(&mut state, Command::RollBack { rotation: id });
    let under_way = state.roots().rotation().cloned();
    done(&mut state, Command::RollBack { rotation: id });
    assert_eq!(state.roots().rotation().cloned(), under_way, "a second operator has what he wants");
    let mut again = state.clone();
    acknowledge(&mut state);
    while let Some(command) = planned(&state) {
        done(&mut state, command);
    }
    done(&mut state, Command::RollBack { rotation: id });
    assert_eq!(phases(&state), [("active", 3), ("retired", 2)], "he comes late, and changes nothing either");

    // Given up, it leaves everything as it was before.
    let back = again.roots().rotation().unwrap().id;
    done(&mut again, Command::RollBack { rotation: back });
    assert_eq!((phases(&again), again.roots().rotation()), (vec![("active", 2), ("retired", 1)], None));
    let last = again.roots().last_rotation().unwrap();
    assert_eq!(
        (last.rotation.id, last.end, again.roots().last_rolled_back().unwrap().rotation.id),
        (id, RotationEnd::Finished, back)
    );
    let restored = State::from_records(again.to_records()).unwrap();
    assert_eq!(restored.roots().last_rolled_back(), again.roots().last_rolled_back());
    done(&mut again, Command::RollBack { rotation: id });
    assert_eq!(again.roots().rotation().unwrap().root, Some(key_id("root 1")), "it can begin once more");
}

#[test]
fn a_revoked_leaf_keeps_no_root_waiting() {
    let mut state = issuing();
    raise(&mut state);
    propose(&mut state, START, Command::RecordIssuance(issuance(1, "web", START))).into_result().unwrap();
    let record = state.issuance().log().after(0).next().expect("a leaf").issuance.clone();
    rotate_to(&mut state, "root 2", "issuer 2");
    let left = |state: &State| state.own_progress(|_| false).for_root(&key_id("root 1")).unwrap().current;
    let before = left(&state);
    let revoked = Command::RevokeLeaf { serial: record.serial, until: record.not_after, reason: "gone".into() };
    done(&mut state, revoked.clone());
    done(&mut state, revoked);
    assert_eq!(left(&state), before - 1);
    let restored = State::from_records(state.to_records()).unwrap();
    assert_eq!(left(&restored), before - 1);
    assert!(state.issuance().in_use_under(key_id("root 1")).all(|left| left.issuance.serial != record.serial));
}

#[test]
fn a_leaf_that_outlives_its_revocation_is_in_use_again_on_every_server() {
    let mut state = issuing();
    raise(&mut state);
    propose(&mut state, START, Command::RecordIssuance(issuance(1, "web", START))).into_result().unwrap();
    let serial = state.issuance().log().after(0).next().expect("a leaf").issuance.serial;
    rotate_to(&mut state, "root 2", "issuer 2");
    let left = |state: &State| state.own_progress(|_| false).for_root(&key_id("root 1")).unwrap().current;
    let before = left(&state);
    // Who revokes a leaf of another datacenter says himself when it ends, and may be wrong.
    let revoke = |until| Command::RevokeLeaf { serial, until, reason: "gone".into() };
    let until = state.now().plus(DAY / 4);
    done(&mut state, revoke(until));
    assert_eq!(left(&state), before - 1);
    // Time that has moved on at once ends nothing for an hour in which the servers run: the clocks may be wrong.
    for minute in 0..=61 {
        let now = until.plus(DAY / 4 + Duration::from_secs(60 * minute));
        let halted = propose(&mut state, now, Command::SetHalt { halted: true });
        assert_eq!(
            (halted, state.revocation().revoked_leaves().count()),
            (Outcome::Done, usize::from(minute <= 60)),
            "after {minute} minutes"
        );
    }
    let restored = State::from_records(state.to_records()).unwrap();
    assert_eq!((left(&state), left(&restored)), (before, before));
}
