//! The `shrink` command, which finds the smallest set of faults that still makes a failing seed fail. It uses Zeller's
//! delta debugging algorithm (ddmin).

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::Args;
use futures::StreamExt;

use super::{FaultNumbers, describe, one::RunSpec, progress::print_status, runner, saved};

/// Shrinking stops after this many simulation runs.
const TRIES_MAX: usize = 400;

/// Arguments of the `shrink` command.
#[derive(Debug, Args)]
pub(super) struct ShrinkArgs {
    #[command(flatten)]
    spec: RunSpec,
    /// Save the minimized scenario to this file
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

impl ShrinkArgs {
    pub(super) fn run(&self) -> anyhow::Result<bool> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(shrink(&self.spec, self.save.as_deref()))
    }
}

async fn shrink(spec: &RunSpec, save: Option<&Path>) -> anyhow::Result<bool> {
    let original = runner::run_one(spec.clone()).await?;
    anyhow::ensure!(original.report.is_some(), "seed {} did not finish because the machine is too busy", spec.seed);
    let Some(violation) = original.violation() else {
        print_status(&format!("seed {} does not fail: there is nothing to shrink", spec.seed));
        return Ok(true);
    };

    let invariant = violation.invariant.clone();
    let mut numbers: Vec<usize> = spec.scenario().plan.iter().map(|planned| planned.number).collect();
    print_status(&format!("seed {} violates {invariant} with {} faults", spec.seed, numbers.len()));

    let mut parts = 1;
    let mut tries = 0;
    while !numbers.is_empty() && tries < TRIES_MAX {
        let candidates = candidates(&numbers, parts);
        tries += candidates.len();
        match first_failing(spec, &invariant, candidates).await? {
            Some(smaller) => {
                parts = parts.saturating_sub(1).clamp(1, smaller.len().max(1));
                numbers = smaller;
                print_status(&format!("  still fails with {} faults", numbers.len()));
            }
            None if parts >= numbers.len() => break,
            None => parts = (parts * 2).min(numbers.len()),
        }
    }

    let minimal = RunSpec { only: Some(FaultNumbers(numbers.into_iter().collect())), ..spec.clone() };
    let report = runner::run_one(minimal.clone()).await?.report;
    let report = report.with_context(|| format!("the machine is too busy to run {}", minimal.arguments().join(" ")))?;
    print_status(&describe::failure(&minimal, &report));

    if let Some(path) = save {
        let texts = report.violations.iter().map(|violation| format!("{}: {}", violation.invariant, violation.text));
        saved::write(path, &minimal, &texts.collect::<Vec<_>>().join("; "), &describe::commit())?;
    }
    Ok(false)
}

/// Splits the fault numbers into `parts` chunks and returns the complement of each chunk. For one part, returns the
/// empty set and both halves.
fn candidates(numbers: &[usize], parts: usize) -> Vec<Vec<usize>> {
    // One half of a single fault would be the same set again.
    if numbers.len() == 1 {
        return vec![Vec::new()];
    }

    if parts == 1 {
        let half = numbers.len() / 2;
        return vec![Vec::new(), numbers[..half].to_vec(), numbers[half..].to_vec()];
    }

    let size = numbers.len().div_ceil(parts);
    let without = |part: usize| {
        let dropped = part * size..((part + 1) * size).min(numbers.len());
        numbers
            .iter()
            .enumerate()
            .filter(|(position, _)| !dropped.contains(position))
            .map(|(_, number)| *number)
            .collect()
    };
    (0..numbers.len().div_ceil(size)).map(without).collect()
}

/// Runs the candidates in parallel, and returns the first to finish with a violation of `invariant`.
async fn first_failing(
    spec: &RunSpec,
    invariant: &str,
    candidates: Vec<Vec<usize>>,
) -> anyhow::Result<Option<Vec<usize>>> {
    let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let specs = candidates.into_iter().map(|numbers| RunSpec {
        only: Some(FaultNumbers(numbers.into_iter().collect::<BTreeSet<_>>())),
        ..spec.clone()
    });

    let mut results = std::pin::pin!(runner::run(specs, jobs));
    while let Some(result) = results.next().await {
        let result = result?;
        let violations = result.report.iter().flat_map(|report| &report.violations);
        if violations.into_iter().any(|violation| violation.invariant == invariant) {
            return Ok(result.spec.only.map(|only| only.0.into_iter().collect()));
        }
    }

    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_leave_out_every_part_once() {
        assert_eq!(candidates(&[1, 2, 3, 4], 2), [vec![3, 4], vec![1, 2]]);
        assert_eq!(candidates(&[1, 2, 3], 3), [vec![2, 3], vec![1, 3], vec![1, 2]]);
        assert_eq!(candidates(&[5, 6, 7], 1), [vec![], vec![5], vec![6, 7]]);
        assert_eq!(candidates(&[5], 1), [Vec::<usize>::new()]);
    }
}
