//! A root key that was revoked or tainted never returns, also after a snapshot.

use carrack_authority::{
    Command, Outcome, State,
    id::{FeatureLevel, NodeId},
    roots::rotation::{RootSource, RotationRequest},
};

use crate::{
    rotations::{done, refused},
    world::*,
};

/// A datacenter that has rotated from `root 1` to `root 2`.
fn rotated(level: u32) -> State {
    let mut state = issuing();
    raise_to(&mut state, FeatureLevel(level));
    rotate_to(&mut state, "root 2", "issuer 2");
    state
}

fn revoke() -> Command {
    Command::RevokeRoot { root: key_id("root 1"), reason: "stolen".into(), is_forced: true }
}

fn taint() -> Command {
    Command::TaintRoot { root: key_id("root 1"), reason: "doubtful".into() }
}

fn prune(state: &mut State) {
    let expected = state.roots().mesh().find(&key_id("root 1")).unwrap().modified;
    done(state, Command::PruneRoot { root: key_id("root 1"), expected });
}

fn supply_first_root() -> Command {
    let source = RootSource::Supplied(Box::new(new_root("root 1", START.minus(HOUR), None)));
    Command::StartRotation(Box::new(RotationRequest { source, ..rotation_from("root 2") }))
}

#[track_caller]
fn expect_banned(state: &State) {
    let mut state = State::from_records(state.to_records()).unwrap();
    assert!(refused(&mut state, supply_first_root()).contains("never be used again"));

    done(&mut state, start_rotation("root 2"));
    let from_provider = publish_rotation_root(&state, "root 1");
    assert!(refused(&mut state, from_provider).contains("never be used again"));

    let new_key = publish_rotation_root(&state, "root 3");
    done(&mut state, new_key);
}

#[test]
fn a_revoked_root_is_refused_from_operators_and_providers() {
    let mut state = rotated(3);
    done(&mut state, revoke());
    expect_banned(&state);
}

#[test]
fn a_tainted_root_stays_banned_after_it_is_pruned() {
    let mut state = rotated(3);
    done(&mut state, taint());
    prune(&mut state);
    expect_banned(&state);
}

#[test]
fn raising_the_feature_level_bans_the_roots_that_are_tainted() {
    let mut state = rotated(2);
    done(&mut state, taint());

    let level = FeatureLevel(3);
    done(&mut state, Command::AnnounceServer { node: NodeId(1), addresses: addresses("a"), supports: level });
    done(&mut state, Command::RaiseFeatureLevel { expected: FeatureLevel(2), level });
    prune(&mut state);

    expect_banned(&state);
}

#[test]
fn a_root_that_was_only_pruned_or_was_revoked_at_level_2_is_not_banned() {
    let mut pruned = rotated(3);
    let mut at_level_2 = rotated(2);
    prune(&mut pruned);
    done(&mut at_level_2, revoke());

    for mut state in [pruned, at_level_2] {
        assert_eq!(propose(&mut state, START, supply_first_root()), Outcome::Done);
    }
}
