//! Servers publish JWT keys ahead of their use, within the limit on keys per server.

use carrack_authority::{
    Command, Outcome, State,
    id::NodeId,
    issuance::trust::{JWT_KEY_SIGNING_PERIOD, KEYS_PER_SERVER_MAX},
    plan::jwt_key::is_jwt_key_due,
};

use crate::{
    rotations::{done, refused},
    trust::publish,
    world::*,
};

fn is_due(state: &State) -> bool {
    is_jwt_key_due(state, NodeId(1), state.now(), |_| true)
}

#[test]
fn a_key_is_due_at_once_and_then_twice_per_signing_period() {
    let mut state = issuing();
    raise(&mut state);

    let mut published_at = Vec::new();
    for hour in 0..24 * 28 {
        assert_eq!(propose(&mut state, START.plus(HOUR * hour), Command::SetHalt { halted: false }), Outcome::Done);
        if is_due(&state) {
            done(&mut state, publish("dc1", 1, &format!("key {hour}")));
            published_at.push(state.now());
        }
    }

    assert_eq!(published_at, (0..8).map(|number| START.plus(JWT_KEY_SIGNING_PERIOD / 2 * number)).collect::<Vec<_>>());
}

#[test]
fn a_server_that_keeps_losing_its_key_leaves_one_slot_for_a_request() {
    let mut state = issuing();
    raise(&mut state);

    while is_jwt_key_due(&state, NodeId(1), START, |_| false) {
        let key = format!("key {}", state.index());
        done(&mut state, publish("dc1", 1, &key));
    }

    assert_eq!(state.issuance().jwt_keys().count(), KEYS_PER_SERVER_MAX - 1);
}

#[test]
fn a_compromised_server_does_not_replace_its_deleted_key() {
    let mut state = issuing();
    raise(&mut state);
    done(&mut state, publish("dc1", 1, "first"));

    done(&mut state, Command::ReportCompromise { datacenter: name("dc1"), node: NodeId(1), reason: String::new() });

    assert_eq!((state.issuance().jwt_keys().count(), is_due(&state)), (0, false));
    assert!(refused(&mut state, publish("dc1", 1, "second")).contains("has revoked the server"));
}
