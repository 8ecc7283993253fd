//! Generates valid histories for testing the consistency checkers. It simulates a register that is linearizable by
//! construction, and clients that experience delays, rejections and timeouts.

use std::{collections::BTreeMap, sync::Arc};

use rand::RngExt as _;

use super::history::{
    Action, CasPrecondition, History, Invocation, ObservedValue, Operation, Outcome, RegisterResponse, Revision, Value,
};
use crate::random::{Seed, Stream};

/// The parameters for generating a history.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryParameters {
    pub(super) clients: usize,
    pub(super) operations: usize,
    /// The percentage of operations with an unknown outcome.
    pub(super) unknown_percent: u32,
    /// Whether the history includes compare-and-sets.
    pub(super) has_compare_and_set: bool,
    /// Whether responses include revisions, which compare-and-sets then use as preconditions.
    pub(super) has_revisions: bool,
}

/// The start or end of an operation, as observed by a client.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Begin(Invocation),
    End(Operation),
}

enum ScheduledStep {
    Begin(usize),
    Effect(Invocation),
    End(usize, Invocation, bool),
}

struct HistoryGenerator {
    random: Stream,
    parameters: HistoryParameters,
    plans: BTreeMap<(u64, u64), ScheduledStep>,
    planned: u64,
    begun: usize,
    history: History,
    events: Vec<Event>,
    register: Option<ObservedValue>,
    written: u64,
    responses: BTreeMap<super::history::OperationId, RegisterResponse>,
    seen: Vec<Option<ObservedValue>>,
}

/// Generates the events of a linearizable history.
pub(super) fn run(seed: u64, parameters: HistoryParameters) -> Vec<Event> {
    let mut generator = HistoryGenerator {
        random: Seed(seed).stream("correct register"),
        parameters,
        plans: BTreeMap::new(),
        planned: 0,
        begun: 0,
        history: History::default(),
        events: Vec::new(),
        register: None,
        written: 0,
        responses: BTreeMap::new(),
        seen: vec![None; parameters.clients],
    };
    for client in 0..parameters.clients {
        generator.plan(generator.planned, ScheduledStep::Begin(client));
    }

    while let Some(((now, _), plan)) = generator.plans.pop_first() {
        match plan {
            ScheduledStep::Begin(client) => generator.begin(client, now),
            ScheduledStep::Effect(invocation) => generator.take_effect(&invocation),
            ScheduledStep::End(client, invocation, is_known) => generator.end(client, &invocation, is_known, now),
        }
    }

    generator.events
}

/// Returns the finished operations in `events`.
pub(super) fn operations(events: &[Event]) -> Vec<Operation> {
    let end = |event: &Event| if let Event::End(operation) = event { Some(operation.clone()) } else { None };
    events.iter().filter_map(end).collect()
}

impl HistoryGenerator {
    fn plan(&mut self, at: u64, plan: ScheduledStep) {
        self.planned += 1;
        self.plans.insert((at, self.planned), plan);
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn begin(&mut self, client: usize, now: u64) {
        if self.begun == self.parameters.operations {
            return;
        }

        self.begun += 1;
        let action = self.draw_action(client);
        let invocation = self.history.begin(&format!("client {client}").into(), &key(), action, now);
        self.events.push(Event::Begin(invocation.clone()));

        let end = now + self.random.random_range(2..200);
        let is_refused = self.chance(3);
        let is_known = is_refused || !self.chance(self.parameters.unknown_percent);
        if is_known && !is_refused {
            let at = self.random.random_range(now + 1..end);
            self.plan(at, ScheduledStep::Effect(invocation.clone()));
        } else if !is_refused && self.chance(60) {
            let at = now + self.random.random_range(1..2_000);
            self.plan(at, ScheduledStep::Effect(invocation.clone()));
        }

        self.plan(end, ScheduledStep::End(client, invocation, is_known));
    }

    fn draw_action(&mut self, client: usize) -> Action {
        self.written += 1;
        let new = Value(self.written);
        match self.random.random_range(0..100) {
            0..50 => Action::Read,
            50..90 if self.parameters.has_compare_and_set => {
                let expected = match self.seen[client] {
                    None => CasPrecondition::Absent,
                    Some(ObservedValue { revision: Some(revision), .. }) => CasPrecondition::Revision(revision),
                    Some(ObservedValue { value, .. }) => CasPrecondition::Value(value),
                };
                Action::CompareAndSet { expected, new }
            }
            90..95 => Action::Delete,
            _ => Action::Write(new),
        }
    }

    fn take_effect(&mut self, invocation: &Invocation) {
        let revision = self.parameters.has_revisions.then_some(Revision(self.planned * 1_000 + self.written));
        let done = RegisterResponse::Done { revision };

        let response = match invocation.action {
            Action::Read | Action::StaleRead => RegisterResponse::Read(self.register),
            Action::Delete => {
                self.register = None;
                RegisterResponse::Done { revision: None }
            }
            Action::Write(value) => {
                self.register = Some(ObservedValue { value, revision });
                done
            }
            Action::CompareAndSet { expected, new } => {
                let is_match = match expected {
                    CasPrecondition::Absent => self.register.is_none(),
                    CasPrecondition::Value(value) => self.register.is_some_and(|found| found.value == value),
                    CasPrecondition::Revision(revision) => {
                        self.register.is_some_and(|found| found.revision == Some(revision))
                    }
                };
                if is_match {
                    self.register = Some(ObservedValue { value: new, revision });
                }
                if is_match { done } else { RegisterResponse::Conflict }
            }
        };

        // Every change to the register gets a new revision.
        self.planned += 1;
        self.responses.insert(invocation.id, response);
    }

    fn end(&mut self, client: usize, invocation: &Invocation, is_known: bool, now: u64) {
        let outcome = match self.responses.get(&invocation.id) {
            Some(response) if is_known => Outcome::Ok(*response),
            None if is_known => Outcome::Refused,
            _ => Outcome::Unknown,
        };

        match (outcome, invocation.action.value()) {
            (Outcome::Ok(RegisterResponse::Read(found)), _) => self.seen[client] = found,
            (Outcome::Ok(RegisterResponse::Done { revision }), Some(value)) => {
                self.seen[client] = Some(ObservedValue { value, revision });
            }
            _ => {}
        }

        let operation = self
            .history
            .finish(invocation.id, outcome, now)
            .expect("failed to finish an operation that is not pending");
        self.events.push(Event::End(operation));

        let pause = self.random.random_range(0..50);
        self.plan(now + pause, ScheduledStep::Begin(client));
    }
}

/// Returns the key of the only register.
pub(super) fn key() -> Arc<str> {
    "register".into()
}
