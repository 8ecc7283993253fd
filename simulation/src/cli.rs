//! The simulator's command-line interface.

mod describe;
mod mutants;
mod one;
mod progress;
mod run;
mod runner;
mod saved;
mod seed_timeout;
mod shrink;
mod summary;

use std::{collections::BTreeSet, path::PathBuf, process::ExitCode};

use clap::{Args, Parser, Subcommand};

use self::{mutants::MutantsArgs, one::RunSpec, run::RunArgs, saved::SaveArgs, shrink::ShrinkArgs};

/// Deterministic simulator for carrack. A seed determines the whole simulation run, so every run is reproducible.
#[derive(Debug, Parser)]
#[command(name = "carrack-simulation", version)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run many seeds, each in its own process
    Run(RunArgs),
    /// Run one seed and show the result
    Replay(ReplayArgs),
    /// Find the smallest set of faults that still makes a failing seed fail
    Shrink(ShrinkArgs),
    /// Save a scenario to a file, so that it stays reproducible when the scenario generator changes
    Save(SaveArgs),
    /// Build a copy of the source with the mutants in simulation/mutants, and check that each is caught
    Mutants(MutantsArgs),
    /// Run one seed and print its report as JSON (used internally by the other commands)
    #[command(hide = true)]
    One(ChildRunArgs),
}

/// Arguments of the hidden `one` command, which the other commands run as a child process.
#[derive(Debug, Args)]
struct ChildRunArgs {
    #[command(flatten)]
    spec: RunSpec,
    /// Exit when standard input is closed, which means that the parent process has exited
    #[arg(long)]
    until_input_ends: bool,
}

/// Arguments of the `replay` command.
#[derive(Debug, Args)]
struct ReplayArgs {
    #[command(flatten)]
    spec: RunSpec,
    /// Print every event, instead of only the last events before a failure
    #[arg(long)]
    trace: bool,
    /// Write an HTML timeline of leaders, faults and issued certificates to this file
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Print the servers' logs, using a filter such as `info,openraft=debug`
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

impl Cli {
    /// Runs the command. The exit code is 1 if a check fails, and 2 if the command itself fails.
    pub fn run(self) -> ExitCode {
        let result = match self.command {
            Command::Run(run) => run.run(),
            Command::Replay(replay) => {
                one::replay(&replay.spec, replay.trace, replay.html.as_deref(), replay.log.as_deref())
            }
            Command::Shrink(shrink) => shrink.run(),
            Command::Save(save) => save.run(),
            Command::Mutants(mutants) => mutants.run(),
            Command::One(ChildRunArgs { spec, until_input_ends }) => one::report(&spec, until_input_ends),
        };

        match result {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::from(1),
            Err(error) => {
                progress::print_status(&format!("error: {error:#}"));
                ExitCode::from(2)
            }
        }
    }
}

/// A comma-separated list of fault numbers, such as `0,4,7`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FaultNumbers(BTreeSet<usize>);

impl std::str::FromStr for FaultNumbers {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::parse);
        numbers.collect::<Result<_, _>>().map(Self)
    }
}

impl std::fmt::Display for FaultNumbers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let numbers: Vec<String> = self.0.iter().map(usize::to_string).collect();
        f.write_str(&numbers.join(","))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn replay_requires_either_a_seed_or_a_file() {
        Cli::command().debug_assert();
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/seeds/reads-after-leadership.json");
        let accepts = |arguments: &[&str]| Cli::try_parse_from([&["simulation", "replay"], arguments].concat()).is_ok();

        assert!(accepts(&["7"]) && accepts(&["--file", file]) && accepts(&["--file", file, "--only", "1,2"]));
        assert!(!accepts(&[]) && !accepts(&["7", "--file", file]) && !accepts(&["--file", "absent.json"]));
    }
}
