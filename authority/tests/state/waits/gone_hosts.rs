//! The certificates of a host that an operator has dismissed as gone.

use carrack_authority::roots::party::GoneParty;

use super::*;
use crate::rotations::refused;

fn dismiss_as_gone() -> PartyCommand {
    PartyCommand::DismissGone(vec![GoneParty { id: agent(), leaves: Vec::new() }])
}

fn remove_agent(state: &mut State) {
    let expected = state.cluster().agent(&name("host")).unwrap().modified;
    done(state, Command::RemoveAgent { node: name("host"), expected });
}

/// Returns a datacenter whose disconnected agent holds the last certificate under a retired, compromised root.
fn with_held_root() -> State {
    let mut state = with_agent();
    disconnect_from(&mut state, NodeId(1));

    prepare_without_cross_signing(&mut state, RotationCause::Compromise);
    activate_new_root(&mut state);
    state
}

fn is_removable(state: &State) -> bool {
    !drained_compromised_roots(state, after(600)).0.is_empty()
}

#[test]
fn only_a_dismissal_as_gone_ends_the_use_of_a_certificate() {
    let mut state = with_held_root();
    apply(&mut state, PartyCommand::Dismiss(vec![agent()]));
    remove_agent(&mut state);
    assert!(!is_removable(&state));

    apply(&mut state, dismiss_as_gone());
    assert!(is_removable(&state));
    assert_eq!(state.issuance().gone_holders(|issuer| issuer.root == key_id(OLD)), [&agent()].into());

    done(&mut state, Command::RevokeRoot { root: key_id(OLD), reason: String::new(), is_forced: false });
}

#[test]
fn a_connected_agent_cannot_be_gone() {
    let mut state = with_agent();

    assert!(refused(&mut state, Command::Party(dismiss_as_gone())).contains("the party is connected"));
}

#[test]
fn a_host_that_returns_uses_its_certificates_again() {
    let mut state = with_held_root();
    apply(&mut state, dismiss_as_gone());

    report(&mut state, &[OLD], OLD);

    assert!(!is_removable(&state));
    assert!(!state.roots().parties().is_gone(&agent()));
}

#[test]
fn a_gone_certificate_is_counted_once_if_it_is_also_revoked() {
    let leaf = issuance(1, "web", START);
    let mut state = with_held_root();
    apply(&mut state, dismiss_as_gone());

    done(&mut state, Command::RevokeLeaf { serial: leaf.serial, until: leaf.not_after, reason: String::new() });
    let counts = state.issuance().log().counts(&leaf.issuer);
    assert_eq!((counts.current, counts.revoked, counts.gone), (1, 1, 0));

    report(&mut state, &[OLD, NEW], NEW);
    assert_eq!(state.issuance().log().counts(&leaf.issuer), counts);
    assert!(is_removable(&state));
}
