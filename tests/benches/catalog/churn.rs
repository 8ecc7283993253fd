//! Compares the issuing rate in a quiet catalog with the rate while every agent's health flaps.

use std::{ops::Range, process, thread, time::Duration};

use anyhow::{Context, Error, anyhow};
use carrack_tests::{
    cluster::Cluster,
    http::{Http, runtime},
    server::Server,
};
use futures::future::try_join_all;
use tokio::time::Instant;

use super::{
    AddSample, CatalogArguments,
    reporter::{AcceptedReport, REPORT_INTERVAL, Reporter},
};
use crate::{
    figures::progress,
    issuing::{CLIENTS, Workload},
    latencies::Latencies,
    process::{cpu_seconds, usage},
};

/// The pause before each measurement. In this time, the updates of endpoints start or finish.
const TRANSITION: Duration = Duration::from_secs(2);
const WARM_UP: Duration = Duration::from_secs(2);

/// The certificate requests of one measurement.
struct IssuingLoad {
    workload: Workload,
    servers: Vec<u32>,
    metrics_clients: Vec<Http>,
    duration: Duration,
}

pub(super) fn measure(
    cluster: &Cluster,
    reporters: &mut [Reporter],
    arguments: &CatalogArguments,
    add: AddSample<'_>,
) -> anyhow::Result<()> {
    let load = IssuingLoad {
        workload: Workload::for_cluster(cluster)?,
        servers: cluster.servers.iter().map(Server::process_id).collect(),
        metrics_clients: cluster.servers.iter().map(Server::client).collect(),
        duration: Duration::from_secs(arguments.seconds.get()),
    };
    cluster.wait_until_caught_up();
    load.workload.run(CLIENTS, WARM_UP)?.require_success()?;

    for round in 1..=arguments.rounds {
        progress(&format!("issuing, round {round} of {}", arguments.rounds));

        // The order alternates, so that the growing number of certificates affects both conditions equally.
        let ratio = if round % 2 == 1 {
            let quiet = load.measure_rate("quiet", add)?;
            load.measure_flapping_rate(reporters, add)? / quiet
        } else {
            let flapping = load.measure_flapping_rate(reporters, add)?;
            flapping / load.measure_rate("quiet", add)?
        };
        add("issuing rate while flapping, % of quiet", ratio * 100.0);
    }
    Ok(())
}

impl IssuingLoad {
    /// Returns the certificates per second.
    fn measure_rate(&self, condition: &str, add: AddSample<'_>) -> anyhow::Result<f64> {
        thread::sleep(TRANSITION);

        let commands_before = self.catalog_commands()?;
        let servers_before = cpu_seconds(&self.servers)?;
        let generator_before = usage(process::id())?.cpu_seconds;
        let round = self.workload.run(CLIENTS, self.duration)?.require_success()?;
        let servers_cpu = cpu_seconds(&self.servers)? - servers_before;
        let generator_cpu = usage(process::id())?.cpu_seconds - generator_before;
        let commands = self.catalog_commands()? - commands_before;

        let mut add_figure = |figure: &str, value| add(&format!("{condition}: {figure}"), value);
        add_figure("certificates/s", round.rate());
        add_figure("issuing p99, ms", round.latencies.percentile_ms(99));
        add_figure("server CPU per certificate, µs", servers_cpu * 1e6 / round.latencies.count() as f64);
        add_figure("load generator's share of CPU, %", generator_cpu * 100.0 / (generator_cpu + servers_cpu));
        add_figure("catalog commands/s", commands / round.seconds);
        Ok(round.rate())
    }

    /// Returns the number of catalog commands that all servers have committed.
    fn catalog_commands(&self) -> anyhow::Result<f64> {
        let mut total = 0.0;
        for client in &self.metrics_clients {
            let metrics = client.send("GET", "/metrics", None).map_err(Error::msg)?.body;
            let count = metrics.lines().find_map(|line| line.strip_prefix("carrack_catalog_commands_total "));
            total += count.context("a server has no metric of catalog commands")?.parse::<f64>()?;
        }
        Ok(total)
    }

    /// Like [`Self::measure_rate`], while all agents flap. Returns after their last report is committed.
    fn measure_flapping_rate(&self, reporters: &mut [Reporter], add: AddSample<'_>) -> anyhow::Result<f64> {
        let start = Instant::now() + TRANSITION;
        let end = start + self.duration;

        thread::scope(|threads| {
            let flapping = threads.spawn(|| runtime().block_on(flap_all(reporters, end)));
            let rate = self.measure_rate("flapping", add)?;
            let reports = flapping.join().map_err(|_| anyhow!("the thread of the flapping agents panicked"))??;

            add_churn(reports, &(start..end), add);
            Ok(rate)
        })
    }
}

/// Spreads the agents' reports evenly over each second.
async fn flap_all(reporters: &mut [Reporter], end: Instant) -> anyhow::Result<Vec<AcceptedReport>> {
    let start = Instant::now();
    let spacing = REPORT_INTERVAL / u32::try_from(reporters.len())?;

    let flapping = reporters.iter_mut().zip(0..).map(|(reporter, number)| reporter.flap(start + spacing * number, end));
    Ok(try_join_all(flapping).await?.into_iter().flatten().collect())
}

/// Records the changes that the servers committed during `window`.
fn add_churn(mut reports: Vec<AcceptedReport>, window: &Range<Instant>, add: AddSample<'_>) {
    reports.retain(|report| window.contains(&report.accepted_at));
    let seconds = (window.end - window.start).as_secs_f64();
    let latencies = Latencies::new(reports.iter().map(|report| report.accepted_at - report.sent_at).collect());

    add("flapping: accepted reports/s", latencies.rate(seconds));
    add("flapping: report p50, ms", latencies.percentile_ms(50));
}
