//! Repeats a benchmark, and interleaves the runs of several builds so that a drift in the machine's speed affects all.

use std::{num::NonZero, path::PathBuf};

use anyhow::Context;
use carrack_tests::binary;
use clap::Args;

use crate::figures::progress;

/// A carrack binary, and the heading of its column.
pub(crate) struct Build {
    pub(crate) program: PathBuf,
    pub(crate) title: String,
}

impl Build {
    pub(crate) fn under_test() -> Self {
        Self { program: binary::carrack().into(), title: "carrack".into() }
    }

    /// Returns the heading of one of several columns for this build.
    pub(crate) fn column(&self, variant: &str) -> String {
        format!("{}, {variant}", self.title)
    }
}

/// The builds to compare, and the number of runs.
#[derive(Args)]
pub(crate) struct Comparison {
    /// Another carrack binary to measure in interleaved runs; may be repeated
    #[arg(long, value_name = "FILE")]
    compare_with: Vec<PathBuf>,
    /// Number of runs of each program, each with new servers
    #[arg(long, default_value = "3")]
    runs: NonZero<usize>,
}

impl Comparison {
    pub(crate) fn other_builds(&self) -> anyhow::Result<Vec<Build>> {
        let find = |path: &PathBuf| {
            let program =
                path.canonicalize().with_context(|| format!("cannot find --compare-with {}", path.display()))?;
            Ok(Build { title: program.display().to_string(), program })
        };
        self.compare_with.iter().map(find).collect()
    }

    /// Returns the order of the contenders in each run. Every second run reverses it, so that none is always first.
    pub(crate) fn schedule<'a, T>(&self, contenders: &'a [T]) -> impl Iterator<Item = Vec<&'a T>> {
        (1..=self.runs.get()).map(|run| {
            progress(&format!("run {run} of {}", self.runs));
            if run % 2 == 1 { contenders.iter().collect() } else { contenders.iter().rev().collect() }
        })
    }

    /// Calls `measure` once per run for the build under test and for each other build. Stops at the first error.
    pub(crate) fn for_each_build(&self, mut measure: impl FnMut(&Build) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut builds = self.other_builds()?;
        builds.insert(0, Build::under_test());

        for build in self.schedule(&builds).flatten() {
            progress(&format!("measuring {}", build.title));
            measure(build).with_context(|| format!("cannot measure {}", build.title))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_second_run_reverses_the_order() {
        let comparison = Comparison { compare_with: Vec::new(), runs: NonZero::new(3).unwrap() };
        assert_eq!(String::from_iter(comparison.schedule(&['a', 'b']).flatten()), "abbaab");
    }
}
