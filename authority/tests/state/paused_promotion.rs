//! A promotion can pause the rotation that replaces the lost root key.

use carrack_authority::{
    Command, Outcome, Rejection, State,
    id::FeatureLevel,
    roots::rotation::{RotationCause, RotationControl},
};

use crate::{
    federation::{follow_all, secondary},
    rotations::done,
    world::*,
};

fn secondary_at(level: FeatureLevel) -> State {
    let mut state = secondary();
    raise_to(&mut state, level);
    follow_all(&issuing(), &mut state);
    state
}

#[test]
fn the_rotation_is_paused_until_it_is_resumed_or_forced() {
    for control in [RotationControl::Resume, RotationControl::Force] {
        let mut state = secondary_at(FeatureLevel(5));
        done(&mut state, Command::PromotePaused);

        let rotation = state.roots().rotation().unwrap().clone();
        assert!(state.cluster().primary().is_none());
        assert!(rotation.is_paused && rotation.cause == RotationCause::LostKey);

        done(&mut state, Command::ControlRotation { rotation: rotation.id, control });
        assert!(!state.roots().rotation().unwrap().is_paused);
    }
}

#[test]
fn a_paused_promotion_needs_level_5() {
    let mut state = secondary_at(FeatureLevel(4));
    let outcome = propose(&mut state, START, Command::PromotePaused);

    assert!(matches!(outcome, Outcome::Rejected(Rejection::LevelTooLow { .. })), "{outcome:?}");
    assert!(state.cluster().primary().is_some());
}
