//! Builds the simulator from a scratch copy of the workspace that contains all mutants, each behind a runtime switch.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};

use super::catalog::{self, Mutant};

/// The directory for the mutated copy of the source, relative to the workspace root. The copy has its own target
/// directory, so no ordinary build can reuse mutated code.
const SCRATCH: &str = "target/mutants";

/// A simulator that contains all mutants.
#[derive(Clone, Debug)]
pub(in crate::cli) struct MutatedBuild {
    pub(super) program: PathBuf,
    /// The name of the active mutant, or an empty string if no mutant is active.
    active: String,
}

impl MutatedBuild {
    /// Builds the mutated simulator. No mutant is active in the returned build.
    pub(super) fn new(root: &Path, mutants: &[Mutant]) -> anyhow::Result<Self> {
        let source = root.join(SCRATCH).join("source");
        let target = root.join(SCRATCH).join("target");
        copy(root, &source, "", &catalog::mutated_files(root, mutants)?)?;

        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args(["build", "--locked", "--profile", "simulation", "--package", "carrack-simulation"]);
        cargo.arg("--manifest-path").arg(source.join("Cargo.toml")).arg("--target-dir").arg(&target);

        let status = cargo.current_dir(root).status().context("cannot start cargo")?;
        ensure!(
            status.success(),
            "the mutated copy in {} does not compile; fix the mutant's [[edit]]",
            source.display()
        );

        Ok(Self { program: target.join("simulation/carrack-simulation"), active: String::new() })
    }

    pub(super) fn with_active(&self, mutant: &Mutant) -> Self {
        Self { program: self.program.clone(), active: mutant.name.clone() }
    }

    pub(in crate::cli) fn command(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.program);
        command.env(catalog::VARIABLE, &self.active);
        command
    }
}

/// Copies the directory `prefix`, without hidden files and build output. Unchanged files are not rewritten, so cargo
/// does not rebuild them.
fn copy(root: &Path, scratch: &Path, prefix: &str, mutated: &BTreeMap<String, String>) -> anyhow::Result<()> {
    fs::create_dir_all(scratch.join(prefix)).with_context(|| format!("cannot create {}", scratch.display()))?;

    for entry in fs::read_dir(root.join(prefix))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" {
            continue;
        }

        let path = format!("{prefix}{name}");
        if entry.file_type()?.is_dir() {
            copy(root, scratch, &format!("{path}/"), mutated)?;
            continue;
        }

        let content = match mutated.get(&path) {
            Some(text) => text.clone().into_bytes(),
            None => fs::read(entry.path()).with_context(|| format!("cannot read {path}"))?,
        };
        let destination = scratch.join(&path);
        if !fs::read(&destination).is_ok_and(|existing| existing == content) {
            fs::write(&destination, content).with_context(|| format!("cannot write {}", destination.display()))?;
        }
    }

    Ok(())
}
