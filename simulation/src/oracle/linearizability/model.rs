//! Models the operations on one register as steps, each with a precondition and a resulting state.

use std::collections::{BTreeMap, BTreeSet};

use crate::oracle::history::{
    Action, CasPrecondition, Moment, ObservedValue, Operation, Outcome, RegisterResponse, Revision, Value,
};

/// The state of the register: empty, a value that no request or response refers to, or one of the referenced values.
pub(super) type State = usize;
/// Nothing.
pub(super) const ABSENT: State = 0;
/// A value that nobody names: which of them makes no difference to anybody.
pub(super) const UNNAMED: State = 1;

/// The register state that a step requires in order to produce its observed result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepPrecondition {
    /// Any state.
    Anything,
    /// This state.
    Exactly(State),
    /// Another state than this.
    OtherThan(State),
    /// A value whose revision nobody saw: the expected revision is nobody else's.
    UnseenRevision,
}

/// One operation in the linearizability search.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// Its position among the operations.
    pub(super) operation: usize,
    /// When it began.
    pub(super) begin: Moment,
    /// When it had happened, if its outcome is known.
    pub(super) end: Moment,
    /// What it needs.
    pub(super) needs: StepPrecondition,
    /// What it leaves behind; nothing if it changes nothing.
    pub(super) gives: Option<State>,
}

/// The input of the linearizability search: all steps on one register.
pub(super) struct SearchProblem {
    /// The steps that must happen, in the order of their begins.
    pub(super) known: Vec<Step>,
    /// The steps that may happen, in the order of their begins.
    pub(super) unknown: Vec<Step>,
    /// Whether some step needs only that a value is not there, so that a value that nobody names can explain it.
    pub(super) has_vague_needs: bool,
    /// Whether some step needs a revision that nobody saw.
    pub(super) has_unseen_revisions: bool,
    unseen: BTreeSet<State>,
}

impl SearchProblem {
    /// The steps of the operations; an operation whose answer is not one to its question is answered back.
    pub(super) fn new(operations: &[Operation]) -> Result<Self, &Operation> {
        let names = ValueIndex::new(operations);
        let (has_unseen_revisions, unseen) = (names.has_unseen, names.unseen());
        let mut problem = Self {
            known: vec![],
            unknown: vec![],
            has_vague_needs: has_unseen_revisions,
            has_unseen_revisions,
            unseen,
        };
        for (position, operation) in operations.iter().enumerate() {
            let Some((needs, gives)) = names.meaning(operation).map_err(|MismatchedResponse| operation)? else {
                continue;
            };
            let (begin, end) = (operation.begun.begin, operation.end);
            let step = Step { operation: position, begin, end, needs, gives };
            problem.has_vague_needs |= matches!(needs, StepPrecondition::OtherThan(_));
            let steps = if operation.outcome == Outcome::Unknown { &mut problem.unknown } else { &mut problem.known };
            steps.push(step);
        }
        problem.known.sort_by_key(|step| step.begin);
        problem.unknown.sort_by_key(|step| step.begin);
        Ok(problem)
    }

    /// Whether a step with such needs can happen in a state.
    pub(super) fn is_met(&self, needs: StepPrecondition, state: State) -> bool {
        match needs {
            StepPrecondition::Anything => true,
            StepPrecondition::Exactly(needed) => state == needed,
            StepPrecondition::OtherThan(refused) => state != refused,
            StepPrecondition::UnseenRevision => self.unseen.contains(&state),
        }
    }
}

/// Whether an operation, once it has taken effect, has changed the register.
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
        let mut names = Self { states: BTreeMap::new(), revisions, has_unseen: false };
        for operation in operations {
            names.note(operation);
        }
        if names.has_unseen {
            // Which values can have the unseen revision makes a difference, so that each needs its own state.
            operations
                .iter()
                .filter_map(|operation| operation.begun.action.value())
                .for_each(|value| names.name(value));
        }
        names
    }

    fn note(&mut self, operation: &Operation) {
        if let Outcome::Ok(RegisterResponse::Read(Some(observed))) = operation.outcome {
            self.name(observed.value);
        }
        if let Action::CompareAndSet { expected, .. } = operation.begun.action {
            match expected {
                CasPrecondition::Absent => {}
                CasPrecondition::Value(value) => self.name(value),
                CasPrecondition::Revision(revision) => match self.revisions.get(&revision).copied() {
                    Some(value) => self.name(value),
                    None => self.has_unseen = true,
                },
            }
        }
    }

    fn name(&mut self, value: Value) {
        let next = UNNAMED + 1 + self.states.len();
        self.states.entry(value).or_insert(next);
    }

    fn state(&self, value: Value) -> State {
        self.states.get(&value).copied().unwrap_or(UNNAMED)
    }

    fn unseen(&self) -> BTreeSet<State> {
        let seen: BTreeSet<Value> = self.revisions.values().copied().collect();
        self.states.iter().filter(|(value, _)| !seen.contains(value)).map(|(_, state)| *state).collect()
    }

    /// What the operation needs and gives; `None` if it has no effect and saw nothing that binds.
    fn meaning(&self, operation: &Operation) -> Result<Option<(StepPrecondition, Option<State>)>, MismatchedResponse> {
        let (action, outcome) = (operation.begun.action, operation.outcome);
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
