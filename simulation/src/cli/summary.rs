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
    began: Instant,
    seeds: u64,
    failed: u64,
    /// Those of which nothing is known, because the machine was busy.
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
            began: Instant::now(),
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

    /// Adds a seed; how fast it goes so far.
    pub(super) fn add(&mut self, report: &Report) -> String {
        self.seeds += 1;
        self.failed += u64::from(!report.violations.is_empty());
        self.simulated += Duration::from_micros(report.simulated_micros);
        self.events += report.events;
        self.counts.add(&report.counts);
        report.marks.iter().for_each(|mark| self.marks.entry(*mark).or_default().push(report.seed));
        for violation in &report.violations {
            self.violations.entry(violation.invariant.clone()).or_default().insert(report.seed);
        }
        format!("{:.0}x real time, {} failed", self.speed(), self.failed)
    }

    /// Adds a seed that the machine was too busy for.
    pub(super) fn add_slow(&mut self, seed: u64) {
        self.slow.insert(seed);
    }

    /// Whether no seed has ended.
    pub(super) fn is_empty(&self) -> bool {
        self.seeds == 0
    }

    pub(super) fn failures(&self) -> usize {
        usize::try_from(self.failed).unwrap_or(usize::MAX)
    }

    /// The situations that no seed hit.
    pub(super) fn missed_marks(&self) -> Vec<&'static str> {
        CoveragePoint::ALL.iter().filter(|mark| !self.marks.contains_key(mark)).map(|mark| mark.name()).collect()
    }

    fn speed(&self) -> f64 {
        self.simulated.as_secs_f64() / self.began.elapsed().as_secs_f64().max(1e-3)
    }

    #[expect(clippy::print_stdout, reason = "this is a command line")]
    pub(super) fn print(&self) {
        println!(
            "{} seeds, {} failed; {:.0} simulated seconds in {:.0} s ({:.0}x real time); {} events, {} applied entries checked, {} handshakes",
            self.seeds,
            self.failed,
            self.simulated.as_secs_f64(),
            self.began.elapsed().as_secs_f64(),
            self.speed(),
            self.events,
            self.counts.applied,
            self.counts.handshakes,
        );
        if !self.slow.is_empty() {
            let seeds: Vec<String> = self.slow.iter().map(u64::to_string).collect();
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
        let marks = CoveragePoint::ALL.iter().map(|mark| {
            let seeds = self.marks.get(mark).map(Vec::as_slice).unwrap_or_default();
            let lowest = seeds.iter().min().map(u64::to_string).unwrap_or_default();
            [mark.name().to_owned(), seeds.len().to_string(), lowest]
        });
        println!("{}", table(["situation", "seeds", "lowest seed"], marks));
        if !self.violations.is_empty() {
            let rows = self.violations.iter().map(|(invariant, seeds)| {
                [invariant.clone(), seeds.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")]
            });
            println!("{}", table(["does not hold", "seeds"], rows));
        }
    }

    fn operations(&self) -> Table {
        let kinds: BTreeSet<&String> = self.counts.operations.keys().chain(self.counts.failures.keys()).collect();
        let count = |table: &BTreeMap<String, u64>, kind: &String| table.get(kind).copied().unwrap_or(0).to_string();
        let rows = kinds
            .into_iter()
            .map(|kind| [kind.clone(), count(&self.counts.operations, kind), count(&self.counts.failures, kind)]);
        table(["operation", "done", "refused or unknown"], rows)
    }
}

fn table<const COLUMNS: usize>(head: [&str; COLUMNS], rows: impl Iterator<Item = [String; COLUMNS]>) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(head);
    rows.for_each(|row| {
        table.add_row(row);
    });
    table
}
