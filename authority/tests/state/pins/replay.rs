//! Replays pinned steps, and describes the result of each in one line:
//!
//! ```text
//! DATACENTER [trial] COMMAND=OUTCOME... | WATCH KEY... | STATE DIGEST
//! ```
//! The names are serde names and error codes, which are stable. A suffix such as `#1f2e` is a hash of a value's fields.

use std::collections::BTreeSet;

use carrack_authority::{Command, Outcome, State, WatchKey, state::StateRecord};
use sha2::{Digest as _, Sha256};

use super::{
    PinnedStep,
    encode::{encode, encode_without_text},
};
use crate::scenario::{DATACENTERS, Operation, Scenario, Step, is_accepted, outcome_code};

/// The serde names of the variants that the replayed steps have produced.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) accepted_commands: BTreeSet<&'static str>,
    pub(super) accepted_subcommands: BTreeSet<&'static str>,
    pub(super) records: BTreeSet<&'static str>,
    pub(super) recovery_records: BTreeSet<&'static str>,
}

/// Returns the serde name of the nested variant, if `command` is one of those that group a subject's commands.
pub(super) fn subcommand(command: &Command) -> Option<&'static str> {
    match command {
        Command::Party(nested) => encode(nested).variant,
        Command::Person(nested) => encode(nested).variant,
        Command::Recovery(nested) => encode(nested).variant,
        _ => None,
    }
}

pub(super) struct Replay<'a> {
    scenario: Scenario,
    coverage: &'a mut Coverage,
}

impl<'a> Replay<'a> {
    pub(super) fn new(coverage: &'a mut Coverage) -> Self {
        Self { scenario: Scenario::default(), coverage }
    }

    /// Performs a step, and returns its line.
    pub(super) fn describe(&mut self, pinned: &PinnedStep) -> String {
        let Step { site: position, operation } = &pinned.step;
        let mut site = if pinned.is_trial {
            self.scenario.sites[*position].fork()
        } else {
            self.scenario.sites[*position].clone()
        };
        let applied = site.perform(operation);

        let mut words = vec![DATACENTERS[*position].to_owned()];
        words.extend(pinned.is_trial.then(|| "trial".to_owned()));
        words.extend(self.describe_outcomes(operation, &applied.outcomes));
        words.push("|".into());
        words.extend(applied.touched.iter().map(describe_watch_key));
        words.push("|".into());
        words.push(self.digest(&site.state));

        if !pinned.is_trial {
            self.scenario.sites[*position] = site;
        }
        words.join(" ")
    }

    fn describe_outcomes(&mut self, operation: &Operation, outcomes: &[Outcome]) -> Vec<String> {
        let Operation::Apply(entry) = operation else {
            return vec![describe_outcome(encode(operation).variant.unwrap(), &outcomes[0])];
        };

        let mut words = Vec::new();
        for (proposal, outcome) in entry.proposals.iter().zip(outcomes) {
            let command = encode(&proposal.command).variant.unwrap();
            if is_accepted(outcome) {
                self.coverage.accepted_commands.insert(command);
                self.coverage.accepted_subcommands.extend(subcommand(&proposal.command));
            }
            words.push(describe_outcome(command, outcome));
        }
        words
    }

    /// Hashes the same input as `carrack_proto::stored::state_digest`: every field of every record, in snapshot order.
    fn digest(&mut self, state: &State) -> String {
        let mut bytes = Vec::new();
        let mut previous_variant = None;
        for record in state.to_records() {
            let encoded = encode(&record);
            bytes.extend_from_slice(&encoded.bytes);
            if encoded.variant != previous_variant {
                self.coverage.records.extend(encoded.variant);
                previous_variant = encoded.variant;
            }
            if let StateRecord::Recovery(nested) = &record {
                self.coverage.recovery_records.extend(encode(nested).variant);
            }
        }

        short_hash(&bytes, 12)
    }
}

fn describe_outcome(command: &str, outcome: &Outcome) -> String {
    let encoded = match outcome {
        Outcome::Rejected(rejection) => encode_without_text(rejection),
        accepted => encode(accepted),
    };
    format!("{command}={}{}", outcome_code(outcome), fields_suffix(&encoded.bytes))
}

fn describe_watch_key(key: &WatchKey) -> String {
    let encoded = encode(key);
    format!("{}{}", encoded.variant.unwrap(), fields_suffix(&encoded.bytes))
}

/// Returns a hash of an encoded enum value, unless it consists only of the variant index.
fn fields_suffix(bytes: &[u8]) -> String {
    if bytes.len() > 1 { format!("#{}", short_hash(bytes, 4)) } else { String::new() }
}

fn short_hash(bytes: &[u8], digits: usize) -> String {
    format!("{:x}", Sha256::digest(bytes))[..digits].to_owned()
}
