//! A server in other hands: what there is to do, one step after the other, and that nothing of it is forgotten.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    acl::AccessorId,
    command::{Entry, Proposal},
    id::{FeatureLevel, NodeId},
    issuer::SignedIssuer,
    member::AdmitServer,
    plan::compromise::{CompromiseBlocker, CompromiseStep, respond},
    root::SealedKey,
    rotation::RETIRED_MAX,
    state::StateRecord,
};

use crate::{
    rotations::{done, refused},
    world::*,
};

const MINUTE: Duration = Duration::from_secs(60);

fn next(state: &State) -> CompromiseStep {
    let server = state.revocation().compromised_servers().next().expect("it is recorded");
    respond(state, server)
}

#[test]
fn a_server_in_other_hands_is_kept_until_nothing_that_it_had_is_worth_anything() {
    let mut state = issuing();
    raise(&mut state);
    let second = AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit("b") };
    for command in [Command::CreateJoinToken(join_token("b", START.plus(DAY))), Command::AdmitServer(Box::new(second))]
    {
        let outcome = propose(&mut state, START, command);
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
    }
    let report = Command::ReportCompromise { datacenter: name("dc1"), node: NodeId(2), reason: "stolen".into() };
    let close = Command::CloseCompromise { datacenter: name("dc1"), node: NodeId(2) };
    for _ in 0..2 {
        assert_eq!(propose(&mut state, START, report.clone()), Outcome::Done, "also when it is said again");
    }
    assert_eq!(state.revocation().compromised_servers().count(), 1);
    let asked = Proposal { proposer: NodeId(2), command: Command::RequestIssuer(issuer_request(2, "root 1", "next")) };
    let outcomes = state.apply(state.index() + 1, &Entry { stamp: START, proposals: vec![asked] }).outcomes;
    assert!(format!("{outcomes:?}").contains("an operator has revoked the server"), "{outcomes:?}");
    assert!(refused(&mut state, close.clone()).contains("the compromise is not complete yet"));
    let mut steps = Vec::new();
    loop {
        let response = next(&state);
        steps.push(format!("{response:?}"));
        let command = match response {
            CompromiseStep::RevokeIssuer(issuer) => {
                Command::RevokeIssuer { issuer, reason: "stolen".into(), is_forced: true }
            }
            CompromiseStep::Remove(node) => Command::RequestRemoval { node },
            CompromiseStep::Wait(CompromiseBlocker::Removal) => {
                let expected = state.cluster().member(NodeId(2)).expect("it is one").modified;
                Command::RemoveServer { node: NodeId(2), expected }
            }
            _ => break,
        };
        assert_eq!(propose(&mut state, START, command), Outcome::Done);
    }
    assert_eq!(steps.last().map(String::as_str), Some("ReplaceServerRoot"), "{steps:?}");
    assert_eq!(steps[..2], ["Remove(NodeId(2))", "Wait(Removal)"], "{steps:?}");
    assert!(refused(&mut state, close).contains("the compromise is not complete yet"));
    assert_eq!(
        State::from_records(state.to_records()).expect("it is kept").revocation().compromised_servers().count(),
        1
    );
}

#[test]
fn it_is_known_by_whose_token_a_server_has_joined() {
    let mut state = issuing();
    let maker = AccessorId(uuid::Uuid::from_u128(7));
    let create = |of: &str| Command::CreateJoinTokenBy { token: join_token(of, START.plus(MINUTE)), creator: maker };
    assert!(refused(&mut state, create("b")).contains("feature level"));
    raise(&mut state);
    for _ in 0..2 {
        assert_eq!(propose(&mut state, START, create("b")), Outcome::Done, "also when its answer was lost");
    }
    let second = AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit("b") };
    assert_eq!(
        propose(&mut state, START, Command::AdmitServer(Box::new(second))),
        Outcome::Admitted { node: NodeId(2) }
    );
    let mut state = State::from_records(state.to_records()).expect("it is kept");
    assert_eq!((state.cluster().admitted_by(NodeId(1)), state.cluster().admitted_by(NodeId(2))), (None, Some(maker)));
    // The token ends, and who made it is known for as long as its server is one.
    for _ in 0..2 {
        let now = state.now().plus(MINUTE);
        assert_eq!(propose(&mut state, now, Command::RequestRemoval { node: NodeId(2) }), Outcome::Done);
    }
    assert_eq!(state.cluster().admitted_by(NodeId(2)), Some(maker));
    let expected = state.cluster().member(NodeId(2)).expect("it is one").modified;
    assert_eq!(propose(&mut state, START, Command::RemoveServer { node: NodeId(2), expected }), Outcome::Done);
    assert_eq!(
        state
            .to_records()
            .filter(|it| matches!(it, StateRecord::JoinTokenBy(..) | StateRecord::AdmittedBy(..)))
            .count(),
        0
    );
}

#[test]
fn where_eight_roots_drain_one_without_leaves_makes_room_for_the_next() {
    let mut state = issuing();
    raise(&mut state);
    for number in 0..RETIRED_MAX {
        rotate_to(&mut state, &format!("root {}", number + 2), &format!("issuer {number}"));
        let later = state.now().plus(MINUTE);
        propose(&mut state, later, Command::SetHalt { halted: false });
    }
    let second = AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit("b") };
    let end = state.now().plus(DAY);
    for command in [Command::CreateJoinToken(join_token("b", end)), Command::AdmitServer(Box::new(second))] {
        let now = state.now();
        assert!(!matches!(propose(&mut state, now, command), Outcome::Rejected(_)));
    }
    let active = format!("root {}", RETIRED_MAX + 1);
    let request = Command::RequestIssuer(issuer_request(2, &active, "issuer of b"));
    let proposals = vec![Proposal { proposer: NodeId(2), command: request }];
    state.apply(state.index() + 1, &Entry { stamp: state.now(), proposals });
    let signed = SignedIssuer { certificate: der("issuer of b"), ..signed_issuer(2, state.index(), START) };
    done(&mut state, Command::RecordIssuer(signed));
    done(&mut state, Command::ReportCompromise { datacenter: name("dc1"), node: NodeId(2), reason: "stolen".into() });
    let oldest = key_id("root 1");
    let mut steps = Vec::new();
    while steps.len() < 10 + RETIRED_MAX {
        let response = next(&state);
        steps.push(response.clone());
        let reason = "stolen".to_owned();
        let command = match response {
            CompromiseStep::RevokeIssuer(issuer) => Command::RevokeIssuer { issuer, reason, is_forced: true },
            CompromiseStep::Remove(node) => Command::RequestRemoval { node },
            CompromiseStep::Wait(CompromiseBlocker::Removal) => {
                let expected = state.cluster().member(NodeId(2)).expect("it is one").modified;
                Command::RemoveServer { node: NodeId(2), expected }
            }
            CompromiseStep::ReplaceServerRoot => {
                let recovery = Some("age1recovery".into());
                let sealed = SealedKey { ciphertext: der("sealed"), slots: state.cluster().sealing_slots(), recovery };
                let root = Box::new(new_root("the next server CA", START, Some(sealed)));
                let expected_active = state.roots().server().active().expect("there is one").material.id;
                Command::ReplaceServerRoot { expected_active, root }
            }
            CompromiseStep::Taint(root) => Command::TaintRoot { root, reason },
            CompromiseStep::EvictRetiredRoot(root) => Command::RevokeRoot { root, reason, is_forced: false },
            _ => break,
        };
        let now = state.now().plus(Duration::from_millis(1));
        assert_eq!(propose(&mut state, now, command), Outcome::Done);
    }
    assert_eq!(
        steps[steps.len() - 2..],
        [CompromiseStep::EvictRetiredRoot(oldest), CompromiseStep::Rotate],
        "{steps:?}"
    );
}
