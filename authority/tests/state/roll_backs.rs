//! Repeated and cancelled rollbacks, and the effect of revoked leaves on draining a root.

use std::time::Duration;

use carrack_authority::{Command, Outcome, State, roots::rotation::RotationEnd};

use crate::{
    rotations::{acknowledge, done, phases, planned},
    world::*,
};

#[test]
fn rollback_is_idempotent_and_can_be_cancelled() {
    let mut state = issuing();
    raise(&mut state);
    rotate_to(&mut state, "root 3", "issuer 3");
    let id = state.roots().last_rotation().unwrap().rotation.id;

    done(&mut state, Command::RollBack { rotation: id });
    let in_progress = state.roots().rotation().cloned();
    done(&mut state, Command::RollBack { rotation: id });
    assert_eq!(state.roots().rotation().cloned(), in_progress, "a repeated rollback must change nothing");

    let mut cancelled = state.clone();
    acknowledge(&mut state);
    while let Some(command) = planned(&state) {
        done(&mut state, command);
    }
    done(&mut state, Command::RollBack { rotation: id });
    assert_eq!(phases(&state), [("active", 3), ("retired", 2)], "repeating a finished rollback must change nothing");

    // Cancelling the rollback restores the previous state.
    let rollback_id = cancelled.roots().rotation().unwrap().id;
    done(&mut cancelled, Command::RollBack { rotation: rollback_id });
    assert_eq!((phases(&cancelled), cancelled.roots().rotation()), (vec![("active", 2), ("retired", 1)], None));
    let last = cancelled.roots().last_rotation().unwrap();
    assert_eq!(
        (last.rotation.id, last.end, cancelled.roots().last_rolled_back().unwrap().rotation.id),
        (id, RotationEnd::Finished, rollback_id)
    );

    let restored = State::from_records(cancelled.to_records()).unwrap();
    assert_eq!(restored.roots().last_rolled_back(), cancelled.roots().last_rolled_back());

    done(&mut cancelled, Command::RollBack { rotation: id });
    assert_eq!(
        cancelled.roots().rotation().unwrap().root,
        Some(key_id("root 1")),
        "a cancelled rollback can be restarted"
    );
}

#[test]
fn revoked_leaf_does_not_block_draining_a_root() {
    let mut state = issuing();
    raise(&mut state);
    propose(&mut state, START, Command::RecordIssuance(issuance(1, "web", START))).into_result().unwrap();
    let record = state.issuance().log().after(0).next().expect("expected a recorded leaf").issuance.clone();
    rotate_to(&mut state, "root 2", "issuer 2");
    let in_use = |state: &State| state.own_progress(|_| false).for_root(&key_id("root 1")).unwrap().current;
    let before = in_use(&state);

    let revoked = Command::RevokeLeaf { serial: record.serial, until: record.not_after, reason: "gone".into() };
    done(&mut state, revoked.clone());
    done(&mut state, revoked);
    assert_eq!(in_use(&state), before - 1);

    let restored = State::from_records(state.to_records()).unwrap();
    assert_eq!(in_use(&restored), before - 1);
    assert!(state.issuance().in_use_under(key_id("root 1")).all(|leaf| leaf.issuance.serial != record.serial));
}

#[test]
fn a_leaf_that_outlives_its_revocation_is_in_use_again_on_every_server() {
    let mut state = issuing();
    raise(&mut state);
    propose(&mut state, START, Command::RecordIssuance(issuance(1, "web", START))).into_result().unwrap();
    let serial = state.issuance().log().after(0).next().expect("expected a recorded leaf").issuance.serial;
    rotate_to(&mut state, "root 2", "issuer 2");
    let in_use = |state: &State| state.own_progress(|_| false).for_root(&key_id("root 1")).unwrap().current;
    let before = in_use(&state);

    // An operator who revokes another datacenter's leaf supplies its expiry, which may be wrong.
    let revoke = |until| Command::RevokeLeaf { serial, until, reason: "gone".into() };
    let until = state.now().plus(DAY / 4);
    done(&mut state, revoke(until));
    assert_eq!(in_use(&state), before - 1);

    // After a clock jump, nothing expires until the servers have run for an hour, because the clocks may be wrong.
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
    assert_eq!((in_use(&state), in_use(&restored)), (before, before));
}
