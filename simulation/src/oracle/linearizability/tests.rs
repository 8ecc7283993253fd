//! Tests for `oracle::linearizability`.

use super::*;
use crate::oracle::{
    correct_register::{Event, HistoryParameters, key, operations, run},
    history::{Action, CasPrecondition, Invocation, ObservedValue, RegisterResponse, Revision},
};

/// A builder for an explicit history of one register.
#[derive(Default)]
struct HistoryBuilder(History);

impl HistoryBuilder {
    fn begin(&mut self, client: &str, action: Action, at: u64) -> Invocation {
        self.0.begin(&client.into(), &key(), action, at)
    }

    fn end(&mut self, begun: &Invocation, outcome: Outcome, at: u64) {
        self.0.finish(begun.id, outcome, at).unwrap();
    }

    /// Appends an operation that overlaps no other.
    fn then(&mut self, client: &str, action: Action, outcome: Outcome) -> &mut Self {
        let at = self.0.count() as u64 * 10;
        let begun = self.begin(client, action, at);
        self.end(&begun, outcome, at + 5);
        self
    }

    fn check(&self) -> Result<(), LinearizabilityFailure> {
        check(&self.0)
    }
}

const DONE: Outcome = Outcome::Ok(RegisterResponse::Done { revision: None });
const CONFLICT: Outcome = Outcome::Ok(RegisterResponse::Conflict);
const ABSENT: Outcome = Outcome::Ok(RegisterResponse::Read(None));

fn found(value: u64) -> Outcome {
    Outcome::Ok(RegisterResponse::Read(Some(ObservedValue { value: Value(value), revision: None })))
}

fn found_at(value: u64, revision: u64) -> Outcome {
    Outcome::Ok(RegisterResponse::Read(Some(ObservedValue { value: Value(value), revision: Some(Revision(revision)) })))
}

fn write(value: u64) -> Action {
    Action::Write(Value(value))
}

fn replace(expected: u64, new: u64) -> Action {
    Action::CompareAndSet { expected: CasPrecondition::Value(Value(expected)), new: Value(new) }
}

fn counterexample(history: &HistoryBuilder) -> Counterexample {
    match history.check() {
        Err(LinearizabilityFailure::NotLinearizable(counterexample)) => *counterexample,
        other => panic!("expected a non-linearizable history, got {other:?}"),
    }
}

#[test]
fn a_valid_sequential_history_passes() {
    let mut history = HistoryBuilder::default();
    history.then("a", Action::Read, ABSENT).then("a", write(1), DONE).then("b", Action::Read, found(1));
    history.then("b", replace(1, 2), DONE).then("a", replace(1, 3), CONFLICT).then("a", Action::Read, found(2));
    history.then("b", Action::Delete, DONE).then("a", Action::Read, ABSENT).then("a", Action::Delete, DONE);
    let create = Action::CompareAndSet { expected: CasPrecondition::Absent, new: Value(4) };
    history.then("a", create, DONE).then("b", Action::Read, found(4));

    assert_eq!(history.check(), Ok(()));
}

#[test]
fn a_counterexample_shows_the_longest_prefix_and_the_stuck_operations() {
    let mut history = HistoryBuilder::default();
    history.then("a", write(1), DONE).then("a", write(2), DONE).then("b", Action::Read, found(1));

    let counterexample = counterexample(&history);
    assert_eq!((counterexample.prefix.len(), counterexample.register), (2, Some(Value(2))));
    assert_eq!(counterexample.stuck.len(), 1);

    let text = counterexample.to_string();
    assert!(text.starts_with("register is not linearizable; the longest possible order has 2 operations:"), "{text}");
    assert!(text.contains("holds v2") && text.ends_with("b: read of register: v1"), "{text}");
}

#[test]
fn a_lost_update_a_phantom_and_a_resurrected_value_fail() {
    let mut lost = HistoryBuilder::default();
    lost.then("a", write(1), DONE).then("a", replace(1, 2), DONE).then("b", replace(1, 3), DONE);

    let mut phantom = HistoryBuilder::default();
    phantom.then("a", write(1), DONE).then("b", Action::Read, found(9));

    let mut resurrected = HistoryBuilder::default();
    resurrected.then("a", write(1), DONE).then("a", Action::Delete, DONE).then("b", Action::Read, found(1));

    let mut vanished = HistoryBuilder::default();
    vanished.then("a", write(1), DONE).then("b", Action::Read, ABSENT);

    let mut refused = HistoryBuilder::default();
    refused.then("a", write(1), Outcome::Refused).then("b", Action::Read, found(1));

    let mut spurious_conflict = HistoryBuilder::default();
    spurious_conflict.then("a", write(1), DONE).then("b", replace(1, 2), CONFLICT);

    for history in [lost, phantom, resurrected, vanished, refused, spurious_conflict] {
        counterexample(&history);
    }
}

#[test]
fn concurrent_compare_and_sets_from_one_revision_cannot_both_succeed() {
    let mut history = HistoryBuilder::default();
    history.then("a", write(1), Outcome::Ok(RegisterResponse::Done { revision: Some(Revision(7)) }));

    let replace = |new| Action::CompareAndSet { expected: CasPrecondition::Revision(Revision(7)), new: Value(new) };
    let first = history.begin("a", replace(2), 20);
    let second = history.begin("b", replace(3), 20);
    history.end(&first, DONE, 30);
    let one = HistoryBuilder(history.0.clone());
    history.end(&second, DONE, 30);

    assert_eq!(one.check(), Ok(()));
    assert_eq!(counterexample(&history).stuck.len(), 1);
}

#[test]
fn overlapping_operations_may_have_happened_in_either_order() {
    for seen in [1, 2] {
        let mut history = HistoryBuilder::default();
        let first = history.begin("a", write(1), 0);
        let second = history.begin("b", write(2), 5);
        let early = history.begin("c", Action::Read, 6);
        history.end(&early, ABSENT, 7);
        history.end(&first, DONE, 10);
        history.end(&second, DONE, 11);

        let late = history.begin("c", Action::Read, 20);
        history.end(&late, found(seen), 21);
        assert_eq!(history.check(), Ok(()));
    }
}

#[test]
fn an_unknown_write_takes_effect_at_most_once_after_it_starts() {
    let unknown = Outcome::Unknown;
    let mut late = HistoryBuilder::default();
    late.then("a", write(1), unknown).then("b", Action::Read, ABSENT).then("b", write(2), DONE);
    late.then("b", Action::Read, found(2)).then("b", Action::Read, found(1)).then("b", replace(1, 3), DONE);
    assert_eq!(late.check(), Ok(()));
    late.then("b", Action::Read, found(1));
    assert_eq!(counterexample(&late).stuck.len(), 1);

    let mut early = HistoryBuilder::default();
    early.then("b", Action::Read, found(1)).then("a", write(1), unknown);
    counterexample(&early);

    let mut never = HistoryBuilder::default();
    never.then("a", write(1), unknown).then("a", Action::Delete, unknown).then("a", replace(5, 6), unknown);
    never.then("b", Action::Read, ABSENT).then("b", Action::Read, ABSENT);
    assert_eq!(never.check(), Ok(()));
}

#[test]
fn unknown_operations_can_be_chained() {
    let mut history = HistoryBuilder::default();
    history.then("a", write(1), Outcome::Unknown).then("a", replace(1, 2), Outcome::Unknown);
    history.then("a", replace(2, 3), Outcome::Unknown).then("b", Action::Read, ABSENT);
    let mut broken = HistoryBuilder(history.0.clone());
    history.then("b", Action::Read, found(3)).then("b", replace(3, 4), DONE);
    assert_eq!(history.check(), Ok(()));

    broken.then("b", Action::Read, found(3)).then("b", Action::Read, found(1));
    counterexample(&broken);
}

#[test]
fn a_conflict_can_be_explained_by_an_unknown_operation_once() {
    let create = |new| Action::CompareAndSet { expected: CasPrecondition::Absent, new: Value(new) };
    let mut history = HistoryBuilder::default();
    history.then("a", write(1), Outcome::Unknown).then("b", create(2), CONFLICT);
    assert_eq!(history.check(), Ok(()));

    history.then("b", Action::Delete, DONE).then("b", create(3), CONFLICT);
    counterexample(&history);
}

#[test]
fn an_unseen_revision_matches_only_values_without_a_known_revision() {
    let replace = Action::CompareAndSet { expected: CasPrecondition::Revision(Revision(8)), new: Value(5) };
    let mut possible = HistoryBuilder::default();
    possible.then("a", write(1), Outcome::Unknown).then("b", replace, DONE);
    assert_eq!(possible.check(), Ok(()));

    let mut impossible = HistoryBuilder::default();
    impossible.then("a", write(1), DONE).then("a", Action::Read, found_at(1, 7)).then("b", replace, DONE);
    counterexample(&impossible);
}

#[test]
fn a_stale_read_may_be_stale() {
    let mut history = HistoryBuilder::default();
    history.then("a", write(1), DONE).then("a", write(2), DONE).then("b", Action::StaleRead, found(1));
    assert_eq!(history.check(), Ok(()));
}

#[test]
fn a_mismatched_response_fails() {
    let mut history = HistoryBuilder::default();
    history.then("a", write(1), CONFLICT);
    assert!(matches!(history.check(), Err(LinearizabilityFailure::MismatchedResponse(_))));
}

#[test]
fn too_many_operations_without_a_quiescent_point_fail() {
    let history = |is_unknown: bool| {
        let mut history = HistoryBuilder::default();
        history.then("a", Action::Delete, if is_unknown { Outcome::Unknown } else { DONE });
        for _ in 0..STRETCH_OPERATIONS_MAX {
            history.then("a", Action::Read, ABSENT);
        }
        history.check()
    };

    assert_eq!(history(false), Ok(()));
    assert_eq!(
        history(true),
        Err(LinearizabilityFailure::TooLong { key: key(), operations: STRETCH_OPERATIONS_MAX + 1 })
    );
}

/// Derives the parameters of a random history from its seed.
fn parameters(seed: u64, operations: usize) -> HistoryParameters {
    HistoryParameters {
        clients: 1 + usize::try_from(seed % 12).unwrap(),
        operations,
        unknown_percent: [0, 5, 30][usize::try_from(seed / 4 % 3).unwrap()],
        has_compare_and_set: seed.is_multiple_of(2),
        has_revisions: (seed / 2).is_multiple_of(2),
    }
}

#[test]
fn generated_linearizable_histories_pass() {
    for seed in 0..150 {
        let events = run(seed, parameters(seed, 300));
        assert_eq!(check_key(&key(), &operations(&events)), Ok(()), "seed {seed}");
    }
}

#[test]
fn two_thousand_operations_of_twelve_clients_pass() {
    for seed in [11, 23, 47, 59, 83, 95] {
        for has_compare_and_set in [false, true] {
            let parameters = HistoryParameters { clients: 12, has_compare_and_set, ..parameters(seed, 2_000) };
            assert_eq!(check_key(&key(), &operations(&run(seed, parameters))), Ok(()), "seed {seed}");
        }
    }
}

/// Changes one read to return a value that was overwritten before the read started. Returns `None` if the history has
/// no suitable read.
pub(in crate::oracle) fn with_a_stale_read(events: &[Event]) -> Option<Vec<Event>> {
    let operations = operations(events);
    let done = |operation: &&Operation| matches!(operation.outcome, Outcome::Ok(RegisterResponse::Done { .. }));
    let reads = operations.iter().rev().skip(operations.len() / 4);

    for read in reads.filter(|read| matches!(read.outcome, Outcome::Ok(RegisterResponse::Read(_)))) {
        let replaced_by = operations.iter().rev().filter(done).find(|newer| newer.precedes(&read.begun));
        let Some(newer) = replaced_by else { continue };
        let is_older = |older: &&Operation| older.precedes(&newer.begun) && older.begun.action.value().is_some();
        let Some(older) = operations.iter().rev().filter(done).find(is_older) else { continue };

        let Outcome::Ok(RegisterResponse::Done { revision }) = older.outcome else { continue };
        let value = older.begun.action.value()?;
        let outcome = Outcome::Ok(RegisterResponse::Read(Some(ObservedValue { value, revision })));
        let change = |event: &Event| match event {
            Event::End(operation) if operation == read => Event::End(Operation { outcome, ..operation.clone() }),
            event => event.clone(),
        };
        return Some(events.iter().map(change).collect());
    }
    None
}

#[test]
fn a_read_of_a_replaced_value_never_passes() {
    let mut changed_count = 0;
    for seed in 0..150 {
        let Some(changed) = with_a_stale_read(&run(seed, parameters(seed, 300))) else { continue };
        changed_count += 1;
        let failure = check_key(&key(), &operations(&changed)).unwrap_err();
        assert!(matches!(failure, LinearizabilityFailure::NotLinearizable(_)), "seed {seed}: {failure}");
    }

    assert!(changed_count > 140, "expected more than 140 histories with a stale read, got {changed_count}");
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_failure_of_a_long_history_is_found_before_the_limit() {
    for seed in [11, 23, 47, 59] {
        for has_compare_and_set in [false, true] {
            let parameters = HistoryParameters { clients: 12, has_compare_and_set, ..parameters(seed, 2_000) };
            let changed = with_a_stale_read(&run(seed, parameters)).unwrap();
            let failure = check_key(&key(), &operations(&changed)).unwrap_err();
            assert!(matches!(failure, LinearizabilityFailure::NotLinearizable(_)), "seed {seed}: {failure}");
        }
    }
}
