//! Every table is bounded, and a rejection names the limit. One server cannot use up another's share.

use std::time::Duration;

use carrack_authority::{
    Command, Entry, Outcome, Proposal, Rejection, State,
    cluster::member::{AdmitServer, JOIN_TOKENS_MAX, JoinToken, MEMBERS_MAX, REMOVED_MEMBERS_MAX},
    command::Bootstrap,
    federation::SERVER_ROOTS_BYTES_MAX,
    id::{NodeId, Revision},
    issuance::{
        Issuance,
        issuer::{ISSUERS_PER_SERVER_MAX, SignedIssuer},
    },
    key::Der,
    roots::{
        root::{Ca, NewRoot},
        rotation::{RootSource, RotationRequest},
    },
};

use crate::world::*;

fn limit_of(outcome: Outcome) -> (String, u64) {
    match outcome.into_result() {
        Err(Rejection::LimitReached { what, limit }) => (what, limit),
        other => panic!("{other:?}"),
    }
}

fn token(number: usize) -> JoinToken {
    JoinToken { secret: digest(&format!("join {number}")), ..join_token(&format!("s{number}"), START.plus(HOUR)) }
}

fn server(number: usize) -> AdmitServer {
    AdmitServer { secret: digest(&format!("join {number}")), ..admit(&format!("s{number}")) }
}

fn join(state: &mut State, number: usize) -> NodeId {
    propose(state, START, Command::CreateJoinToken(token(number))).into_result().unwrap();
    match propose(state, START, Command::AdmitServer(Box::new(server(number)))) {
        Outcome::Admitted { node } => node,
        other => panic!("{other:?}"),
    }
}

fn remove(state: &mut State, node: NodeId) {
    propose(state, START, Command::RequestRemoval { node }).into_result().unwrap();
    let expected = state.cluster().member(node).unwrap().modified;
    propose(state, START, Command::RemoveServer { node, expected }).into_result().unwrap();
}

#[test]
fn only_unused_join_tokens_count_toward_the_limit() {
    let mut state = issuing();
    for number in 0..100 {
        let node = join(&mut state, number);
        remove(&mut state, node);
    }

    for number in 100..100 + JOIN_TOKENS_MAX {
        propose(&mut state, START, Command::CreateJoinToken(token(number))).into_result().unwrap();
    }

    let refused = propose(&mut state, START, Command::CreateJoinToken(token(999)));
    assert_eq!(limit_of(refused), ("unused join tokens".into(), JOIN_TOKENS_MAX as u64));

    let stored = (0..1000).filter(|number| state.cluster().join_token(&token(*number).secret).is_some()).count();
    assert_eq!(stored, 2 * JOIN_TOKENS_MAX);
}

#[test]
fn servers_are_bounded() {
    let mut state = issuing();
    for number in 1..MEMBERS_MAX {
        join(&mut state, number);
    }

    propose(&mut state, START, Command::CreateJoinToken(token(99))).into_result().unwrap();
    let refused = propose(&mut state, START, Command::AdmitServer(Box::new(server(99))));
    assert_eq!(limit_of(refused), ("servers".into(), MEMBERS_MAX as u64));
}

#[test]
fn oldest_removed_servers_are_pruned_but_their_ids_are_never_reused() {
    let mut state = issuing();
    for number in 0..=REMOVED_MEMBERS_MAX {
        let node = join(&mut state, number);
        assert_eq!(node, NodeId(number as u64 + 2));
        remove(&mut state, node);
    }

    assert_eq!(state.cluster().removed_members().count(), REMOVED_MEMBERS_MAX);
    assert!(state.cluster().removed_member(NodeId(2)).is_none() && state.cluster().removed_member(NodeId(3)).is_some());
    assert_eq!(join(&mut state, REMOVED_MEMBERS_MAX + 1), NodeId(REMOVED_MEMBERS_MAX as u64 + 3));
}

#[test]
fn server_ca_roots_are_limited_to_the_size_that_other_datacenters_accept() {
    let root = |label: &str, bytes: usize| NewRoot {
        certificate: Der::from(vec![7; bytes]),
        ..new_root(label, START.minus(HOUR), Some(sealed(&[(1, "a")])))
    };
    let limit = ("bytes in a datacenter's server CA roots".to_owned(), SERVER_ROOTS_BYTES_MAX as u64);

    let oversized = Bootstrap { server_root: root("server root", SERVER_ROOTS_BYTES_MAX + 1), ..bootstrap() };
    let refused = propose(&mut State::default(), START, Command::Bootstrap(Box::new(oversized)));
    assert_eq!(limit_of(refused), limit);

    let mut state = issuing();
    let used_bytes: usize =
        state.roots().server().bundle().iter().map(|root| root.material.certificate.as_bytes().len()).sum();
    let free_bytes = SERVER_ROOTS_BYTES_MAX - used_bytes;
    let publish = |ca: Ca, root: NewRoot| Command::PublishRoot { ca, root };

    let refused = propose(&mut state, START, publish(Ca::Server, root("server root 2", free_bytes + 1)));
    assert_eq!(limit_of(refused), limit);

    let source = RootSource::Supplied(Box::new(root("root 2", free_bytes + 1)));
    let rotation = Command::StartRotation(Box::new(RotationRequest { source, ..rotation_from("root 1") }));
    assert_eq!(propose(&mut state, START, rotation), Outcome::Done, "the limit does not apply to mesh roots");
    assert_eq!(propose(&mut state, START, publish(Ca::Server, root("server root 2", free_bytes))), Outcome::Done);
}

#[test]
fn issuer_limit_applies_per_server() {
    let mut state = issuing();
    let other = join(&mut state, 1);
    for number in 1..ISSUERS_PER_SERVER_MAX {
        let request = issuer_request(1, "root 1", &format!("issuer {number}"));
        propose(&mut state, START, Command::RequestIssuer(request)).into_result().unwrap();
        let certificate = der(&format!("certificate {number}"));
        let signed = SignedIssuer { certificate, ..signed_issuer(1, state.index(), START) };
        propose(&mut state, START, Command::RecordIssuer(signed)).into_result().unwrap();
    }

    let refused = propose(&mut state, START, Command::RequestIssuer(issuer_request(1, "root 1", "one more")));
    assert_eq!(limit_of(refused), ("unexpired issuers of one server".into(), ISSUERS_PER_SERVER_MAX as u64));

    let request = Command::RequestIssuer(issuer_request(other.0, "root 1", "other"));
    let entry = Entry { stamp: START, proposals: vec![Proposal { proposer: other, command: request }] };
    assert_eq!(state.apply(state.index() + 1, &entry).outcomes, [Outcome::Done]);
}

/// Leaves that expire together are pruned over several log entries, which bounds the work per entry.
#[test]
fn mass_expiry_of_leaves_is_spread_over_several_entries() {
    let mut state = issuing();
    let record = |number: u64| Command::RecordIssuance(issuance(number, &format!("service-{}", number % 10), START));
    let proposals = (0..10_000).map(|number| Proposal { proposer: NodeId(1), command: record(number) }).collect();
    state.apply(state.index() + 1, &Entry { stamp: START, proposals });
    assert_eq!(state.issuance().log().unexpired(), 10_000);

    let expiry = START.plus(DAY + Duration::from_secs(1));
    let mut remaining = Vec::new();
    while state.issuance().log().unexpired() > 0 {
        let before = state.clone();
        state.apply(state.index() + 1, &Entry { stamp: expiry, proposals: Vec::new() });
        remaining.push(state.issuance().log().unexpired());
        assert!(
            before.issuance().log().unexpired() > state.issuance().log().unexpired(),
            "the earlier clone is unchanged"
        );
    }

    assert!(remaining.len() == 3 && remaining[0] > 5000, "{remaining:?}");
    assert_eq!((state.issuance().log().length(), state.issuance().log().current()), (10_000, 0));

    let replayed = Issuance { deadline: expiry, ..issuance(1, "web", START) };
    assert!(matches!(propose(&mut state, expiry, Command::RecordIssuance(replayed)), Outcome::Rejected(_)));
}

/// CVE-2022-3867 (Nomad): an expired token kept working until it was garbage collected.
#[test]
fn expired_tokens_are_rejected_before_they_are_pruned() {
    let mut state = issuing();
    let expiry = START.plus(HOUR);
    let put = |number: u128| {
        let token = carrack_authority::access::acl::Token {
            policies: management_token().policies,
            expires_at: Some(expiry),
            ..crate::world::token(number)
        };
        Proposal { proposer: NodeId(1), command: Command::PutToken { expected: Revision(0), token } }
    };
    state.apply(state.index() + 1, &Entry { stamp: START, proposals: (10..10_010).map(put).collect() });

    let leaf = |number: u64| {
        let grant = carrack_authority::issuance::Grant::Token(accessor(u128::from(number)));
        Command::RecordIssuance(Issuance { grant: grant.into(), ..issuance(number, "web", expiry) })
    };
    let proposals = (10..10_010).map(|number| Proposal { proposer: NodeId(1), command: leaf(number) }).collect();
    let applied = state.apply(state.index() + 1, &Entry { stamp: expiry, proposals });

    assert!(
        applied.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Rejected(Rejection::GrantRefused { .. })))
    );
    assert!(state.access().acl().token_count() > 5000);

    (0..2).for_each(|_| drop(propose(&mut state, expiry, Command::SetHalt { halted: false })));
    assert_eq!(state.access().acl().token_count(), 1);
}
