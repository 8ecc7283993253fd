//! A rotation whose root was created while the clocks were ahead, after cluster time has been set back.

use carrack_authority::{
    Command,
    roots::rotation::{RotationCause, RotationRequest},
};

use crate::{
    rotations::{done, phases, planned},
    world::*,
};

#[test]
fn rotation_to_a_not_yet_valid_root_is_abandoned_for_any_cause_and_keeps_the_schedule() {
    for cause in [rotation_from("root 1").cause, RotationCause::Schedule, RotationCause::Compromise] {
        let mut state = issuing();
        raise(&mut state);
        done(&mut state, Command::SetRotationPeriod { period: Some(DAY * 90) });
        let request = RotationRequest { cause, is_cross_signed: false, ..rotation_from("root 1") };
        done(&mut state, Command::StartRotation(Box::new(request)));

        let mut publish = publish_rotation_root(&state, "root 2");
        let Command::PublishRotationRoot { root, .. } = &mut publish else { panic!("expected PublishRotationRoot") };
        root.not_before = START.plus(DAY * 400);
        done(&mut state, publish);

        let abandon = planned(&state).unwrap();
        done(&mut state, abandon);

        assert_eq!((phases(&state), state.roots().rotation()), (vec![("active", 1)], None), "{cause:?}");
        assert_eq!(state.roots().rotation_period(), Some(DAY * 90), "{cause:?}");
    }
}
