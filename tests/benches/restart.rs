//! Fills three servers with certificates and measures the latency while they write snapshots. It then kills the leader
//! repeatedly, and measures the failover and the restart.

use std::{fs, num::NonZero, ops::Range, thread, time::Duration};

use anyhow::{Context, Error};
use carrack_tests::{
    cluster::Cluster,
    load::Load,
    server::{Server, Start},
    wait,
};
use clap::Args;
use tokio::time::Instant;

use crate::{
    comparison::{Build, Comparison},
    figures::{Figures, progress},
    issuing::Workload,
    latencies::Latencies,
    process::memory,
};

const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of clients that request certificates while the leader is killed.
const FAILOVER_CLIENTS: usize = 8;

/// The size of the datacenter, and the number of failures.
#[derive(Args)]
pub(crate) struct RestartArguments {
    /// Minimum number of unexpired certificates, each for a different service
    #[arg(long, default_value = "250000")]
    certificates: NonZero<usize>,
    /// Number of times that the leader is killed and restarted in each run
    #[arg(long, default_value_t = 5)]
    kills: usize,
    #[command(flatten)]
    comparison: Comparison,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &RestartArguments) -> anyhow::Result<()> {
    let mut figures = Figures::default();
    let result = arguments.comparison.for_each_build(|build| measure(build, arguments, &mut figures));

    // Print the partial results even if the benchmark failed, because they took minutes to measure.
    figures.print(arguments.json)?;
    result
}

fn measure(build: &Build, arguments: &RestartArguments, figures: &mut Figures) -> anyhow::Result<()> {
    let mut cluster = Cluster::builder(3).program(&build.program).form();
    let mut add = |row: &str, value| figures.add(&build.title, row, value);

    fill(&cluster, &Workload::for_cluster(&cluster)?, arguments.certificates.get(), &mut add)?;
    for server in &cluster.servers {
        add("memory per server, MiB", memory(server.process_id())?.resident_mib);
    }

    for _ in 0..arguments.kills {
        let leader = cluster.leader();
        let load = Load::start(&cluster, FAILOVER_CLIENTS);
        load.wait_for_one_after(wait::now());

        let killed_at = wait::now();
        cluster.server(&leader).kill();
        let exited_at = wait::now();
        let failover = exited_at - killed_at + load.wait_for_one_after(exited_at);
        add("next certificate after the leader is killed, s", failover.as_secs_f64());
        load.stop();

        add("restart, s", restart(&mut cluster, &leader));
        let restarted = memory(cluster.server(&leader).process_id())?;
        add("memory after a restart, MiB", restarted.resident_mib);
        add("anonymous memory after a restart, MiB", restarted.anonymous_mib);
    }

    Ok(())
}

/// Starts a stopped server, and returns the seconds until it is ready and has caught up.
pub(crate) fn restart(cluster: &mut Cluster, name: &str) -> f64 {
    let started = wait::now();
    cluster.server(name).start(Start::Again);
    cluster.server(name).wait_until_ready();
    cluster.wait_until_caught_up();
    started.elapsed().as_secs_f64()
}

/// Issues certificates at full load, and reports the latency, the failures and the elections in that time. Returns the
/// number of certificates, which slightly exceeds `certificates`.
pub(crate) fn fill(
    cluster: &Cluster,
    workload: &Workload,
    certificates: usize,
    add: &mut dyn FnMut(&str, f64),
) -> anyhow::Result<usize> {
    progress(&format!("issuing {certificates} certificates"));
    let term =
        || cluster.any().status(&cluster.token).map_err(Error::msg)?["Term"].as_f64().context("the status has no Term");
    let first_term = term()?;

    let (rounds, snapshots) = thread::scope(|scope| {
        let filling = scope.spawn(|| workload.fill(certificates));
        let snapshots = watch_snapshots(&cluster.servers, || filling.is_finished())?;
        anyhow::Ok((filling.join().ok().context("the load generator panicked")??, snapshots))
    })?;

    // Report only the second half of the load rounds, because the servers hold few certificates in the first half.
    let measured = &rounds[rounds.len() / 2..];
    let mut normal = Vec::new();
    let mut during_snapshots = Vec::new();
    for (started, latency) in measured.iter().flat_map(|round| &round.samples) {
        let overlaps = snapshots.iter().any(|snapshot| *started < snapshot.end && snapshot.start < *started + *latency);
        if overlaps { &mut during_snapshots } else { &mut normal }.push(*latency);
    }

    let seconds: f64 = measured.iter().map(|round| round.seconds).sum();
    add("certificates/s", (normal.len() + during_snapshots.len()) as f64 / seconds);
    add("p99, ms", Latencies::new(normal).percentile_ms(99));
    if !during_snapshots.is_empty() {
        add("p99 while a snapshot is written, ms", Latencies::new(during_snapshots).percentile_ms(99));
    }
    add("failed requests", rounds.iter().map(|round| round.refused.0 as f64).sum());
    add("elections under load", term()? - first_term);
    Ok(rounds.iter().map(|round| round.latencies.count()).sum())
}

/// Returns the periods in which any server had an unfinished snapshot file.
fn watch_snapshots(servers: &[Server], is_done: impl Fn() -> bool) -> anyhow::Result<Vec<Range<Instant>>> {
    let mut periods = Vec::new();
    let mut since = None;
    while !is_done() {
        let mut is_writing = false;
        for server in servers {
            for file in fs::read_dir(server.data_directory().join("snapshots"))? {
                let name = file?.file_name().to_string_lossy().into_owned();
                is_writing |= name.starts_with("snapshot-") && name.ends_with(".unfinished");
            }
        }

        if is_writing {
            since.get_or_insert_with(Instant::now);
        } else {
            periods.extend(since.take().map(|since| since..Instant::now()));
        }
        thread::sleep(SNAPSHOT_POLL_INTERVAL);
    }

    periods.extend(since.map(|since| since..Instant::now()));
    Ok(periods)
}
