//! The `run` command, which runs many seeds, prints a summary and fails if any invariant is violated.

use std::{collections::BTreeMap, num::NonZeroUsize, path::Path, thread::available_parallelism, time::Duration};

use clap::Args;
use futures::StreamExt;
use indicatif::ProgressBar;
use rand::{TryRng, rngs::SysRng};
use tokio::time::Instant;

use super::{
    describe,
    one::RunSpec,
    progress::{bar, print_status},
    runner::{self, RunResult},
    saved::{FOLDER, SavedScenario},
    summary::Summary,
};
use crate::{
    scenario::{composed, configuration, http, old_data, ports, takeover::SEEDS_PER_BLOCK, transparent},
    world::{Report, shared::Violation},
};

/// Trace digests by seed, used to check that two runs of a seed are identical.
#[derive(Default)]
struct TraceDigests(BTreeMap<u64, String>);

impl TraceDigests {
    /// Records the digest and returns whether this is the seed's second run. Adds a violation to `report` if the digest
    /// differs from the first run's.
    fn check_repeat(&mut self, report: &mut Report) -> bool {
        let Some(first) = self.0.insert(report.seed, report.digest.clone()) else { return false };
        if first != report.digest {
            let text = format!("the seed is not deterministic: its trace digest was {first}, then {}", report.digest);
            report.violations.push(Violation { invariant: "same_seed_same_trace".into(), text });
        }
        true
    }
}

/// The number of failures that are printed in full. Later failures get one line each.
const DETAILED_FAILURES_MAX: usize = 3;

/// The number of seeds to run if neither `--seeds` nor `--minutes` is given.
const DEFAULT_SEED_COUNT: u64 = 200;

/// Arguments of the `run` command.
#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// The number of seeds to run; by default 200, or unlimited with `--minutes`
    #[arg(long)]
    seeds: Option<u64>,
    /// Stop starting new seeds after this many minutes; seeds that have started run to completion
    #[arg(long)]
    minutes: Option<u64>,
    /// The first seed of a consecutive range; random by default
    #[arg(long)]
    from: Option<u64>,
    /// Choose a random range of seeds in which datacenters are lost, recovered and promoted
    #[arg(long, conflicts_with_all = ["from", "regressions"])]
    takeovers: bool,
    /// Choose a random range of seeds in which roots are rotated under Linkerd and Istio proxies
    #[arg(long, conflicts_with_all = ["from", "regressions", "takeovers"])]
    proxies: bool,
    /// Choose a random range of seeds in which programs reload late, and agents and datacenters stay absent
    #[arg(long, conflicts_with_all = ["from", "regressions", "takeovers", "proxies"])]
    absences: bool,
    /// Choose a random range of seeds in which servers crash while the primary role moves to another datacenter
    #[arg(long, conflicts_with_all = ["from", "regressions", "takeovers", "proxies", "absences"])]
    switchovers: bool,
    /// Choose a random range of seeds in which proxies use the service catalog while servers and agents fail
    #[arg(long, conflicts_with_all = ["from", "regressions", "takeovers", "proxies", "absences", "switchovers"])]
    discovery: bool,
    /// Choose a random range of seeds in which pods with their own agents end while the Kubernetes API server fails
    #[arg(
        long,
        conflicts_with_all = ["from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery"]
    )]
    pod_agents: bool,
    /// Choose a random range of seeds in which people sign in through an OpenID provider while servers fail
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
        ]
    )]
    sign_ins: bool,
    /// Choose a random range of seeds in which the operator combines switchovers, promotions and rollbacks
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
            "sign_ins",
        ]
    )]
    composed: bool,
    /// Choose a random range of seeds in which the operator offboards a person around a switchover and a recovery
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
            "sign_ins", "composed",
        ]
    )]
    offboarding: bool,
    /// Choose a random range of seeds in which proxies enforce changing HTTP rules while servers and their agent fail
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
            "sign_ins", "composed", "offboarding",
        ]
    )]
    http: bool,
    /// Choose a random range of seeds in which agents and datacenters of different releases enforce intentions for ports
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
            "sign_ins", "composed", "offboarding", "http",
        ]
    )]
    ports: bool,
    /// Choose a random range of seeds in which transparent pods connect to each other's Kubernetes addresses
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
            "sign_ins", "composed", "offboarding", "http", "ports",
        ]
    )]
    transparent: bool,
    /// Choose a random range of seeds in which the servers distribute agent settings and order other datacenters
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
            "sign_ins", "composed", "offboarding", "http", "ports", "transparent",
        ]
    )]
    configuration: bool,
    /// Start at a random seed that upgrades data of an old feature level
    #[arg(
        long,
        conflicts_with_all = [
            "from", "regressions", "takeovers", "proxies", "absences", "switchovers", "discovery", "pod_agents",
            "sign_ins", "composed", "offboarding", "http", "ports", "transparent", "configuration",
        ]
    )]
    old_data: bool,
    /// Comma-separated seeds to run in addition to the range
    #[arg(long, value_name = "SEEDS", value_delimiter = ',', conflicts_with = "minutes")]
    also: Vec<u64>,
    /// The number of seeds to run in parallel; by default, one per CPU core
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Run this many of the seeds twice and check that their traces are identical
    #[arg(long, default_value_t = 0)]
    twice: u64,
    /// Run the saved regression scenarios in `simulation/seeds/` instead of generated ones
    #[arg(long, conflicts_with_all = ["seeds", "minutes", "from", "also", "twice"])]
    regressions: bool,
    /// Has no effect: the command always continues after a failure
    #[arg(long, hide = true)]
    keep_going: bool,
    /// Fail if any coverage point was not reached by at least one seed
    #[arg(long)]
    marks: bool,
}

impl RunArgs {
    pub(super) fn run(self) -> anyhow::Result<bool> {
        let jobs = self.jobs.map_or_else(|| available_parallelism().map_or(1, NonZeroUsize::get), NonZeroUsize::get);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;

        if self.regressions {
            let runs = SavedScenario::read_all(Path::new(FOLDER))?;
            print_status(&format!("{} saved scenarios, {jobs} in parallel", runs.len()));
            let bar = bar(Some(runs.len() as u64));
            return runtime.block_on(self.run_all(runs.into_iter().map(RunSpec::saved), jobs, &bar));
        }

        let first = match self.from {
            Some(first) => first,
            None if self.takeovers => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK + SEEDS_PER_BLOCK,
            None if self.proxies => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK + 2 * SEEDS_PER_BLOCK,
            None if self.absences => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK + 3 * SEEDS_PER_BLOCK,
            None if self.switchovers => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK + 4 * SEEDS_PER_BLOCK,
            None if self.discovery => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK + 5 * SEEDS_PER_BLOCK,
            None if self.pod_agents => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK + 6 * SEEDS_PER_BLOCK,
            None if self.sign_ins => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK + 7 * SEEDS_PER_BLOCK,
            // The range starts in the first half of the only block, so that it also ends in that block.
            None if self.composed => composed::SEEDS.start + SysRng.try_next_u64()? % (SEEDS_PER_BLOCK / 2),
            None if self.offboarding => {
                composed::OFFBOARDING_SEEDS.start + SysRng.try_next_u64()? % (SEEDS_PER_BLOCK / 2)
            }
            None if self.http => http::SEEDS.start + SysRng.try_next_u64()? % (SEEDS_PER_BLOCK / 2),
            None if self.configuration => configuration::SEEDS.start + SysRng.try_next_u64()? % (SEEDS_PER_BLOCK / 2),
            None if self.old_data => old_data::SEEDS.start + SysRng.try_next_u64()? % (SEEDS_PER_BLOCK / 2),
            None if self.ports => ports::SEEDS.start + SysRng.try_next_u64()? % (SEEDS_PER_BLOCK / 2),
            None if self.transparent => transparent::SEEDS.start + SysRng.try_next_u64()? % (SEEDS_PER_BLOCK / 2),
            None => (SysRng.try_next_u64()? >> 40) * 8 * SEEDS_PER_BLOCK,
        };
        let count = self.seeds.or_else(|| self.minutes.is_none().then_some(DEFAULT_SEED_COUNT));
        let last = first.saturating_add(count.unwrap_or(u64::MAX));

        let seeds = match count {
            Some(_) => format!("seeds {first} to {}", last.saturating_sub(1)),
            None => format!("seeds from {first}"),
        };
        let limit = self.minutes.map(|minutes| format!(" for {minutes} minutes")).unwrap_or_default();
        let more = if self.also.is_empty() { String::new() } else { format!(" and {} more", self.also.len()) };
        print_status(&format!("{seeds}{more}{limit}, {jobs} in parallel"));

        let deadline = self.minutes.map(|minutes| Instant::now() + Duration::from_secs(minutes.saturating_mul(60)));
        let times = |seed: u64| if seed - first < self.twice { 2 } else { 1 };
        let runs = (first..last).flat_map(|seed| std::iter::repeat_n(RunSpec::from_seed(seed), times(seed)));
        let runs = runs.chain(self.also.iter().copied().map(RunSpec::from_seed));
        let runs = runs.take_while(|_| deadline.is_none_or(|deadline| Instant::now() < deadline));

        let bar =
            bar(count.map(|count| count.saturating_add(self.twice.min(count)).saturating_add(self.also.len() as u64)));
        runtime.block_on(self.run_all(runs, jobs, &bar))
    }

    async fn run_all(
        &self,
        runs: impl Iterator<Item = RunSpec>,
        jobs: usize,
        bar: &ProgressBar,
    ) -> anyhow::Result<bool> {
        bar.enable_steady_tick(Duration::from_millis(250));
        let mut summary = Summary::new();
        let mut traces = TraceDigests::default();
        let mut last = None;

        let mut results = std::pin::pin!(runner::run(runs, jobs));
        while let Some(result) = results.next().await {
            let RunResult { spec, report } = result?;
            bar.inc(1);
            last = last.max(Some(spec.seed));

            let Some(mut report) = report else {
                summary.add_slow(spec.seed);
                continue;
            };
            // Two saved scenarios can share a seed, so their traces are not compared.
            if !self.regressions && traces.check_repeat(&mut report) && report.violations.is_empty() {
                continue;
            }

            bar.set_message(summary.add(&report));
            if !report.violations.is_empty() {
                let text = if summary.failures() <= DETAILED_FAILURES_MAX {
                    describe::failure(&spec, &report)
                } else {
                    describe::failure_line(&spec, &report)
                };
                bar.suspend(|| print_status(&text));
            }
        }
        bar.finish_and_clear();

        summary.print();
        if let Some(last) = last.filter(|_| self.minutes.is_some()) {
            print_status(&format!("the last seed was {last}"));
        }

        let missed = summary.missed_coverage_points();
        if self.marks && !missed.is_empty() {
            print_status(&format!("coverage points not reached: {}", missed.join("; ")));
            return Ok(false);
        }

        if summary.is_empty() {
            print_status("no result: no seed ran to completion");
        }
        Ok(summary.failures() == 0 && !summary.is_empty())
    }
}
