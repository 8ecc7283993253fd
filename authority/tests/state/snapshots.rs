//! Snapshot records are untrusted input. Invalid records cause a specific error, and valid ones restore the same state.

use std::sync::Arc;

use carrack_authority::{
    Command, State,
    access::{acl::Token, intention::Action},
    id::{Digest, NodeId, Revision},
    issuance::{BadIssuance, IssuanceRecord},
    roots::root::{Ca, Root, RootPhase},
    state::{InvalidSnapshot, StateHead, StateRecord},
};
use proptest::prelude::*;

use crate::world::*;

/// Returns a state with records in every table.
fn full() -> State {
    let mut state = issuing();
    let commands = [
        Command::CreateJoinToken(join_token("b", START.plus(HOUR))),
        Command::AdmitServer(Box::new(admit("b"))),
        Command::CreateJoinToken(join_token("c", START.plus(HOUR))),
        Command::AdmitServer(Box::new(admit("c"))),
        Command::RequestRemoval { node: NodeId(3) },
        Command::RemoveServer { node: NodeId(3), expected: Revision(11) },
        Command::PutPolicy { expected: Revision(0), policy: policy(1) },
        Command::PutToken { expected: Revision(0), token: Token { policies: vec![policy_id(1)], ..token(5) } },
        Command::RequestIssuer(issuer_request(1, "root 1", "issuer 2")),
        put_intention(0, intention("web", "db", Action::Allow)),
        put_intention(0, intention("*", "*", Action::Deny)),
        put_intention(0, intention("web", "gone", Action::Deny)),
        Command::DeleteIntention { destination: party("gone"), source: party("web") },
    ];
    for command in commands {
        propose(&mut state, START, command).into_result().unwrap();
    }

    for number in 0..40 {
        let service = format!("service-{}", number % 7);
        propose(&mut state, START, Command::RecordIssuance(issuance(number, &service, START))).into_result().unwrap();
    }

    state
}

fn records() -> Vec<StateRecord> {
    full().to_records().collect()
}

fn error_of(records: Vec<StateRecord>) -> InvalidSnapshot {
    State::from_records(records).map(|state| state.index()).unwrap_err()
}

/// Applies `edit` to every record, and returns the error from restoring them.
fn error_after(mut edit: impl FnMut(&mut StateRecord)) -> InvalidSnapshot {
    let mut records = records();
    records.iter_mut().for_each(&mut edit);
    error_of(records)
}

fn error_after_issuance(sequence: u64, edit: impl Fn(&mut IssuanceRecord)) -> BadIssuance {
    let error = error_after(|record| match record {
        StateRecord::Issuance(record) if record.sequence == sequence => edit(record),
        _ => {}
    });
    let InvalidSnapshot::Issuance(error) = error else { panic!("{error}") };
    error
}

#[test]
fn restored_state_equals_the_original_and_applies_commands_identically() {
    let mut state = full();
    let mut restored = State::from_records(records()).unwrap();
    assert_eq!(restored.to_records().collect::<Vec<_>>(), records());

    for number in 30..60 {
        let command = Command::RecordIssuance(issuance(number, "service-3", START.plus(HOUR)));
        let outcome = propose(&mut state, START.plus(HOUR), command.clone());
        assert_eq!(outcome, propose(&mut restored, START.plus(HOUR), command));
    }

    for stamp in [START.plus(DAY), START.plus(DAY + HOUR), START.plus(DAY * 400)] {
        propose(&mut state, stamp, Command::SetHalt { halted: false });
        propose(&mut restored, stamp, Command::SetHalt { halted: false });
        assert_eq!(restored.to_records().collect::<Vec<_>>(), state.to_records().collect::<Vec<_>>());
    }
    assert_eq!((state.issuance().log().unexpired(), state.issuance().log().current()), (0, 0));
}

#[test]
fn empty_state_is_restored() {
    let state = State::default();
    assert_eq!(State::from_records(state.to_records()).unwrap().to_records().count(), 1);
}

#[test]
fn snapshot_must_start_with_exactly_one_head() {
    assert_eq!(error_of(Vec::new()), InvalidSnapshot::NoHead);
    assert_eq!(error_of(records().split_off(1)), InvalidSnapshot::NoHead);

    let mut twice = records();
    twice.push(twice[0].clone());
    assert_eq!(error_of(twice), InvalidSnapshot::SecondHead);
}

#[test]
fn duplicate_record_is_rejected() {
    for position in 1..records().len() {
        let mut doubled = records();
        doubled.push(doubled[position].clone());

        let error = error_of(doubled);
        let is_expected = match &error {
            InvalidSnapshot::Duplicate { .. } | InvalidSnapshot::Issuance(BadIssuance::OutOfOrder { .. }) => true,
            InvalidSnapshot::Contradiction { what, .. } => what.starts_with("root"),
            _ => false,
        };
        assert!(is_expected, "{position}: {error}");
    }
}

#[test]
fn head_with_an_exhausted_counter_is_rejected() {
    let edits: [fn(&mut StateHead); 4] = [
        |head| head.next_node = NodeId(u64::MAX),
        |head| head.mesh_activation = u64::MAX,
        |head| head.server_activation = u64::MAX,
        |head| head.issuance_length = u64::MAX,
    ];

    for edit in edits {
        let error = error_after(|record| {
            if let StateRecord::Head(head) = record {
                edit(head)
            }
        });
        assert!(matches!(error, InvalidSnapshot::Contradiction { .. }), "{error}");
    }
}

#[test]
fn snapshot_that_allows_server_id_reuse_is_rejected() {
    let error = error_after(|record| {
        if let StateRecord::Head(head) = record {
            head.next_node = NodeId(3)
        }
    });
    assert_eq!(
        error.to_string(),
        "server 3 is inconsistent with the rest of the snapshot: the server ID is out of range, \
         because the next ID to assign is 3"
    );

    let error = error_after(|record| {
        if let StateRecord::RemovedMember(removed) = record {
            removed.node = NodeId(2);
        }
    });
    assert_eq!(
        error.to_string(),
        "the removed server 2 is inconsistent with the rest of the snapshot: the server is also listed as a current \
         member"
    );
}

#[test]
fn two_active_roots_are_refused() {
    let mut records = records();
    let root = full().roots().mesh().active().cloned().unwrap();
    let mut second = Root::clone(&root);
    second.material.id = key_id("x");
    records.push(StateRecord::Root(Ca::Mesh, Arc::new(second)));
    assert!(error_of(records).to_string().ends_with("rest of the snapshot: another root is also in the active phase"));

    let error = error_after(|record| {
        if let StateRecord::Root(Ca::Mesh, root) = record {
            Arc::make_mut(root).activation = 9;
        }
    });
    assert!(
        error
            .to_string()
            .ends_with("snapshot: the root's activation number 9 is higher than the latest activation number 1")
    );
    assert_eq!(root.phase, RootPhase::Active);
}

#[test]
fn records_without_a_datacenter_are_refused() {
    let records: Vec<_> = records().into_iter().filter(|record| !matches!(record, StateRecord::Cluster(_))).collect();
    assert_eq!(
        error_of(records).to_string(),
        "a missing datacenter record is inconsistent with the rest of the snapshot: the snapshot contains other \
         records, which require a datacenter record"
    );
}

#[test]
fn a_changed_issuance_breaks_the_chain() {
    let broken = |error| matches!(error, BadIssuance::BrokenChain { .. });
    assert!(broken(error_after_issuance(1, |record| record.issuance.certificate = digest("x"))));
    assert!(broken(error_after_issuance(7, |record| record.issuance.holder = issuance(1, "x", START).holder)));
    assert!(broken(error_after_issuance(2, |record| record.issuance.serial = issuance(0, "x", START).serial)));
    assert!(broken(error_after_issuance(7, |record| record.index += 1)));
    assert!(broken(error_after_issuance(7, |record| record.recorded_at = START.plus(HOUR))));
    assert!(broken(error_after_issuance(7, |record| record.hash = Digest([7; 32]))));
    assert!(broken(error_after_issuance(40, |record| record.hash = Digest([7; 32]))));

    let error = error_after(|record| {
        if let StateRecord::Head(head) = record {
            head.issuance_head = Digest([7; 32])
        }
    });
    assert!(matches!(error, InvalidSnapshot::Issuance(BadIssuance::BrokenChain { sequence: 40, .. })));
}

/// The chain is verified in parts, whose boundaries must leave no link unchecked.
#[test]
fn the_first_changed_issuance_is_reported_at_every_position() {
    for first in 1..=40 {
        let error = error_after(|record| {
            if let StateRecord::Issuance(record) = record
                && record.sequence >= first
            {
                record.index += 1;
            }
        });
        assert!(
            matches!(error, InvalidSnapshot::Issuance(BadIssuance::BrokenChain { sequence, .. }) if sequence == first),
            "{first}: {error}"
        );
    }
}

#[test]
fn inconsistent_issuance_records_cause_specific_errors() {
    let error = error_after(|record| {
        if let StateRecord::Head(head) = record {
            head.issuance_length = 39
        }
    });
    assert!(matches!(error, InvalidSnapshot::Issuance(_)), "{error}");

    for (by, sequence) in [(1, 1), (0, 5), (41, 5), (4, 5)] {
        let error = error_after_issuance(sequence, |record| record.superseded_by = Some(by));
        assert_eq!(error, BadIssuance::BadSuccession { sequence, other: by });
    }

    // Records 33 and 40 belong to the same service, so they cannot both be current.
    let error = error_after_issuance(33, |record| record.superseded_by = None);
    assert_eq!(error, BadIssuance::BadSuccession { sequence: 40, other: 33 });
}

proptest! {
    #[test]
    fn missing_duplicated_or_reordered_records_never_panic(
        moves in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), 0..3), 1..6),
    ) {
        let mut records = records();
        for (from, to, operation) in moves {
            let from = from.index(records.len());
            let to = to.index(records.len());
            match operation {
                0 => drop(records.remove(from)),
                1 => records.insert(to, records[from].clone()),
                _ => records.swap(from, to),
            }
        }

        if let Ok(state) = State::from_records(records) {
            let again = State::from_records(state.to_records()).unwrap();
            prop_assert_eq!(again.to_records().collect::<Vec<_>>(), state.to_records().collect::<Vec<_>>());
        }
    }
}
