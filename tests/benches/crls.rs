//! Measures how long a revocation takes to reach many CRL subscribers on three servers. Each emulated agent has one
//! subscriber, which acknowledges a set of CRLs immediately. Certificate files would add the time for their reload.
//! The emulated agents do not reconnect, so an election that closes their streams fails the run.
//!
//! Every agent requests deltas. Only a sample rebuilds and verifies the lists; see `follower::lists`.

use std::{sync::Arc, thread, time::Duration};

use anyhow::{Context, Error, ensure};
use carrack_authority::x509::crl::CRL_ENTRIES_MAX;
use carrack_proto::agent::follow_response::Update;
use carrack_tests::{
    cluster::Cluster,
    http::{Http, runtime},
    server::Server,
    wait,
};
use clap::{Args, value_parser};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::time::{Instant, timeout};

use crate::{
    comparison::{Build, Comparison},
    figures::{Figures, progress},
    follower::{ListDelivery, StreamTracker},
    issuing::{CLIENTS, new_service, put, text},
    latencies::Latencies,
    process::{cpu_seconds, mean_memory, memory},
    scale::fleet::Fleet,
};

/// The number of timed revocations for each CRL size. The last one brings the CRL to that size.
const SAMPLES: usize = 5;
/// The size of the bulk revocations that fill the CRL. All agents share one kernel, whose TCP memory cannot hold a full
/// list for each of them. It would drop packets until streams close.
const ENTRIES_PER_STEP: usize = 1000;
/// The pause before a timed revocation, because an issuer signs at most one CRL per second.
const PAUSE: Duration = Duration::from_secs(2);
/// The resolution of the time until all acknowledgements are recorded.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Options of the `crls` benchmark.
#[derive(Args)]
pub(crate) struct CrlsArguments {
    /// Number of agents, each with its own connection
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u16).range(1..))]
    agents: u16,
    /// Numbers of entries in the CRL, in ascending order
    #[arg(long, value_delimiter = ',', default_values_t = [10, CRL_ENTRIES_MAX])]
    entries: Vec<usize>,
    #[command(flatten)]
    comparison: Comparison,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl CrlsArguments {
    /// Returns each CRL size with the previous one.
    fn steps(&self) -> impl Iterator<Item = (&usize, &usize)> {
        self.entries.iter().zip([&0].into_iter().chain(&self.entries))
    }
}

pub(crate) fn run(arguments: &CrlsArguments) -> anyhow::Result<()> {
    ensure!(
        arguments.steps().all(|(entries, previous)| (previous + SAMPLES..=CRL_ENTRIES_MAX).contains(entries)),
        "--entries must ascend in steps of at least {SAMPLES}, up to {CRL_ENTRIES_MAX}"
    );

    let mut figures = Figures::default();
    let result = arguments.comparison.for_each_build(|build| measure(build, arguments, &mut figures));

    // Print the partial results even if the benchmark failed, because they took minutes to measure.
    figures.print(arguments.json)?;
    result
}

fn measure(build: &Build, arguments: &CrlsArguments, figures: &mut Figures) -> anyhow::Result<()> {
    let cluster = Cluster::builder(3).program(&build.program).form();
    let agents = usize::from(arguments.agents);
    let operator = cluster.client();
    let tracker = Arc::new(StreamTracker::with_crls());

    progress("joining agents");
    let fleet = Fleet::connect(&cluster, agents, tracker.clone())?;
    let bench = Bench { cluster, operator, tracker, agents };
    bench.wait_for_acknowledgements("")?;

    let result = arguments.steps().try_for_each(|(entries, previous)| {
        let column = build.column(&format!("{entries} entries"));
        progress(&format!("measuring {column}"));
        bench.add_entries(entries - previous - SAMPLES)?;
        (0..SAMPLES).try_for_each(|_| bench.time_revocation(&mut |row, value| figures.add(&column, row, value)))
    });

    fleet.disconnect().and(result)
}

struct Bench {
    cluster: Cluster,
    /// A client of one server, so that all certificates have the same issuer and are listed in the same CRL.
    operator: Http,
    tracker: Arc<StreamTracker>,
    agents: usize,
}

impl Bench {
    fn add_entries(&self, count: usize) -> anyhow::Result<()> {
        for added in (0..count).step_by(ENTRIES_PER_STEP) {
            self.revoke_in_bulk(ENTRIES_PER_STEP.min(count - added))?;
        }
        Ok(())
    }

    /// Issues and revokes `count` certificates, and waits until every agent has acknowledged the CRL.
    fn revoke_in_bulk(&self, count: usize) -> anyhow::Result<()> {
        let token = put(&self.operator, "/v1/acl/token", &json!({ "Policies": [{ "Name": "global-management" }] }))?;
        let holder = self.operator.with_token(&text(&token, "/SecretID")?);
        let accessor = text(&token, "/AccessorID")?;
        let serials = stream::iter(0..count).map(|_| issue(&holder)).buffer_unordered(CLIENTS);
        runtime().block_on(serials.try_collect::<Vec<_>>())?;

        let revoked = self.cluster.carrack(&["leaf", "revoke", "--accessor", &accessor, "--watch", "--timeout", "2m"]);
        ensure!(revoked.code == Some(0), "cannot revoke {count} certificates: {}", revoked.errors);
        Ok(())
    }

    fn time_revocation(&self, add: &mut dyn FnMut(&str, f64)) -> anyhow::Result<()> {
        let serial = runtime().block_on(issue(&self.operator))?;
        thread::sleep(PAUSE);

        let servers = Vec::from_iter(self.cluster.servers.iter().map(Server::process_id));
        let signed = self.count_signed_crls()?;
        let own = [std::process::id()];
        let server_cpu = cpu_seconds(&servers)?;
        let own_cpu = cpu_seconds(&own)?;

        self.tracker.lists.expect(serial.parse()?);
        self.tracker.expect(Arc::new(|update| matches!(update, Update::CrlsComplete(_))));

        let command = self.cluster.any().command(&self.cluster.token, &["leaf", "revoke", &serial]);
        let started_at = Instant::now();
        let revocation = thread::spawn(|| command.run().output_or_reason());
        let acknowledged = self.wait_for_acknowledgements(&serial).map(|()| started_at.elapsed());
        revocation.join().expect("the revocation thread panicked").map_err(Error::msg)?;
        let acknowledged = acknowledged?;

        let arrivals = runtime()
            .block_on(async { timeout(wait::DEFAULT_TIMEOUT, self.tracker.arrivals(self.agents)).await })??;
        let delivery = self.wait_for_lists()?;
        ensure!(self.count_signed_crls()? == signed + 1, "an unrelated CRL was signed during the measurement");

        let arrivals = Latencies::new(arrivals.into_iter().map(|at| at.duration_since(started_at)).collect());
        add("first agent has the CRL, ms", arrivals.percentile_ms(0));
        add("half of the agents have the CRL, ms", arrivals.percentile_ms(50));
        add("all agents have the CRL, ms", arrivals.percentile_ms(100));
        add("all acknowledgements are recorded, ms", acknowledged.as_secs_f64() * 1e3);

        add("CPU time of all servers, s", cpu_seconds(&servers)? - server_cpu);
        add("CPU time of the emulated agents, s", cpu_seconds(&own)? - own_cpu);
        add("memory per server, MiB", mean_memory(&servers)?.resident_mib);
        add("peak memory per server so far, MiB", mean_peak_mib(&servers)?);
        add("lists sent to each agent, KiB", delivery.bytes as f64 / 1024.0 / self.agents as f64);
        add("lists sent as deltas, %", 100.0 * delivery.deltas as f64 / delivery.updates as f64);
        Ok(())
    }

    /// Waits until every agent has received both the CRL and the revoked leaves, which are not acknowledged.
    fn wait_for_lists(&self) -> anyhow::Result<ListDelivery> {
        let deadline = Instant::now() + wait::DEFAULT_TIMEOUT;
        loop {
            if let Some(delivery) = self.tracker.lists.delivery(self.agents) {
                return Ok(delivery);
            }
            ensure!(Instant::now() < deadline, "timed out waiting for the revocation in both lists of every agent");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until every agent has acknowledged a CRL that lists `serial`, or the current CRLs if `serial` is empty.
    fn wait_for_acknowledgements(&self, serial: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + wait::DEFAULT_TIMEOUT;
        loop {
            let status = self.operator.read(&format!("/v1/carrack/crl/enforcement?stale&serials={serial}"));
            if status.as_ref().is_ok_and(|status| status["Enforcing"] == self.agents) {
                return Ok(());
            }

            self.tracker.check()?;
            ensure!(Instant::now() < deadline, "timed out waiting for the acknowledgements: {status:?}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Adds up the CRL numbers of all signers.
    fn count_signed_crls(&self) -> anyhow::Result<u64> {
        let all = self.operator.read("/v1/carrack/crl/changes").map_err(Error::msg)?;
        let crls = all["Changed"].as_array().context("the response has no CRLs")?;
        Ok(crls.iter().filter_map(|crl| crl["Number"].as_u64()).sum())
    }
}

/// Issues a certificate, and returns its serial number.
async fn issue(client: &Http) -> anyhow::Result<String> {
    let path = format!("/v1/agent/connect/ca/leaf/{}", new_service());
    let response = client.send_async("GET", &path, None).await.map_err(Error::msg)?;
    ensure!(response.status == 200, "GET {path}: {} {}", response.status, response.body);
    text(&response.json(), "/SerialNumber")
}

fn mean_peak_mib(processes: &[u32]) -> anyhow::Result<f64> {
    processes.iter().map(|process| Ok(memory(*process)?.peak_mib / processes.len() as f64)).sum()
}
