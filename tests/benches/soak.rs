//! The soak test. It runs a datacenter under constant churn, and fails unless every table, the memory, the disk use
//! and the open files level off.
//!
//! It uses short lifetimes in real time. Cluster time follows the monotonic clock, so accelerating it would also
//! shorten every network timeout.

mod churn;
mod datacenter;
mod plot;
mod series;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Error, ensure};
use carrack_tests::{binary, wait};
use clap::{Args, value_parser};

use self::{
    churn::{ACTIVITIES, Activity},
    datacenter::Datacenter,
    series::{Recording, Unit},
};
use crate::{
    figures::{Figures, progress},
    process::{disk_mib, memory, open_files},
};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// How far an activity may fall behind its schedule. A declining load could hide a leak.
const LAG_MAX: Duration = Duration::from_secs(60);
/// A CRL keeps an entry for one `LeafCertTTL`, which is at least an hour. The table `crl_entries` therefore levels off
/// within the warm-up only in a run of this length.
const CRL_CHECK_MINUTES_MIN: u16 = 180;

/// Options of the soak test.
#[derive(Args)]
pub(crate) struct SoakArguments {
    /// Length of the run; its first third is a warm-up, which must outlast the records' lifetimes
    #[arg(long, env = "CARRACK_SOAK_MINUTES", default_value_t = 60, value_parser = value_parser!(u16).range(1..))]
    minutes: u16,
    /// The servers' audit.size_max; the disk use grows until the audit log has reached it
    #[arg(long, value_name = "SIZE", default_value = "1MiB")]
    audit_size_max: String,
    /// Where to write the SVG plot; default: soak.svg in cargo's target directory
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

pub(crate) fn run(arguments: &SoakArguments) -> anyhow::Result<()> {
    let plot_file = arguments.plot.clone().unwrap_or_else(|| binary::target_directory().join("soak.svg"));
    let write_plot = |svg: &str| {
        fs::write(&plot_file, svg).with_context(|| format!("cannot write the plot to {}", plot_file.display()))
    };
    // Detect a wrong path before the run, and remove the plot of an earlier run.
    write_plot("")?;

    let datacenter = Datacenter::start(&arguments.audit_size_max)?;
    progress(&format!("running for {} min; the plot will be in {}", arguments.minutes, plot_file.display()));
    let mut recording = Recording::default();
    let started = wait::now();
    let result = record_under_churn(&datacenter, Duration::from_mins(arguments.minutes.into()), &mut recording);

    if arguments.minutes < CRL_CHECK_MINUTES_MIN {
        progress(&format!("crl_entries is not checked, because that needs a run of {CRL_CHECK_MINUTES_MIN} min"));
        recording.exempt("crl_entries");
    }

    // Report the samples even if the churn failed, because they may show why.
    write_plot(&plot::render(&recording, started.elapsed()))?;
    print_levels(&recording)?;
    result?;

    let churned_tables = Vec::from_iter(ACTIVITIES.iter().flat_map(|activity| activity.tables).copied());
    let violations = recording.violations(&churned_tables);
    ensure!(violations.is_empty(), "the soak test failed; see {}:\n{}", plot_file.display(), violations.join("\n"));
    Ok(())
}

/// Takes samples until `duration` has passed or an activity has failed.
fn record_under_churn(datacenter: &Datacenter, duration: Duration, recording: &mut Recording) -> anyhow::Result<()> {
    let should_stop = &AtomicBool::new(false);

    thread::scope(|scope| {
        let workers = ACTIVITIES.each_ref().map(|activity| scope.spawn(|| repeat(activity, datacenter, should_stop)));

        let started = wait::now();
        let mut result = Ok(());
        while result.is_ok() && started.elapsed() < duration && !workers.iter().any(|worker| worker.is_finished()) {
            result = sample(datacenter, recording);
            thread::sleep(SAMPLE_INTERVAL);
        }

        should_stop.store(true, Ordering::Relaxed);
        for (activity, worker) in ACTIVITIES.iter().zip(workers) {
            let outcome = worker.join().ok().context("its thread panicked").flatten();
            result = result.and(outcome.with_context(|| format!("the churn of {} failed", activity.name)));
        }
        result
    })
}

fn repeat(activity: &Activity, datacenter: &Datacenter, should_stop: &AtomicBool) -> anyhow::Result<()> {
    let started = wait::now();

    for round in (0..).take_while(|_| !should_stop.load(Ordering::Relaxed)) {
        (activity.run_round)(datacenter, round)?;

        let next_round = activity.period * (round + 1);
        let lag = started.elapsed().saturating_sub(next_round);
        ensure!(lag < LAG_MAX, "it is {} s behind its schedule; check whether the machine is busy", lag.as_secs());
        thread::sleep(next_round.saturating_sub(started.elapsed()));
    }
    Ok(())
}

fn sample(datacenter: &Datacenter, recording: &mut Recording) -> anyhow::Result<()> {
    for server in &datacenter.cluster.servers {
        sample_process(&format!("server {}", server.name), server.process_id(), &server.data_directory(), recording)?;
    }
    sample_process("agent", datacenter.agent.process_id(), &datacenter.agent.data_directory(), recording)?;

    // The tables are replicated, so one server's counts suffice.
    let metrics = datacenter.operator(0).send("GET", "/metrics", None).map_err(Error::msg)?;
    ensure!(metrics.status == 200, "GET /metrics: {} {}", metrics.status, metrics.body);

    let sorted_lines = BTreeSet::from_iter(metrics.body.lines());
    for line in sorted_lines.iter().filter_map(|line| line.strip_prefix("carrack_table_records{table=\"")) {
        let (table, count) = line.split_once("\"} ").with_context(|| format!("cannot parse the metric of {line}"))?;
        let unit = if table.ends_with("_bytes") { Unit::TableBytes } else { Unit::Records };
        recording.add(table, unit, count.parse()?);
    }
    Ok(())
}

fn sample_process(name: &str, process: u32, data_directory: &Path, recording: &mut Recording) -> anyhow::Result<()> {
    let memory = memory(process).with_context(|| format!("cannot read the memory of {name}, which may have exited"))?;

    recording.add(name, Unit::MemoryMib, memory.resident_mib);
    recording.add(name, Unit::DiskMib, disk_mib(data_directory)?);
    recording.add(name, Unit::OpenFiles, open_files(process)? as f64);
    Ok(())
}

fn print_levels(recording: &Recording) -> anyhow::Result<()> {
    let mut figures = Figures::default();

    for series in recording.nonzero_series() {
        for (column, values) in ["warm-up", "second third", "last third"].into_iter().zip(series.thirds()) {
            values.iter().for_each(|value| figures.add(column, &series.title(), *value));
        }
    }
    figures.print(false)
}
