//! Aggregates the results of many seeds and prints them as tables.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use tokio::time::Instant;

use crate::{
    coverage::CoveragePoint,
    world::{Report, shared::Counts},
};

/// The aggregated results of a batch of seeds.
pub(super) struct Summary {
    started: Instant,
    seeds: u64,
    failed: u64,
    /// The seeds that have no result because the machine was too busy.
    slow: BTreeSet<u64>,
    simulated: Duration,
    events: u64,
    counts: Counts,
    /// The seeds that reached each coverage point.
    marks: BTreeMap<CoveragePoint, Vec<u64>>,
    violations: BTreeMap<String, BTreeSet<u64>>,
}

impl Summary {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            seeds: 0,
            failed: 0,
            slow: BTreeSet::new(),
            simulated: Duration::ZERO,
            events: 0,
            counts: Counts::default(),
            marks: BTreeMap::new(),
            violations: BTreeMap::new(),
        }
    }

    /// Adds a seed's report, and returns a progress message with the speed and the number of failures.
    pub(super) fn add(&mut self, report: &Report) -> String {
        self.seeds += 1;
        self.failed += u64::from(!report.violations.is_empty());
        self.simulated += Duration::from_micros(report.simulated_micros);
        self.events += report.events;
        self.counts.add(&report.counts);

        report.marks.iter().for_each(|point| self.marks.entry(*point).or_default().push(report.seed));
        for violation in &report.violations {
            self.violations.entry(violation.invariant.clone()).or_default().insert(report.seed);
        }

        format!("{:.0}x real time, {} failed", self.speed(), self.failed)
    }

    /// Records a seed that did not finish because the machine was too busy.
    pub(super) fn add_slow(&mut self, seed: u64) {
        self.slow.insert(seed);
    }

    /// Returns whether no seed has produced a result.
    pub(super) fn is_empty(&self) -> bool {
        self.seeds == 0
    }

    pub(super) fn failures(&self) -> usize {
        usize::try_from(self.failed).unwrap_or(usize::MAX)
    }

    /// Returns the descriptions of the coverage points that no seed reached.
    pub(super) fn missed_coverage_points(&self) -> Vec<&'static str> {
        CoveragePoint::ALL.iter().filter(|point| !self.marks.contains_key(point)).map(|point| point.name()).collect()
    }

    fn speed(&self) -> f64 {
        self.simulated.as_secs_f64() / self.started.elapsed().as_secs_f64().max(1e-3)
    }

    #[expect(clippy::print_stdout, reason = "this is a command line")]
    pub(super) fn print(&self) {
        println!(
            "{} seeds, {} failed; {:.0} simulated seconds in {:.0} s ({:.0}x real time); {} events, {} applied entries checked, {} handshakes",
            self.seeds,
            self.failed,
            self.simulated.as_secs_f64(),
            self.started.elapsed().as_secs_f64(),
            self.speed(),
            self.events,
            self.counts.applied,
            self.counts.handshakes,
        );
        if !self.slow.is_empty() {
            let seeds: Vec<String> = self.slow.iter().map(u64::to_string).collect();
            // `.ci/steps.sh` searches the output for "were given up".
            println!("{} seeds were given up, because the machine was busy: {}", seeds.len(), seeds.join(" "));
        }

        println!("{}", self.operations());
        println!(
            "{}",
            table(
                ["fault", "times"],
                self.counts.faults.iter().map(|(class, times)| [class.clone(), times.to_string()])
            )
        );

        let marks = CoveragePoint::ALL.iter().map(|point| {
            let seeds = self.marks.get(point).map(Vec::as_slice).unwrap_or_default();
            let lowest = seeds.iter().min().map(u64::to_string).unwrap_or_default();
            [point.name().to_owned(), seeds.len().to_string(), lowest]
        });
        println!("{}", table(["coverage point", "seeds", "lowest seed"], marks));

        if !self.violations.is_empty() {
            let rows = self.violations.iter().map(|(invariant, seeds)| {
                [invariant.clone(), seeds.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")]
            });
            println!("{}", table(["violated invariant", "seeds"], rows));
        }
    }

    fn operations(&self) -> Table {
        let kinds: BTreeSet<&String> = self.counts.operations.keys().chain(self.counts.failures.keys()).collect();
        let count = |table: &BTreeMap<String, u64>, kind: &String| table.get(kind).copied().unwrap_or(0).to_string();
        let rows = kinds
            .into_iter()
            .map(|kind| [kind.clone(), count(&self.counts.operations, kind), count(&self.counts.failures, kind)]);
        table(["operation", "succeeded", "rejected or unknown"], rows)
    }
}

fn table<const COLUMNS: usize>(head: [&str; COLUMNS], rows: impl Iterator<Item = [String; COLUMNS]>) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(head);
    for row in rows {
        table.add_row(row);
    }
    table
}
