//! Runs one seed in the current process. Each simulation run needs its own process, because Raft and its libraries use
//! process-wide sources of randomness.

use std::path::Path;

use anyhow::Context;
use carrack_base::{
    config::{LogFormat, LogSettings},
    telemetry::logs,
};
use clap::{Args, builder::ArgPredicate};

use super::{FaultNumbers, describe, mutants::MutatedBuild, progress::print_status, saved::SavedScenario};
use crate::{
    scenario::Scenario,
    trace::TraceRetention,
    world::{Report, SimulationRun},
};

/// Arguments that select one simulation run.
#[derive(Clone, Debug, Args)]
pub(super) struct RunSpec {
    /// The seed, which determines the whole simulation run
    #[arg(required = false, required_unless_present = "file", default_value_if("file", ArgPredicate::IsPresent, "0"))]
    pub(super) seed: u64,
    /// Load the scenario from this file instead of generating it from a seed
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    pub(super) file: Option<SavedScenario>,
    /// Run the one-year scenario (three datacenters of five servers, root rotations, 400 generations of certificates),
    /// or this percentage of it
    #[arg(long, value_name = "HUNDREDTHS", num_args = 0..=1, default_missing_value = "100", conflicts_with = "file")]
    pub(super) year: Option<u32>,
    /// Inject only the faults with these comma-separated numbers; an empty list injects none
    #[arg(long, value_name = "NUMBERS")]
    pub(super) only: Option<FaultNumbers>,
    /// The mutated build to run in the child process, or `None` to run the current executable.
    #[arg(skip)]
    pub(super) build: Option<MutatedBuild>,
}

impl RunSpec {
    /// Selects the scenario that `seed` generates, with all its faults.
    pub(super) fn from_seed(seed: u64) -> Self {
        Self { seed, file: None, year: None, only: None, build: None }
    }

    /// Selects a saved scenario.
    pub(super) fn saved(file: SavedScenario) -> Self {
        Self { file: Some(file), ..Self::from_seed(0) }
    }

    pub(super) fn scenario(&self) -> Scenario {
        let mut scenario = match (&self.file, self.year) {
            (Some(file), _) => file.scenario(),
            (None, Some(hundredths)) => Scenario::year(self.seed, hundredths),
            (None, None) => Scenario::derive(self.seed),
        };

        if let Some(only) = &self.only {
            scenario.plan.retain(|planned| only.0.contains(&planned.number));
        }
        scenario
    }

    /// Returns the command-line arguments that select the same run.
    pub(super) fn arguments(&self) -> Vec<String> {
        let year = self.year.iter().flat_map(|hundredths| ["--year".to_owned(), hundredths.to_string()]);
        let only = self.only.iter().flat_map(|only| ["--only".to_owned(), only.to_string()]);
        let source = match &self.file {
            Some(file) => vec!["--file".to_owned(), file.path().display().to_string()],
            None => vec![self.seed.to_string()],
        };
        source.into_iter().chain(year).chain(only).collect()
    }
}

/// Runs the simulation and prints its report as JSON. Returns whether the run passed.
pub(super) fn report(spec: &RunSpec, until_input_ends: bool) -> anyhow::Result<bool> {
    if until_input_ends {
        std::thread::spawn(|| {
            // Both EOF and a read error mean that the parent process no longer waits for the report.
            drop(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
            std::process::exit(3);
        });
    }

    let report = without_panic_output(|| SimulationRun::build(spec.scenario(), TraceRetention::Last).run());
    println(&serde_json::to_string(&report)?);
    Ok(report.violations.is_empty())
}

/// Runs the simulation and prints a readable result. Returns whether the run passed.
pub(super) fn replay(
    spec: &RunSpec,
    is_traced: bool,
    html: Option<&Path>,
    filter: Option<&str>,
) -> anyhow::Result<bool> {
    if let Some(filter) = filter {
        logs::init(&LogSettings { format: LogFormat::Pretty, level: filter.to_owned() }, None)?;
    }

    let retention = if is_traced || html.is_some() { TraceRetention::All } else { TraceRetention::Last };
    let simulation = SimulationRun::build(spec.scenario(), retention);
    let shared = simulation.shared();
    let report = without_panic_output(|| simulation.run());

    if is_traced {
        shared.trace().kept().for_each(|event| println(&event.to_string()));
    }
    if let Some(path) = html {
        let timeline = crate::timeline::render(&spec.scenario(), &report, &shared.trace());
        std::fs::write(path, timeline).with_context(|| format!("cannot write {}", path.display()))?;
        print_status(&format!("wrote the timeline to {}", path.display()));
    }

    if report.violations.is_empty() {
        print_status(&describe::success(&report));
    } else {
        print_status(&describe::failure(spec, &report));
    }
    Ok(report.violations.is_empty())
}

/// Suppresses panic output unless `RUST_BACKTRACE` is set. A host's panic is already reported as a violation, and its
/// output would garble the progress bar.
fn without_panic_output(run: impl FnOnce() -> Report) -> Report {
    if std::env::var_os("RUST_BACKTRACE").is_none() {
        std::panic::set_hook(Box::new(|_| {}));
    }
    run()
}

#[expect(clippy::print_stdout, reason = "this is a command line")]
fn println(text: &str) {
    println!("{text}");
}
