//! Saves scenarios to files and loads them. A seed produces a different scenario when the generator changes, but a
//! saved scenario stays the same. The regression scenarios in `simulation/seeds/` each found a bug and must keep
//! passing.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use anyhow::Context;
use clap::Args;
use serde::{Deserialize, Serialize};

use super::{one::RunSpec, progress::print_status};
use crate::scenario::Scenario;

/// The directory of the regression scenarios, relative to the repository root.
pub(super) const FOLDER: &str = "simulation/seeds";

/// The contents of a saved scenario file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScenarioFile {
    /// A description of the bug that the scenario found.
    found: String,
    /// The commit that fixed the bug, or the commit in which it was found.
    commit: String,
    scenario: Scenario,
}

/// A saved scenario and its path, parsed from a command-line argument.
#[derive(Clone, Debug)]
pub(super) struct SavedScenario {
    path: PathBuf,
    saved: Arc<ScenarioFile>,
}

impl SavedScenario {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        let saved =
            serde_json::from_str(&text).with_context(|| format!("{} is not a valid scenario file", path.display()))?;
        Ok(Self { path: path.to_owned(), saved: Arc::new(saved) })
    }

    /// Reads all scenarios in a directory, sorted by file name.
    pub(super) fn read_all(folder: &Path) -> anyhow::Result<Vec<Self>> {
        let listed = std::fs::read_dir(folder).with_context(|| format!("cannot list {}", folder.display()))?;
        let mut paths = listed.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
        paths.sort();

        paths.iter().map(|path| Self::read(path)).collect()
    }

    pub(super) fn scenario(&self) -> Scenario {
        self.saved.scenario.clone()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl FromStr for SavedScenario {
    type Err = String;

    fn from_str(path: &str) -> Result<Self, String> {
        Self::read(Path::new(path)).map_err(|error| format!("{error:#}"))
    }
}

/// Arguments of the `save` command.
#[derive(Debug, Args)]
pub(super) struct SaveArgs {
    #[command(flatten)]
    spec: RunSpec,
    /// The file to write the scenario to
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// A one-sentence description of the bug that the scenario found
    #[arg(long, value_name = "TEXT")]
    found: String,
    /// The commit that fixes the bug, or the commit in which it was found
    #[arg(long)]
    commit: String,
}

impl SaveArgs {
    pub(super) fn run(&self) -> anyhow::Result<bool> {
        write(&self.to, &self.spec, &self.found, &self.commit)?;
        Ok(true)
    }
}

/// Saves the scenario of `spec` to a file.
pub(super) fn write(path: &Path, spec: &RunSpec, found: &str, commit: &str) -> anyhow::Result<()> {
    let saved = ScenarioFile { found: found.into(), commit: commit.into(), scenario: spec.scenario() };
    let text = format!("{}\n", serde_json::to_string_pretty(&saved)?);
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;

    print_status(&format!("saved the scenario to {}", path.display()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_regression_scenario_is_valid_and_describes_its_bug() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
        let all = SavedScenario::read_all(&folder).unwrap();

        assert!(!all.is_empty());
        for file in &all {
            assert!(!file.saved.found.is_empty() && !file.saved.commit.is_empty(), "{}", file.path.display());
            assert!(file.scenario().ca.validate().is_ok(), "{}", file.path.display());
        }
    }

    #[test]
    fn a_saved_scenario_round_trips_and_unknown_fields_are_rejected() {
        let scenario = Scenario::derive(7);
        let saved = ScenarioFile { found: "something".into(), commit: "0123456".into(), scenario };
        let text = serde_json::to_string_pretty(&saved).unwrap();

        assert_eq!(serde_json::from_str::<ScenarioFile>(&text).unwrap(), saved);
        assert!(serde_json::from_str::<ScenarioFile>(&text.replace("\"think\"", "\"thinks\"")).is_err());
    }
}
