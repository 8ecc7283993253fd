//! Builds the report at the end of a simulation run.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::shared::{Counts, RunContext, Violation};
use crate::{coverage::CoveragePoint, trace::LAST_EVENTS};

/// The result of a simulation run, which the seed's child process sends to the runner.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// Microseconds of simulated time.
    pub simulated_micros: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// The digest of the trace.
    pub digest: String,
    /// The coverage points that the run reached.
    pub marks: BTreeSet<CoveragePoint>,
    /// The counters of faults, operations and checks.
    pub counts: Counts,
    /// The invariant violations. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// The last events of the trace. Empty if the run passed.
    pub last_events: Vec<String>,
}

impl Report {
    /// Returns an empty report, for a seed whose process produced none.
    pub fn none(seed: u64) -> Self {
        Self {
            seed,
            simulated_micros: 0,
            events: 0,
            digest: String::new(),
            marks: BTreeSet::new(),
            counts: Counts::default(),
            violations: Vec::new(),
            last_events: Vec::new(),
        }
    }

    pub(super) fn collect(shared: &RunContext) -> Self {
        let trace = shared.trace();
        let violations = shared.violations();
        let skipped = if violations.is_empty() { usize::MAX } else { trace.kept().len().saturating_sub(LAST_EVENTS) };
        Self {
            last_events: trace.kept().skip(skipped).map(ToString::to_string).collect(),
            seed: shared.scenario.seed,
            simulated_micros: shared.clock.micros(),
            events: trace.count(),
            digest: trace.digest(),
            marks: shared.marks.all(),
            counts: shared.counts().clone(),
            violations,
        }
    }
}
