//! Models the operations on one register as steps, each with a precondition and a resulting state.

use std::collections::{BTreeMap, BTreeSet};

use crate::oracle::history::{
    Action, CasPrecondition, Moment, ObservedValue, Operation, Outcome, RegisterResponse, Revision, Value,
};

/// The state of the register: empty, a value that no request or response refers to, or one of the referenced values.
pub(super) type State = usize;
/// The register is empty.
pub(super) const ABSENT: State = 0;
/// Any value that no read or precondition refers to. All such values are interchangeable.
pub(super) const UNREFERENCED: State = 1;

/// The register state that a step requires in order to produce its observed result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepPrecondition {
    /// The step is valid in any state.
    Anything,
    /// The step requires this state.
    Exactly(State),
    /// The step requires any state except this one.
    OtherThan(State),
    /// The step expects a revision that appears in no response, so it requires a value whose revision is not known.
    UnseenRevision,
}

/// One operation in the linearizability search.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The operation's index in the history.
    pub(super) operation: usize,
    /// The operation's start time.
    pub(super) begin: Moment,
    /// The operation's end time. If the outcome is known, the step took effect before this time.
    pub(super) end: Moment,
    pub(super) precondition: StepPrecondition,
    /// The state after the step, or `None` if the step does not change the register.
    pub(super) new_state: Option<State>,
}

/// The input of the linearizability search: all steps on one register.
pub(super) struct SearchProblem {
    /// The steps with a known outcome, sorted by start time. All of them must be linearized.
    pub(super) known: Vec<Step>,
    /// The steps with an unknown outcome, sorted by start time. Each of them is optional.
    pub(super) unknown: Vec<Step>,
    /// Whether any step has a precondition that several register states can satisfy. If so, even writing a value that
    /// no other operation refers to can affect the result.
    pub(super) has_inexact_preconditions: bool,
    /// Whether any step expects a revision that appears in no response.
    pub(super) has_unseen_revisions: bool,
    unseen: BTreeSet<State>,
}

impl SearchProblem {
    /// Converts operations to steps. Returns the first operation whose response does not match its request as an error.
    pub(super) fn new(operations: &[Operation]) -> Result<Self, &Operation> {
        let index = ValueIndex::new(operations);
        let has_unseen_revisions = index.has_unseen;
        let unseen = index.unseen();
        let mut problem = Self {
            known: vec![],
            unknown: vec![],
            has_inexact_preconditions: has_unseen_revisions,
            has_unseen_revisions,
            unseen,
        };

        for (position, operation) in operations.iter().enumerate() {
            let Some((precondition, new_state)) =
                index.transition(operation).map_err(|MismatchedResponse| operation)?
            else {
                continue;
            };

            let begin = operation.begun.begin;
            let end = operation.end;
            let step = Step { operation: position, begin, end, precondition, new_state };
            problem.has_inexact_preconditions |= matches!(precondition, StepPrecondition::OtherThan(_));
            let steps = if operation.outcome == Outcome::Unknown { &mut problem.unknown } else { &mut problem.known };
            steps.push(step);
        }

        problem.known.sort_by_key(|step| step.begin);
        problem.unknown.sort_by_key(|step| step.begin);
        Ok(problem)
    }

    /// Returns whether `state` satisfies `precondition`.
    pub(super) fn is_met(&self, precondition: StepPrecondition, state: State) -> bool {
        match precondition {
            StepPrecondition::Anything => true,
            StepPrecondition::Exactly(needed) => state == needed,
            StepPrecondition::OtherThan(excluded) => state != excluded,
            StepPrecondition::UnseenRevision => self.unseen.contains(&state),
        }
    }
}

/// Returns whether an operation modifies the register when it takes effect.
pub(super) fn has_changed(operation: &Operation) -> bool {
    !operation.begun.action.is_read() && operation.outcome != Outcome::Ok(RegisterResponse::Conflict)
}

struct MismatchedResponse;

/// The mapping from referenced values to states, and from revisions to values.
struct ValueIndex {
    states: BTreeMap<Value, State>,
    revisions: BTreeMap<Revision, Value>,
    has_unseen: bool,
}

impl ValueIndex {
    fn new(operations: &[Operation]) -> Self {
        let mut revisions = BTreeMap::new();
        for operation in operations {
            match (operation.begun.action.value(), operation.outcome) {
                (_, Outcome::Ok(RegisterResponse::Read(Some(ObservedValue { value, revision: Some(revision) }))))
                | (Some(value), Outcome::Ok(RegisterResponse::Done { revision: Some(revision) })) => {
                    revisions.insert(revision, value);
                }
                _ => {}
            }
        }

        let mut index = Self { states: BTreeMap::new(), revisions, has_unseen: false };
        for operation in operations {
            index.add_references(operation);
        }

        if index.has_unseen {
            // Any written value could have the unseen revision, so each needs its own state.
            for value in operations.iter().filter_map(|operation| operation.begun.action.value()) {
                index.assign_state(value);
            }
        }

        index
    }

    fn add_references(&mut self, operation: &Operation) {
        if let Outcome::Ok(RegisterResponse::Read(Some(observed))) = operation.outcome {
            self.assign_state(observed.value);
        }

        if let Action::CompareAndSet { expected, .. } = operation.begun.action {
            match expected {
                CasPrecondition::Absent => {}
                CasPrecondition::Value(value) => self.assign_state(value),
                CasPrecondition::Revision(revision) => match self.revisions.get(&revision).copied() {
                    Some(value) => self.assign_state(value),
                    None => self.has_unseen = true,
                },
            }
        }
    }

    fn assign_state(&mut self, value: Value) {
        let next = UNREFERENCED + 1 + self.states.len();
        self.states.entry(value).or_insert(next);
    }

    fn state(&self, value: Value) -> State {
        self.states.get(&value).copied().unwrap_or(UNREFERENCED)
    }

    fn unseen(&self) -> BTreeSet<State> {
        let seen: BTreeSet<Value> = self.revisions.values().copied().collect();
        self.states.iter().filter(|(value, _)| !seen.contains(value)).map(|(_, state)| *state).collect()
    }

    /// Returns the operation's precondition and resulting state, or `None` if the operation neither changes nor
    /// constrains the register.
    fn transition(
        &self,
        operation: &Operation,
    ) -> Result<Option<(StepPrecondition, Option<State>)>, MismatchedResponse> {
        let action = operation.begun.action;
        let outcome = operation.outcome;
        Ok(Some(match (action, outcome) {
            (_, Outcome::Refused)
            | (Action::Read | Action::StaleRead, Outcome::Unknown)
            | (Action::StaleRead, Outcome::Ok(RegisterResponse::Read(_))) => return Ok(None),
            (Action::Read, Outcome::Ok(RegisterResponse::Read(found))) => {
                (StepPrecondition::Exactly(found.map_or(ABSENT, |observed| self.state(observed.value))), None)
            }
            (Action::Write(value), Outcome::Unknown | Outcome::Ok(RegisterResponse::Done { .. })) => {
                (StepPrecondition::Anything, Some(self.state(value)))
            }
            (Action::Delete, Outcome::Unknown | Outcome::Ok(RegisterResponse::Done { .. })) => {
                (StepPrecondition::Anything, Some(ABSENT))
            }
            (
                Action::CompareAndSet { expected, new },
                Outcome::Unknown | Outcome::Ok(RegisterResponse::Done { .. }),
            ) => (
                self.expected(expected).map_or(StepPrecondition::UnseenRevision, StepPrecondition::Exactly),
                Some(self.state(new)),
            ),
            (Action::CompareAndSet { expected, .. }, Outcome::Ok(RegisterResponse::Conflict)) => {
                (self.expected(expected).map_or(StepPrecondition::Anything, StepPrecondition::OtherThan), None)
            }
            _ => return Err(MismatchedResponse),
        }))
    }

    fn expected(&self, expected: CasPrecondition) -> Option<State> {
        match expected {
            CasPrecondition::Absent => Some(ABSENT),
            CasPrecondition::Value(value) => Some(self.state(value)),
            CasPrecondition::Revision(revision) => self.revisions.get(&revision).map(|value| self.state(*value)),
        }
    }
}
