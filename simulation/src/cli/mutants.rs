//! The `mutants` command, which tests the simulator with deliberate bugs (mutants). A mutant that no seed catches
//! reveals a gap in the invariants or the workloads.

mod build;
mod catalog;

use std::{collections::BTreeSet, fs, iter, num::NonZeroUsize, path::Path, pin::pin, thread::available_parallelism};

use anyhow::{Context, ensure};
use clap::Args;
use futures::StreamExt;

pub(super) use self::build::MutatedBuild;
use self::catalog::Mutant;
use super::{
    one::RunSpec,
    progress::{bar, print_status},
    runner,
    saved::{self, SavedScenario},
};
use crate::scenario::takeover::SEEDS_PER_BLOCK;

#[derive(Debug, Args)]
pub(super) struct MutantsArgs {
    /// Run only this mutant; can be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// The number of seeds to try if a mutant's recorded seed does not catch it
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// The first seed to try if a mutant's recorded seed does not catch it; by default, the start of the recorded
    /// seed's block of 1,000,000 seeds
    #[arg(long)]
    from: Option<u64>,
    /// The number of seeds to run in parallel; by default, one per CPU core
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Write the seed and invariant that caught each mutant to its file, and regenerate simulation/mutants/README.md
    #[arg(long)]
    update: bool,
}

impl MutantsArgs {
    pub(super) fn run(&self) -> anyhow::Result<bool> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("the simulator is not in a workspace")?;
        let mutants = catalog::load(root)?;
        for name in &self.only {
            let exists = mutants.iter().any(|mutant| mutant.name == *name);
            ensure!(exists, "no mutant is named `{name}`; they are the files in {}", catalog::DIRECTORY);
        }

        let build = MutatedBuild::new(root, &mutants)?;
        let chosen: Vec<&Mutant> =
            mutants.iter().filter(|mutant| self.only.is_empty() || self.only.contains(&mutant.name)).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let scenarios = SavedScenario::read_all(&root.join(saved::FOLDER))?;

        let bar = bar(Some(chosen.len() as u64));
        let mut caught = 0;
        let mut verified_runs = BTreeSet::new();
        for &mutant in &chosen {
            bar.set_message(mutant.name.clone());
            let detection = runtime.block_on(self.find_seed(&build, mutant, &scenarios))?;

            // Many mutants share a seed, and its run without a mutant is always the same.
            if let Some(detection) = &detection
                && verified_runs.insert(detection.run.arguments())
            {
                runtime.block_on(verify_without_mutant(&build, &detection.run))?;
            }
            bar.suspend(|| print_status(&describe(mutant, detection.as_ref())));

            if let Some(detection) = detection {
                caught += 1;
                if self.update {
                    record(root, mutant, &detection)?;
                }
            }
            bar.inc(1);
        }
        bar.finish_and_clear();

        if self.update {
            let table = catalog::table(&catalog::load(root)?);
            fs::write(root.join(catalog::TABLE), table).with_context(|| format!("cannot write {}", catalog::TABLE))?;
        }

        print_status(&format!("{caught} of {} mutants were caught", chosen.len()));
        print_status(&format!("to replay one: {}=NAME {} replay SEED", catalog::VARIABLE, build.program.display()));
        Ok(caught == chosen.len())
    }

    /// Returns the first seed that fails with the mutant. The seed in the mutant's file is tried first, and then the
    /// saved `scenarios` with that seed, because changes to the generator can lose a rare sequence of faults.
    async fn find_seed(
        &self,
        build: &MutatedBuild,
        mutant: &Mutant,
        scenarios: &[SavedScenario],
    ) -> anyhow::Result<Option<MutantDetection>> {
        let jobs = self.jobs.map_or_else(|| available_parallelism().map_or(1, NonZeroUsize::get), NonZeroUsize::get);
        let from = self.from.unwrap_or((mutant.seed - mutant.seed % SEEDS_PER_BLOCK).max(1));
        let others = (from..from.saturating_add(self.seeds)).filter(|seed| *seed != mutant.seed);
        let saved = scenarios.iter().filter(|saved| saved.scenario().seed == mutant.seed).cloned();

        let specs = iter::once(RunSpec::from_seed(mutant.seed))
            .chain(saved.map(RunSpec::saved))
            .chain(others.map(RunSpec::from_seed))
            .map(|spec| RunSpec { build: Some(build.with_active(mutant)), ..spec });

        let mut results = pin!(runner::run_in_order(specs, jobs));
        while let Some(result) = results.next().await.transpose()? {
            // A seed whose process exits without a report has not caught the mutant, because it names no violated
            // invariant.
            if let Some(violation) = result.violation().filter(|violation| violation.invariant != runner::PROCESS) {
                let invariant = violation.invariant.clone();
                return Ok(Some(MutantDetection { seed: result.spec.scenario().seed, invariant, run: result.spec }));
            }
        }
        Ok(None)
    }
}

/// Checks that a run passes while no mutant is active. Otherwise its failure proves nothing about a mutant.
async fn verify_without_mutant(build: &MutatedBuild, run: &RunSpec) -> anyhow::Result<()> {
    let control = runner::run_one(RunSpec { build: Some(build.clone()), ..run.clone() }).await?;

    ensure!(
        control.report.is_some_and(|report| report.violations.is_empty()),
        "`replay {}` does not pass with all mutants inactive. If it passes in `cargo simulate`, an edit changes behavior \
         without its switch",
        run.arguments().join(" ")
    );
    Ok(())
}

/// A seed that detects a mutant, and the invariant that it violates.
struct MutantDetection {
    seed: u64,
    invariant: String,
    run: RunSpec,
}

fn describe(mutant: &Mutant, detection: Option<&MutantDetection>) -> String {
    let Some(MutantDetection { seed, invariant, .. }) = detection else {
        return format!("{}: NOT CAUGHT", mutant.name);
    };
    let line = format!("{}: caught by {invariant} with seed {seed}", mutant.name);
    if (*seed, invariant) == (mutant.seed, &mutant.invariant) {
        line
    } else {
        format!("{line} (recorded: {} with seed {})", mutant.invariant, mutant.seed)
    }
}

/// Updates the `invariant` and `seed` lines in the mutant's file, and preserves its comments and layout.
fn record(root: &Path, mutant: &Mutant, detection: &MutantDetection) -> anyhow::Result<()> {
    let path = root.join(catalog::DIRECTORY).join(format!("{}.toml", mutant.name));
    let mut lines: Vec<String> = fs::read_to_string(&path)?.lines().map(str::to_owned).collect();

    for (key, value) in [("invariant", format!("{:?}", detection.invariant)), ("seed", detection.seed.to_string())] {
        let line = lines.iter_mut().find(|line| line.split('=').next().is_some_and(|start| start.trim() == key));
        *line.with_context(|| format!("{} has no line `{key} = ...`", path.display()))? = format!("{key} = {value}");
    }

    fs::write(&path, lines.join("\n") + "\n").with_context(|| format!("cannot write {}", path.display()))
}
