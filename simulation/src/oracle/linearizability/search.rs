//! Searches for a valid linearization of the steps. A configuration consists of the steps applied so far and the
//! register's state, and each configuration is visited once. A step with an unknown outcome is applied only when the
//! next known step requires it, because it would otherwise have no effect or could be applied later.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{ABSENT, SearchProblem, State, StepPrecondition, UNREFERENCED};

/// The result of a linearizability search.
pub(super) enum SearchOutcome {
    /// The history is linearizable.
    Found,
    /// The history is not linearizable.
    Impossible {
        /// The operations in the longest valid order.
        prefix: Vec<usize>,
        /// The candidates for the next operation, none of which is valid.
        stuck: Vec<usize>,
    },
    /// The search reached its limit on visited configurations without a result.
    GaveUp,
}

/// A reference to a step with a known or unknown outcome, by its index in the `SearchProblem`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepId {
    Known(usize),
    Unknown(usize),
}

#[derive(Clone, Debug)]
struct Configuration {
    /// The index of the first step with a known outcome that has not been applied.
    first_open: usize,
    /// The applied steps with a known outcome that come after `first_open`, in ascending order.
    beyond: Vec<usize>,
    /// The applied steps with an unknown outcome, in ascending order.
    used: Vec<usize>,
    state: State,
}

impl Configuration {
    fn has(&self, id: StepId) -> bool {
        match id {
            StepId::Known(step) => step < self.first_open || self.beyond.binary_search(&step).is_ok(),
            StepId::Unknown(step) => self.used.binary_search(&step).is_ok(),
        }
    }

    fn applied_count(&self) -> usize {
        self.first_open + self.beyond.len()
    }

    fn apply(&mut self, id: StepId, new_state: Option<State>) {
        let (list, step) = match id {
            StepId::Known(step) => (&mut self.beyond, step),
            StepId::Unknown(step) => (&mut self.used, step),
        };
        let position = list.binary_search(&step).unwrap_or_else(|position| position);
        list.insert(position, step);

        let adjacent = self.beyond.iter().zip(self.first_open..).take_while(|(step, open)| **step == *open).count();
        self.beyond.drain(..adjacent);
        self.first_open += adjacent;

        self.state = new_state.unwrap_or(self.state);
    }
}

/// The steps with unknown outcomes that have been applied. Interchangeable steps are only counted.
struct UsedUnknownSteps {
    deletes: usize,
    unreferenced_writes: usize,
    others: Vec<usize>,
}

impl UsedUnknownSteps {
    /// Returns whether these steps are a subset of `more`. Steps with unknown outcomes are optional, so any order that
    /// completes the search after `more` also completes it after this subset.
    fn is_subset_of(&self, more: &Self) -> bool {
        self.deletes <= more.deletes
            && self.unreferenced_writes <= more.unreferenced_writes
            && self.others.iter().all(|step| more.others.binary_search(step).is_ok())
    }
}

/// The set of configurations that the search has already visited.
#[derive(Default)]
struct VisitedConfigurations(BTreeMap<(usize, Vec<usize>, State), Vec<UsedUnknownSteps>>);

impl VisitedConfigurations {
    /// Adds a search configuration and returns true. Returns false if the search has already reached the same
    /// configuration with a subset of its unknown-outcome steps.
    fn insert(&mut self, next: &Configuration, spent: UsedUnknownSteps) -> bool {
        let tried = self.0.entry((next.first_open, next.beyond.clone(), next.state)).or_default();
        let is_new = !tried.iter().any(|less| less.is_subset_of(&spent));
        if is_new {
            tried.retain(|more| !spent.is_subset_of(more));
            tried.push(spent);
        }
        is_new
    }
}

struct Node {
    configuration: Configuration,
    /// The index of the parent node. `steps` leads from the parent to this node.
    parent: usize,
    steps: Vec<StepId>,
    /// A register state that a remaining step requires but that can no longer be reached. If set, this search node is a
    /// dead end.
    lost: Option<State>,
}

/// The state of one linearizability search.
pub(super) struct Search<'a> {
    problem: &'a SearchProblem,
    writers: BTreeMap<State, Vec<StepId>>,
    /// For each register state, the steps with a known outcome that require it.
    dependents: BTreeMap<State, Vec<usize>>,
    /// For each register state, the steps whose precondition refers to it.
    observers: BTreeMap<State, Vec<StepId>>,
    nodes: Vec<Node>,
    tried: VisitedConfigurations,
}

impl<'a> Search<'a> {
    /// Prepares a search for a linearization of `problem`.
    pub(super) fn new(problem: &'a SearchProblem) -> Self {
        let mut writers = BTreeMap::new();
        let mut dependents = BTreeMap::new();
        let mut observers = BTreeMap::new();

        let known = problem.known.iter().enumerate().map(|(step, known)| (StepId::Known(step), known));
        let unknown = problem.unknown.iter().enumerate().map(|(step, unknown)| (StepId::Unknown(step), unknown));
        for (id, step) in known.chain(unknown) {
            if let Some(state) = step.new_state {
                writers.entry(state).or_insert_with(Vec::new).push(id);
            }
            if let StepPrecondition::Exactly(state) | StepPrecondition::OtherThan(state) = step.precondition {
                observers.entry(state).or_insert_with(Vec::new).push(id);
            }
            if let (StepPrecondition::Exactly(state), StepId::Known(known)) = (step.precondition, id) {
                dependents.entry(state).or_insert_with(Vec::new).push(known);
            }
        }

        Self { problem, writers, dependents, observers, nodes: Vec::new(), tried: VisitedConfigurations::default() }
    }

    /// Searches depth first for a linearization, and gives up after `configurations_max` configurations.
    pub(super) fn run(mut self, configurations_max: usize) -> SearchOutcome {
        let start = Configuration { first_open: 0, beyond: vec![], used: vec![], state: ABSENT };
        self.nodes.push(Node { configuration: start, parent: 0, steps: vec![], lost: None });

        let mut stack = vec![0];
        while let Some(node) = stack.pop() {
            let configuration = self.nodes[node].configuration.clone();
            if configuration.first_open == self.problem.known.len() {
                return SearchOutcome::Found;
            }

            // The search pops from a stack, so push the likeliest successor last.
            for steps in self.successors(&configuration).into_iter().rev() {
                let (next, lost) = self.after(&configuration, &steps);
                if lost.is_none() && !self.tried.insert(&next, self.spent(&next)) {
                    continue;
                }
                if lost.is_none() {
                    stack.push(self.nodes.len());
                }
                self.nodes.push(Node { configuration: next, parent: node, steps, lost });
            }

            if self.nodes.len() > configurations_max {
                return SearchOutcome::GaveUp;
            }
        }

        self.explain()
    }

    fn explain(&self) -> SearchOutcome {
        let applied_count = |node: &usize| (self.nodes[*node].configuration.applied_count(), std::cmp::Reverse(*node));
        let best = (0..self.nodes.len()).max_by_key(applied_count).expect("the linearizability search has no nodes");

        let mut prefix = Vec::new();
        let mut node = best;
        while node != 0 {
            prefix.extend(self.nodes[node].steps.iter().rev().map(|step| self.step(*step).operation));
            node = self.nodes[node].parent;
        }
        prefix.reverse();

        let Node { configuration, lost, .. } = &self.nodes[best];
        let stuck = match lost {
            Some(state) => self.remaining_dependents(*state, configuration).collect(),
            None => self.candidates(configuration),
        };
        SearchOutcome::Impossible {
            prefix,
            stuck: stuck.iter().map(|step| self.problem.known[*step].operation).collect(),
        }
    }

    fn step(&self, id: StepId) -> &super::model::Step {
        match id {
            StepId::Known(step) => &self.problem.known[step],
            StepId::Unknown(step) => &self.problem.unknown[step],
        }
    }

    /// Returns the steps with a known outcome that can be linearized next, sorted by end time. These are the remaining
    /// steps that started before any remaining step ended.
    fn candidates(&self, configuration: &Configuration) -> Vec<usize> {
        let mut found = Vec::new();
        let mut horizon = None;
        for (step, known) in self.problem.known.iter().enumerate().skip(configuration.first_open) {
            if horizon.is_some_and(|horizon| horizon < known.begin) {
                break;
            }
            if !configuration.has(StepId::Known(step)) {
                horizon = Some(horizon.map_or(known.end, |horizon| known.end.min(horizon)));
                found.push(step);
            }
        }

        found.retain(|step| horizon.is_some_and(|horizon| self.problem.known[*step].begin < horizon));
        found.sort_by_key(|step| self.problem.known[*step].end);
        found
    }

    /// Returns the step sequences that can follow `configuration`. Each ends with a step whose outcome is known.
    fn successors(&self, configuration: &Configuration) -> Vec<Vec<StepId>> {
        let candidates = self.candidates(configuration);
        let state = configuration.state;
        let precondition = |step: &usize| self.problem.known[*step].precondition;
        let is_met = |step: &usize| self.problem.is_met(precondition(step), state);

        // A read-only step whose precondition holds can be applied immediately, without trying alternatives.
        let free = candidates.iter().find(|step| self.problem.known[**step].new_state.is_none() && is_met(step));
        if let Some(free) = free {
            return vec![vec![StepId::Known(*free)]];
        }

        let (ready, waiting): (Vec<usize>, Vec<usize>) = candidates.iter().partition(|step| is_met(step));
        let (hidden, ready) = self.split_hidden(&ready, candidates.first().copied());
        let mut sequences: Vec<Vec<StepId>> =
            ready.iter().map(|step| self.with_hidden(&[StepId::Known(*step)], &hidden)).collect();

        let horizon = candidates.first().map(|first| self.problem.known[*first].end);
        let available: Vec<usize> = (0..self.problem.unknown.len())
            .take_while(|unknown| horizon.is_some_and(|horizon| self.problem.unknown[*unknown].begin < horizon))
            .filter(|unknown| !configuration.has(StepId::Unknown(*unknown)))
            .collect();
        for step in waiting {
            for chain in self.chains(precondition(&step), configuration, &available) {
                let chain: Vec<StepId> = chain.into_iter().map(StepId::Unknown).chain([StepId::Known(step)]).collect();
                sequences.push(self.with_hidden(&chain, &hidden));
            }
        }

        sequences
    }

    /// Applies `steps` and returns the new configuration. Also returns any overwritten state that a remaining step
    /// requires and no remaining step can restore.
    fn after(&self, configuration: &Configuration, steps: &[StepId]) -> (Configuration, Option<State>) {
        let mut next = configuration.clone();
        let mut previous_states = Vec::with_capacity(steps.len());
        for step in steps {
            previous_states.push(next.state);
            next.apply(*step, self.step(*step).new_state);
        }

        let is_past = |state: &State| {
            let mut writers = self.writers.get(state).into_iter().flatten();
            *state != next.state && writers.all(|writer| next.has(*writer))
        };
        let is_lost = |state: &State| is_past(state) && self.remaining_dependents(*state, &next).next().is_some();
        let lost = previous_states.into_iter().find(is_lost);

        next.state = self.canonical(next.state, &next);
        (next, lost)
    }

    fn remaining_dependents(&self, state: State, configuration: &Configuration) -> impl Iterator<Item = usize> {
        let dependents = self.dependents.get(&state).into_iter().flatten().copied();
        dependents.filter(|dependent| !configuration.has(StepId::Known(*dependent)))
    }

    /// Maps a value that no remaining step refers to onto `UNREFERENCED`, so that equivalent configurations compare
    /// equal.
    fn canonical(&self, state: State, configuration: &Configuration) -> State {
        let mut observers = self.observers.get(&state).into_iter().flatten();
        let is_unreferenced = state != ABSENT && observers.all(|observer| configuration.has(*observer));
        if is_unreferenced && !self.problem.has_unseen_revisions { UNREFERENCED } else { state }
    }

    fn spent(&self, configuration: &Configuration) -> UsedUnknownSteps {
        let mut spent = UsedUnknownSteps { deletes: 0, unreferenced_writes: 0, others: Vec::new() };
        for &used in &configuration.used {
            let step = &self.problem.unknown[used];
            let new_state = step.new_state.map(|new_state| self.canonical(new_state, configuration));
            match new_state.filter(|_| step.precondition == StepPrecondition::Anything) {
                Some(ABSENT) => spent.deletes += 1,
                Some(UNREFERENCED) => spent.unreferenced_writes += 1,
                _ => spent.others.push(used),
            }
        }
        spent
    }

    /// Splits the steps that can be linearized next into hidden writes and the steps to try individually. A hidden
    /// write stores a value that no read or failed compare-and-set can reveal, so it can be linearized right before the
    /// next overwrite. The step that ends first is always tried, because later steps wait for it.
    fn split_hidden(&self, ready: &[usize], first: Option<usize>) -> (Vec<usize>, Vec<usize>) {
        let is_hidden = |step: usize| {
            let known = &self.problem.known[step];
            !self.problem.has_inexact_preconditions
                && known.precondition == StepPrecondition::Anything
                && known.new_state == Some(UNREFERENCED)
        };

        let hidden = ready.iter().copied().filter(|step| is_hidden(*step)).collect();
        (hidden, ready.iter().copied().filter(|step| !is_hidden(*step) || Some(*step) == first).collect())
    }

    /// Returns `steps`, preceded by the `hidden` writes (whose values are never observed) if the first step overwrites
    /// the register unconditionally.
    fn with_hidden(&self, steps: &[StepId], hidden: &[usize]) -> Vec<StepId> {
        let is_overwriting =
            steps.first().is_some_and(|first| self.step(*first).precondition == StepPrecondition::Anything);
        let hidden = hidden.iter().map(|step| StepId::Known(*step));
        let before = hidden.filter(|hidden| is_overwriting && !steps.contains(hidden));
        before.chain(steps.iter().copied()).collect()
    }

    /// Returns the shortest sequences of steps with unknown outcomes that lead from a search configuration to a
    /// register state that satisfies `precondition`.
    fn chains(&self, precondition: StepPrecondition, from: &Configuration, available: &[usize]) -> Vec<Vec<usize>> {
        let mut chains = Vec::new();
        let mut interchangeable = BTreeSet::new();
        for &last in available {
            let step = &self.problem.unknown[last];
            let new_state = step.new_state.expect("a step with an unknown outcome is neither a write nor a delete");
            if !self.problem.is_met(precondition, new_state) {
                continue;
            }

            // Deletes are interchangeable, and so are writes of unreferenced values. Try only the earliest of each
            // kind.
            let canonical = self.canonical(new_state, from);
            let is_interchangeable =
                step.precondition == StepPrecondition::Anything && matches!(canonical, ABSENT | UNREFERENCED);
            if is_interchangeable && !interchangeable.insert(canonical) {
                continue;
            }

            if self.problem.is_met(step.precondition, from.state) {
                chains.push(vec![last]);
            } else if !matches!(precondition, StepPrecondition::OtherThan(_)) {
                // One step is enough to leave a register state, but reaching a specific state can take a chain of
                // steps.
                let others: Vec<usize> = available.iter().copied().filter(|other| *other != last).collect();
                let before = self.chains(step.precondition, from, &others).into_iter();
                chains.extend(before.map(|chain| [chain, vec![last]].concat()));
            }
        }

        chains
    }
}
