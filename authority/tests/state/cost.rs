//! The memory that a record uses, and the amount of state that a write copies while a snapshot holds the previous
//! version. These tests count sizes and copies. The `leaves` and `intentions` benchmarks measure time.

use std::{collections::BTreeSet, ptr, sync::Arc};

use carrack_authority::{
    Command, Outcome, State,
    access::intention::Action,
    command::{Entry, Proposal},
    id::NodeId,
    issuance::{Grant, ISSUANCES_PER_TOKEN_MAX, Issuance, IssuanceRecord},
};

use crate::world::{START, accessor, intention, issuance, issuing, party, propose, put_intention, raise, serial};

const RECORDS: u64 = 5000;
const SOURCES: usize = 10_000;
/// Two pages of the issuance log, or a few nodes of a persistent map.
const COPIES_PER_WRITE_MAX: usize = 64;

fn record(state: &mut State, number: u64, service: u64) {
    let issuance = issuance(number, &format!("service-{service}"), START);
    let outcome = propose(state, START, Command::RecordIssuance(issuance));
    assert!(matches!(outcome, Outcome::Recorded { .. }), "{outcome:?}");
}

/// Each service has one holder, which renews its certificate in turn with the others.
fn with_records(services: u64) -> State {
    let mut state = issuing();
    (0..RECORDS).for_each(|number| record(&mut state, number, number % services));
    state
}

fn records(state: &State) -> impl Iterator<Item = &IssuanceRecord> {
    (0..RECORDS).map(|number| state.issuance().log().find(&serial(number)).unwrap())
}

fn count_allocations<T>(state: &State, field: impl Fn(&Issuance) -> &Arc<T>) -> usize {
    records(state).map(|record| Arc::as_ptr(field(&record.issuance))).collect::<BTreeSet<_>>().len()
}

#[test]
fn a_record_has_at_most_256_bytes_and_shares_its_identity_holder_and_grant() {
    assert!(size_of::<IssuanceRecord>() <= 256, "{} bytes", size_of::<IssuanceRecord>());

    let state = with_records(100);
    assert_eq!(count_allocations(&state, |issuance| &issuance.identity), 100);
    assert_eq!(count_allocations(&state, |issuance| &issuance.holder), 100);
    assert_eq!(count_allocations(&state, |issuance| &issuance.grant), 1);
}

#[test]
fn a_renewal_copies_few_of_the_records_that_a_snapshot_holds() {
    let snapshot = with_records(RECORDS);
    let mut state = snapshot.clone();

    record(&mut state, RECORDS, RECORDS / 2);

    let copies = records(&snapshot).zip(records(&state)).filter(|(old, new)| !ptr::eq(*old, *new)).count();
    assert!((1..=COPIES_PER_WRITE_MAX).contains(&copies), "{copies} of {RECORDS} records were copied");
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_check_before_signing_refuses_the_same_request_as_the_state_machine() {
    let mut state = issuing();
    let template = issuance(0, "web", START);
    raise(&mut state);
    let command = |number| Command::RecordIssuance(Issuance { serial: serial(number), ..template.clone() });
    for numbers in Vec::from_iter(1..ISSUANCES_PER_TOKEN_MAX).chunks(1000) {
        let proposals = numbers.iter().map(|number| Proposal { proposer: NodeId(1), command: command(*number) });
        state.apply(state.index() + 1, &Entry { stamp: START, proposals: proposals.collect() });
    }

    assert_eq!(state.issuance().check_issuance_limits(state.cluster(), &template.grant), Ok(()));

    record(&mut state, 0, 0);
    let rejection = state.issuance().check_issuance_limits(state.cluster(), &template.grant).unwrap_err();
    assert_eq!(propose(&mut state, START, command(ISSUANCES_PER_TOKEN_MAX)), Outcome::Rejected(rejection));
    assert_eq!(state.issuance().check_issuance_limits(state.cluster(), &Arc::new(Grant::Token(accessor(2)))), Ok(()));
}

/// Consul rewrites all sources of a destination when one of them changes.
#[test]
fn a_new_intention_copies_few_of_the_10_000_sources_of_its_destination() {
    let put = |state: &mut State, source: &str| {
        assert_eq!(propose(state, START, put_intention(0, intention(source, "db", Action::Allow))), Outcome::Done);
    };
    let mut snapshot = issuing();
    (0..SOURCES).for_each(|number| put(&mut snapshot, &format!("service-{number}")));
    let rows: Vec<_> = snapshot.access().intentions().for_destination(&party("db")).collect();
    let references: Vec<usize> = rows.iter().map(|row| Arc::strong_count(row)).collect();

    let mut state = snapshot.clone();
    put(&mut state, "new");

    // Copying a map node adds a reference to each of its rows. Rewriting a row allocates a new one.
    let copies = rows.iter().zip(references).filter(|(row, before)| {
        let current = state.access().intentions().exact(&row.destination, &row.source).unwrap();
        Arc::strong_count(row) != *before || !Arc::ptr_eq(row, current)
    });
    let copies = copies.count();
    assert!((1..=COPIES_PER_WRITE_MAX).contains(&copies), "{copies} of {SOURCES} sources were copied");
}
