//! The property test of the state machine. It applies generated commands to a federation, and checks after each entry
//! that replicas agree and that every invariant holds. All seeds are fixed, so a failure is reproducible.

mod history;
mod invariants;
mod replicas;

use std::collections::BTreeSet;

use carrack_authority::{State, audit::Transition, id::FeatureLevel};
use proptest::{prelude::*, test_runner::RngSeed};

use self::replicas::Replicas;
use crate::{
    audit::check_differences,
    chooser::{Generator, NUMBERS_PER_STEP, seeded_numbers},
    command_kinds::{COMMAND_KINDS, command_kind},
    scenario::{Scenario, Step, is_accepted, outcome_code, setup_steps},
};

const STEPS_PER_SEED: usize = 300;

/// The number of seeds in the slow test. The coverage test gives up after as many.
const SEEDS_MAX: u64 = 100;

const REQUIRED_OUTCOMES: &[&str] = &[
    "acl_bootstrapped",
    "admitted",
    "agent_token_refused",
    "already_bootstrapped",
    "already_exists",
    "bad_ca_config",
    "built_in",
    "conflict",
    "dates_refused",
    "deadline_passed",
    "done",
    "federation_token_refused",
    "grant_refused",
    "halted",
    "in_secondary",
    "invalid",
    "issuer_refused",
    "join_token_refused",
    "level_too_low",
    "limit_reached",
    "not_bootstrapped",
    "not_found",
    "recorded",
    "removed",
    "serial_taken",
    "too_old",
    "wrong_phase",
    "wrong_proposer",
    "wrong_recipients",
];

struct Model {
    scenario: Scenario,
    replicas: [Replicas; 3],
    generator: Generator,
    /// The kinds of the accepted commands, and the codes of all outcomes.
    covered: BTreeSet<&'static str>,
}

impl Model {
    /// Creates a federation at a feature level. Level 0 stands for a primary that is not bootstrapped yet.
    fn new(level: u32) -> Self {
        let mut model = Self {
            scenario: Scenario::default(),
            replicas: Default::default(),
            generator: Generator::new(FeatureLevel::SUPPORTED),
            covered: BTreeSet::new(),
        };

        let setup = setup_steps(FeatureLevel(level.max(1)));
        for step in setup.iter().filter(|step| level > 0 || step.site > 0) {
            model.perform(step);
        }
        model
    }

    /// Runs the steps of one seed. Even seeds start at the highest feature level, and odd seeds at each lower one.
    fn run_seed(seed: u64) -> Self {
        let highest = FeatureLevel::SUPPORTED.0;
        let level = if seed.is_multiple_of(2) { highest } else { u32::try_from(seed / 2).unwrap() % highest };

        let mut model = Self::new(level);
        seeded_numbers(seed).take(STEPS_PER_SEED).for_each(|numbers| model.advance(&numbers));

        // Commands rarely delete some kinds of record, so also check the audit log against a deletion of everything.
        for site in &model.scenario.sites {
            check_differences(&Transition { position: 0, before: site.state.clone(), after: State::default() });
        }

        model
    }

    fn advance(&mut self, numbers: &[u16]) {
        let step = self.generator.step(&self.scenario, numbers);
        self.perform(&step);
    }

    fn perform(&mut self, step: &Step) {
        let outcomes = self.replicas[step.site].perform(&mut self.scenario.sites[step.site], &step.operation);

        for (proposal, outcome) in step.operation.proposals().iter().zip(&outcomes) {
            self.covered.insert(outcome_code(outcome));
            if is_accepted(outcome) {
                self.covered.insert(command_kind(&proposal.command));
            }
        }
    }
}

/// Runs seeds until nothing is missing, so a change to the generator does not need a new choice of seeds.
#[test]
fn every_command_is_accepted_and_every_required_outcome_occurs() {
    let mut missing: BTreeSet<_> = COMMAND_KINDS.iter().chain(REQUIRED_OUTCOMES).copied().collect();

    for seed in 0..SEEDS_MAX {
        println!("seed {seed}");
        missing = &missing - &Model::run_seed(seed).covered;
        if missing.is_empty() {
            return;
        }
    }

    panic!("the generator does not cover {missing:#?}");
}

#[test]
#[ignore = "run by .ci/full slow"]
fn many_seeds_keep_every_replica_equal_and_every_invariant() {
    for seed in 0..SEEDS_MAX {
        println!("seed {seed}");
        Model::run_seed(seed);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    /// CVE-2022-24687, CVE-2023-0845 (Consul): data that a user was allowed to write crashed the servers.
    #[test]
    fn any_commands_keep_every_replica_equal_and_every_invariant(
        level in 0..=FeatureLevel::SUPPORTED.0,
        steps in prop::collection::vec(prop::collection::vec(any::<u16>(), NUMBERS_PER_STEP), 1..120),
    ) {
        let mut model = Model::new(level);
        for numbers in &steps {
            model.advance(numbers);
        }
    }
}
