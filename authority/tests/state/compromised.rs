//! The response to a compromised server: the order of its steps, and its persistence.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    access::acl::AccessorId,
    cluster::member::AdmitServer,
    command::{Entry, Proposal},
    id::{FeatureLevel, NodeId},
    issuance::issuer::SignedIssuer,
    plan::compromise::{CompromiseBlocker, CompromiseStep, respond},
    roots::{root::SealedKey, rotation::RETIRED_MAX},
    state::StateRecord,
};

use crate::{
    rotations::{done, refused},
    world::*,
};

const MINUTE: Duration = Duration::from_secs(60);

fn next_step(state: &State) -> CompromiseStep {
    let server = state.revocation().compromised_servers().next().expect("no compromised server is recorded");
    respond(state, server)
}

#[test]
fn compromise_cannot_be_closed_until_the_response_is_complete() {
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
        assert_eq!(propose(&mut state, START, report.clone()), Outcome::Done, "the report is idempotent");
    }
    assert_eq!(state.revocation().compromised_servers().count(), 1);

    let request =
        Proposal { proposer: NodeId(2), command: Command::RequestIssuer(issuer_request(2, "root 1", "next")) };
    let outcomes = state.apply(state.index() + 1, &Entry { stamp: START, proposals: vec![request] }).outcomes;
    assert!(format!("{outcomes:?}").contains("an operator has revoked the server"), "{outcomes:?}");
    assert!(refused(&mut state, close.clone()).contains("the compromise is not complete yet"));

    let mut steps = Vec::new();
    loop {
        let step = next_step(&state);
        steps.push(format!("{step:?}"));
        let command = match step {
            CompromiseStep::RevokeIssuer(issuer) => {
                Command::RevokeIssuer { issuer, reason: "stolen".into(), is_forced: true }
            }
            CompromiseStep::Remove(node) => Command::RequestRemoval { node },
            CompromiseStep::Wait(CompromiseBlocker::Removal) => {
                let expected = state.cluster().member(NodeId(2)).expect("server 2 should be a member").modified;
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
        State::from_records(state.to_records())
            .expect("the snapshot should load")
            .revocation()
            .compromised_servers()
            .count(),
        1
    );
}

#[test]
fn creator_of_a_join_token_is_recorded_until_the_server_is_removed() {
    let mut state = issuing();
    let creator = AccessorId(uuid::Uuid::from_u128(7));
    let create = |server: &str| Command::CreateJoinTokenBy { token: join_token(server, START.plus(MINUTE)), creator };
    assert!(refused(&mut state, create("b")).contains("feature level"));

    raise(&mut state);
    for _ in 0..2 {
        assert_eq!(propose(&mut state, START, create("b")), Outcome::Done, "a retry succeeds");
    }
    let second = AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit("b") };
    assert_eq!(
        propose(&mut state, START, Command::AdmitServer(Box::new(second))),
        Outcome::Admitted { node: NodeId(2) }
    );

    let mut state = State::from_records(state.to_records()).expect("the snapshot should load");
    assert_eq!((state.cluster().admitted_by(NodeId(1)), state.cluster().admitted_by(NodeId(2))), (None, Some(creator)));

    // The token expires, but its creator stays on record while the server is a member.
    for _ in 0..2 {
        let now = state.now().plus(MINUTE);
        assert_eq!(propose(&mut state, now, Command::RequestRemoval { node: NodeId(2) }), Outcome::Done);
    }
    assert_eq!(state.cluster().admitted_by(NodeId(2)), Some(creator));

    let expected = state.cluster().member(NodeId(2)).expect("server 2 should be a member").modified;
    assert_eq!(propose(&mut state, START, Command::RemoveServer { node: NodeId(2), expected }), Outcome::Done);
    assert_eq!(
        state
            .to_records()
            .filter(|record| matches!(record, StateRecord::JoinTokenBy(..) | StateRecord::AdmittedBy(..)))
            .count(),
        0
    );
}

#[test]
fn response_evicts_a_root_without_leaves_when_the_retired_root_limit_is_reached() {
    let mut state = issuing();
    raise(&mut state);
    for number in 0..RETIRED_MAX {
        rotate_to(&mut state, &format!("root {}", number + 2), &format!("issuer {number}"));
        let later = state.now().plus(MINUTE);
        propose(&mut state, later, Command::SetHalt { halted: false });
    }

    let second = AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit("b") };
    let expires_at = state.now().plus(DAY);
    for command in [Command::CreateJoinToken(join_token("b", expires_at)), Command::AdmitServer(Box::new(second))] {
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
        let step = next_step(&state);
        steps.push(step.clone());

        let reason = "stolen".to_owned();
        let command = match step {
            CompromiseStep::RevokeIssuer(issuer) => Command::RevokeIssuer { issuer, reason, is_forced: true },
            CompromiseStep::Remove(node) => Command::RequestRemoval { node },
            CompromiseStep::Wait(CompromiseBlocker::Removal) => {
                let expected = state.cluster().member(NodeId(2)).expect("server 2 should be a member").modified;
                Command::RemoveServer { node: NodeId(2), expected }
            }
            CompromiseStep::ReplaceServerRoot => {
                let recovery = Some("age1recovery".into());
                let sealed = SealedKey { ciphertext: der("sealed"), slots: state.cluster().sealing_slots(), recovery };
                let root = Box::new(new_root("the next server CA", START, Some(sealed)));
                let expected_active = state.roots().server().active().expect("no active server root").material.id;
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
