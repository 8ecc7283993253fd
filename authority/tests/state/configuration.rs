//! Changes to the CA configuration, and the rotations that they trigger.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    key::KeyKind,
    roots::{
        ca_config::CaConfig,
        rotation::{RootSource, RotationCause, RotationRequest},
    },
};

use crate::{
    rotations::{done, refused},
    world::*,
};

/// `PrivateKeyType` is the key kind of the active root, or of the new root during a rotation.
#[test]
fn key_type_change_and_its_rotation_are_applied_atomically() {
    let mut state = issuing();
    let kind = |state: &State| state.roots().ca_config().config.key_kind;
    let change = |state: &State, key_kind: KeyKind, request: Option<RotationRequest>, period: Option<Duration>| {
        let config = CaConfig { key_kind, leaf_ttl: HOUR * 2, ..state.roots().ca_config().config };
        let expected = state.roots().ca_config().modified;
        let rotation = request.map(Box::new);
        Command::SetCaConfig { expected, config, rotation_period: period, rotation }
    };
    let rotation_request = |root: &str, key_kind: KeyKind| {
        let source = RootSource::Generated { provider: "builtin".into(), key_kind };
        Some(RotationRequest { cause: RotationCause::Configuration, source, ..rotation_from(root) })
    };

    let rsa = KeyKind::Rsa2048;
    for (command, reason) in [
        (change(&state, rsa, None, None), "no rotation to a root of the requested type"),
        (
            change(&state, rsa, rotation_request("root 1", KeyKind::EcP384), None),
            "no rotation to a root of the requested type",
        ),
        (change(&state, rsa, rotation_request("root 9", rsa), None), "the active root has changed"),
        (change(&state, rsa, rotation_request("root 1", rsa), Some(HOUR * 5)), "a RotationPeriod of 5h"),
    ] {
        let error = refused(&mut state, command);
        assert!(error.contains(reason), "{error}");
    }

    let command = change(&state, rsa, rotation_request("root 1", rsa), Some(HOUR * 6));
    done(&mut state, command);
    let started = state.roots().rotation().unwrap().clone();
    assert_eq!(
        (kind(&state), state.roots().rotation_period(), started.root_to_generate.clone()),
        (rsa, Some(HOUR * 6), Some(("builtin".into(), rsa)))
    );

    let another = change(&state, KeyKind::EcP384, rotation_request("root 1", KeyKind::EcP384), None);
    assert!(refused(&mut state, another).contains("(in progress since"));

    done(&mut state, Command::RollBack { rotation: started.id });
    let config = state.roots().ca_config().config;
    assert_eq!((config.key_kind, config.leaf_ttl), (KeyKind::EcP256, HOUR * 2), "only the key type is rolled back");
    assert_eq!(state.roots().rotation_period(), Some(HOUR * 6), "rolling back an operator's rotation keeps the period");

    let request =
        RotationRequest { source: rotation_request("root 1", rsa).unwrap().source, ..rotation_from("root 1") };
    done(&mut state, Command::StartRotation(Box::new(request)));
    assert_eq!(kind(&state), rsa, "scheduled rotations use the new key type too");

    for step in [publish_rotation_root, cross_cert_for] {
        let command = step(&state, "root 2");
        done(&mut state, command);
    }
    issuer_under(&mut state, "root 2", "issuer 2");
    let command = activate(&state, "root 2");
    done(&mut state, command);

    let id = state.roots().rotation().unwrap().id;
    done(&mut state, Command::RollBack { rotation: id });
    assert_eq!(kind(&state), KeyKind::EcP256, "the rollback restores the former root's key type");
}
