//! A revoked root stays trusted through the roots that cross-signed it, until the leader has removed those too.

use carrack_authority::{
    Command, State,
    id::FeatureLevel,
    plan::rotate::untainted_cross_signers,
    revocation::exposure::{Dismissal, RootWarning},
};

use crate::{
    rotations::{done, refused},
    world::*,
};

/// A datacenter that has rotated from `root 1` to `root 4`. Each root has cross-signed the next.
fn rotated(level: FeatureLevel) -> State {
    let mut state = issuing();
    raise_to(&mut state, level);
    (2..=4).for_each(|number| rotate_to(&mut state, &format!("root {number}"), &format!("issuer {number}")));
    state
}

fn revoke(state: &mut State, root: &str, is_forced: bool) {
    done(state, Command::RevokeRoot { root: key_id(root), reason: "stolen".into(), is_forced });
    *state = State::from_records(state.to_records()).unwrap();
}

fn is_in_bundle(state: &State, root: &str) -> bool {
    state.roots().mesh().find(&key_id(root)).is_some()
}

#[test]
fn a_forced_revocation_removes_the_retired_roots_that_lead_to_the_root() {
    let mut state = rotated(FeatureLevel::SUPPORTED);
    revoke(&mut state, "root 2", true);
    assert_eq!(state.roots().trusted_roots(state.cluster()), [key_id("root 3"), key_id("root 4")].into());
    assert_eq!(untainted_cross_signers(&state), []);
}

#[test]
fn an_issuer_stays_revoked_while_a_cross_signer_of_its_root_is_trusted() {
    let mut state = rotated(FeatureLevel::SUPPORTED);
    done(&mut state, Command::RevokeIssuer { issuer: key_id("issuer 2"), reason: "stolen".into(), is_forced: true });

    revoke(&mut state, "root 2", false);
    assert!(is_in_bundle(&state, "root 1") && state.revocation().revoked_issuers().find(&key_id("issuer 2")).is_some());
    assert_eq!(untainted_cross_signers(&state), [(key_id("root 1"), key_id("root 2"))]);
    assert!(
        refused(&mut state, Command::Dismiss(Dismissal::Root(key_id("root 1")))).contains("accept the revoked root")
    );

    revoke(&mut state, "root 1", false);
    assert_eq!(state.revocation().revoked_issuers().count(), 0);
}

#[test]
fn a_revocation_from_before_the_upgrade_is_reported_and_removes_no_root() {
    let mut state = rotated(FeatureLevel(3));
    revoke(&mut state, "root 2", true);
    let reported = |state: &State| {
        let mut roots = state.roots().mesh().bundle();
        roots.retain(|root| state.has_root_warning(root, RootWarning::UnknownCrossSignatures));
        Vec::from_iter(roots.iter().map(|root| root.material.id))
    };

    raise(&mut state);
    assert_eq!(reported(&state), [key_id("root 1")]);
    assert!(is_in_bundle(&state, "root 1") && untainted_cross_signers(&state).is_empty());

    done(&mut state, Command::Dismiss(Dismissal::Root(key_id("root 1"))));
    assert_eq!(reported(&state), []);
}
