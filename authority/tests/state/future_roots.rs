//! A rotation whose root was made while the clocks were ahead, after the log's time was set back.

use carrack_authority::{
    Command,
    rotation::{RotationCause, RotationRequest},
};

use crate::{
    rotations::{done, phases, planned},
    world::*,
};

#[test]
fn a_rotation_to_a_root_that_has_not_begun_is_given_up_whatever_began_it_and_the_schedule_stays() {
    for cause in [rotation_from("root 1").cause, RotationCause::Schedule, RotationCause::Compromise] {
        let mut state = issuing();
        raise(&mut state);
        done(&mut state, Command::SetRotationPeriod { period: Some(DAY * 90) });
        let request = RotationRequest { cause, is_cross_signed: false, ..rotation_from("root 1") };
        done(&mut state, Command::StartRotation(Box::new(request)));
        let mut publish = publish_rotation_root(&state, "root 2");
        let Command::PublishRotationRoot { root, .. } = &mut publish else { panic!("it publishes") };
        root.not_before = START.plus(DAY * 400);
        done(&mut state, publish);
        let give_up = planned(&state).unwrap();
        done(&mut state, give_up);
        assert_eq!((phases(&state), state.roots().rotation()), (vec![("active", 1)], None), "{cause:?}");
        assert_eq!(state.roots().rotation_period(), Some(DAY * 90), "{cause:?}");
    }
}
