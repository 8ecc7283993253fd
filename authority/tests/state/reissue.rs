//! Early renewal: which unexpired leaves must be renewed, and within which window.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    issuance::Issuance,
    plan::{
        reissue::{DEFAULT_RENEWAL_RATE, early_renewal_window, early_renewal_windows},
        rotate::drained_compromised_roots,
    },
    roots::{
        ca_config::CaConfig,
        rotation::{RotationCause, RotationRequest},
    },
};

use crate::{
    rotations::{done, refused},
    world::*,
};

/// Issues `leaves` certificates, then rotates the root.
fn rotated(leaves: u64) -> State {
    let mut state = issuing();
    for number in 0..leaves {
        let record = issuance(number, &format!("service-{number}"), START);
        let recorded = propose(&mut state, START, Command::RecordIssuance(record));
        assert_eq!(recorded, Outcome::Recorded { sequence: number + 1 });
    }
    assert!(early_renewal_windows(&state, DEFAULT_RENEWAL_RATE).is_empty(), "no root is retired yet");

    rotate_to(&mut state, "root 2", "issuer 2");
    state
}

fn with_rate(mut state: State, csr_max_per_second: u32) -> State {
    let config = CaConfig { csr_max_per_second, ..state.roots().ca_config().config };
    let expected = state.roots().ca_config().modified;
    done(&mut state, Command::SetCaConfig { expected, config, rotation_period: None, rotation: None });
    state
}

#[test]
fn renewal_window_under_a_retired_root_depends_on_leaf_count_and_rate() {
    let state = rotated(50);
    let former = state.issuance().issuers().find(|issuer| issuer.root == key_id("root 1")).unwrap().id;
    let new = state.issuance().issuers().find(|issuer| issuer.root == key_id("root 2")).unwrap().id;
    let milliseconds =
        |state: &State| early_renewal_window(state, &former, DEFAULT_RENEWAL_RATE).map(|window| window.as_millis());

    assert_eq!(milliseconds(&state), Some(50), "the default rate is 1,000 per second");
    assert_eq!(
        (
            early_renewal_window(&state, &new, DEFAULT_RENEWAL_RATE),
            early_renewal_windows(&state, DEFAULT_RENEWAL_RATE).len()
        ),
        (None, 1)
    );

    for (rate, expected_ms) in [(0, 50), (100, 625), (1, 50_000), (1_000_000, 50)] {
        assert_eq!(milliseconds(&with_rate(state.clone(), rate)), Some(expected_ms), "CSRMaxPerSecond = {rate}");
    }
    for (limit, rate, expected_ms) in [(0, 10, 5000), (0, 50_000, 1), (100, 50_000, 625), (100, 10, 5000)] {
        let window = early_renewal_window(&with_rate(state.clone(), limit), &former, rate);
        assert_eq!(window, Some(Duration::from_millis(expected_ms)), "CSRMaxPerSecond = {limit}, rate = {rate}");
    }

    let mut tainted = state;
    done(&mut tainted, Command::TaintRoot { root: key_id("root 1"), reason: String::new() });
    assert_eq!(
        early_renewal_window(&tainted, &former, DEFAULT_RENEWAL_RATE),
        Some(Duration::ZERO),
        "leaves under a tainted root are renewed immediately"
    );

    let id = tainted.roots().last_rotation().unwrap().rotation.id;
    raise(&mut tainted);
    let refusal = refused(&mut tainted, Command::RollBack { rotation: id });
    assert!(refusal.contains("cannot be reactivated because the root is tainted"), "{refusal}");
}

/// A compromised root does not cross-sign its successor, and is removed from the bundle as soon as possible.
#[test]
fn compromised_root_can_be_removed_once_none_of_its_leaves_is_in_use() {
    let mut state = issuing();
    let record = |number, state: &mut State| {
        let recorded = propose(state, START, Command::RecordIssuance(issuance(number, "service", START)));
        assert!(matches!(recorded, Outcome::Recorded { .. }));
    };
    record(0, &mut state);

    let request =
        RotationRequest { cause: RotationCause::Compromise, is_cross_signed: false, ..rotation_from("root 1") };
    done(&mut state, Command::StartRotation(Box::new(request)));
    let command = publish_rotation_root(&state, "root 2");
    done(&mut state, command);
    issuer_under(&mut state, "root 2", "issuer 2");
    assert!(state.roots().tainted(&key_id("root 1")).is_none(), "the root is still active");

    let command = activate(&state, "root 2");
    done(&mut state, command);
    let former = state.issuance().issuers().find(|issuer| issuer.root == key_id("root 1")).unwrap().id;
    assert_eq!(early_renewal_window(&state, &former, DEFAULT_RENEWAL_RATE), Some(Duration::ZERO), "not paced");
    assert!(state.roots().mesh().active().unwrap().cross_cert.is_none());

    let id = state.roots().rotation().unwrap().id;
    let mut raised = state.clone();
    raise(&mut raised);
    let refusal = refused(&mut raised, Command::RollBack { rotation: id });
    assert!(refusal.contains("the root's key was compromised"), "{refusal}");

    assert_eq!(drained_compromised_roots(&state, START), (vec![], true), "a leaf is still in use");
    let revoke = |is_forced| Command::RevokeRoot { root: key_id("root 1"), reason: String::new(), is_forced };
    assert!(refused(&mut state, revoke(false)).contains("has 1 certificate in use"));

    // The service renews under the new root.
    let issuer = state.issuance().issuers().find(|issuer| issuer.root == key_id("root 2")).unwrap().id;
    let next = Issuance { issuer, ..issuance(1, "service", START) };
    assert!(matches!(propose(&mut state, START, Command::RecordIssuance(next)), Outcome::Recorded { .. }));
    assert_eq!(
        drained_compromised_roots(&state, START),
        (vec![key_id("root 1")], false),
        "the old leaf is unexpired, but superseded"
    );

    done(&mut state, revoke(false));
    assert_eq!((state.roots().mesh().bundle().len(), drained_compromised_roots(&state, START)), (1, (vec![], false)));
}
