//! Measures what the traffic reports of many agents cost: the same agents report in one round, and not in the
//! next. Each agent holds the certificate of one service, and reports its callers and its upstreams.

use std::{sync::Arc, thread, time::Duration};

use anyhow::{Context, Error, ensure};
use carrack_authority::{
    access::traffic::TrafficObservation,
    spiffe::{Name, SpiffeId, TrustDomain},
};
use carrack_base::live_traffic::{Cause, Counts, Pair, Peer, REPORT_INTERVAL, Role};
use carrack_proto::{
    agent::{Traffic, agents_client::AgentsClient},
    convert::{agent::traffic_to_wire, mesh::encode},
    server::{SignRequest, certificates_client::CertificatesClient},
    traffic::{Sample, Samples},
};
use carrack_tests::{
    cluster::Cluster,
    csr::{CsrKey, San},
    http::runtime,
    wait,
};
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::{
    task::JoinSet,
    time::{Instant, interval_at},
};
use tonic::{Request, transport::Channel};

use crate::{
    figures::{Figures, progress},
    issuing::{CLIENTS, Workload, text},
    process::{cpu_seconds, mean_cpu_percent, mean_memory},
    scale::fleet::Fleet,
};

/// The number of each service's callers, and of its upstreams.
const NEIGHBORS: usize = 3;

/// Options of the `traffic` benchmark.
#[derive(Args)]
pub(crate) struct TrafficArguments {
    /// Number of agents
    #[arg(long, default_value_t = 10_000)]
    agents: usize,
    /// Number of services
    #[arg(long, default_value_t = 1000)]
    services: usize,
    /// Seconds of reports before the memory is measured; the history is full after 900
    #[arg(long, default_value_t = 900)]
    history_seconds: u64,
    /// Number of rounds in each condition; each lasts one report interval
    #[arg(long, default_value_t = 6)]
    rounds: usize,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &TrafficArguments) -> anyhow::Result<()> {
    let mut figures = Figures::default();
    let result = measure(arguments, &mut figures);

    // Print the partial results even if the benchmark failed, because they took minutes to measure.
    figures.print(arguments.json)?;
    result
}

fn measure(arguments: &TrafficArguments, figures: &mut Figures) -> anyhow::Result<()> {
    progress("connecting the agents");
    let cluster = Cluster::form(3);
    let servers = Vec::from_iter(cluster.servers.iter().map(|server| server.process_id()));
    let fleet = Fleet::connect(&cluster, arguments.agents, Arc::default())?;

    let operator = cluster.client();
    let trust_domain = text(&operator.read("/v1/connect/ca/roots").map_err(Error::msg)?, "/TrustDomain")?.parse()?;
    let mesh = Mesh { trust_domain, services: arguments.services };
    runtime().block_on(mesh.issue_certificates(fleet.channels(), &cluster.token))?;
    let reports = (0..mesh.services).map(|number| mesh.report(number)).collect::<anyhow::Result<Vec<_>>>()?;

    // Issuing grows the state, so the memory is measured first.
    let record_idle = |figures: &mut Figures, column| -> anyhow::Result<()> {
        figures.add(column, "idle CPU per server, %", mean_cpu_percent(&servers, REPORT_INTERVAL)?);
        figures.add(column, "memory per server, MiB", mean_memory(&servers)?.resident_mib);
        Ok(())
    };
    thread::sleep(REPORT_INTERVAL);
    record_idle(figures, "silent")?;

    progress("filling the history");
    let reporters = start_reporting(fleet.channels(), &reports);
    thread::sleep(Duration::from_secs(arguments.history_seconds));
    record_idle(figures, "reporting")?;

    let started = wait::now();
    let live = operator.read("/v1/carrack/edges/live").map_err(Error::msg)?;
    figures.add("reporting", "read of all pairs, ms", started.elapsed().as_secs_f64() * 1000.0);
    let pair_count = live["Edges"].as_array().context("the response has no edges")?.len();
    ensure!(pair_count == mesh.services * NEIGHBORS, "the servers have {pair_count} pairs");
    stop_reporting(reporters)?;

    // The order alternates, because issuing slows down as the state grows.
    progress("issuing");
    let workload = Workload::for_cluster(&cluster)?;
    for is_reporting in (0..arguments.rounds).flat_map(|round| [round % 2 == 0, round % 2 == 1]) {
        let reporters = if is_reporting { start_reporting(fleet.channels(), &reports) } else { JoinSet::new() };
        let cpu_before = cpu_seconds(&servers)?;
        let latencies = workload.run(CLIENTS, REPORT_INTERVAL)?.latencies;
        let cpu_per_certificate = (cpu_seconds(&servers)? - cpu_before) / latencies.count() as f64;
        stop_reporting(reporters)?;

        let column = if is_reporting { "reporting" } else { "silent" };
        figures.add(column, "certificates/s", latencies.rate(REPORT_INTERVAL.as_secs_f64()));
        figures.add(column, "server CPU per certificate, µs", cpu_per_certificate * 1e6);
    }

    fleet.disconnect()
}

/// Services in a ring, each of which calls the next ones. Agent `n` runs service `n` modulo their number.
struct Mesh {
    trust_domain: TrustDomain,
    services: usize,
}

impl Mesh {
    fn service(&self, number: usize) -> anyhow::Result<Name> {
        Ok(Name::parse("service", &format!("service-{}", number % self.services))?)
    }

    fn id(&self, number: usize) -> anyhow::Result<SpiffeId> {
        Ok(SpiffeId::service(self.trust_domain.clone(), Name::parse("datacenter", "dc1")?, self.service(number)?))
    }

    /// A server accepts only the traffic of services whose certificates the agent holds.
    async fn issue_certificates(&self, agents: &[Channel], token: &str) -> anyhow::Result<()> {
        let sign = |(number, channel): (usize, &Channel)| {
            let mut client = CertificatesClient::new(channel.clone());
            async move {
                let csr = CsrKey::generate().request(&[San::Uri(&self.id(number)?.to_string())]);
                let mut request = Request::new(SignRequest { csr: csr.into(), slot: "proxy".into() });
                request.metadata_mut().insert("x-consul-token", token.parse()?);

                client.sign(request).await?;
                anyhow::Ok(())
            }
        };
        stream::iter(agents.iter().enumerate()).map(sign).buffer_unordered(CLIENTS).try_collect().await
    }

    /// Returns what an agent of the service sends every interval.
    fn report(&self, number: usize) -> anyhow::Result<Traffic> {
        let mut counts = Counts::for_open(4);
        (counts.connections, counts.requests) = (10, 100);
        counts.add_failure(Cause::ServerError);
        (1..=100).for_each(|milliseconds| counts.add_latency(Duration::from_millis(milliseconds)));

        let mut samples = Vec::new();
        let mut flows = Vec::new();
        for distance in 1..=NEIGHBORS {
            let caller = self.id(number + self.services - distance)?;
            let upstream = self.id(number + distance)?;

            for (role, peer) in [(Role::Destination, &caller), (Role::Source, &upstream)] {
                let pair = Pair { service: self.service(number)?, role, peer: Peer::from(peer) };
                samples.push(Sample {
                    pair: Some(pair.to_wire()),
                    counts: Some(counts.to_wire()),
                    ..Sample::default()
                });
            }

            let destination = self.service(number)?;
            let decider = "Default intention policy".into();
            flows.push(TrafficObservation {
                source: caller,
                destination,
                allowed: 10,
                denied: 0,
                is_allowed: true,
                decider,
            });
        }

        Ok(Traffic { samples: encode(&Samples { samples, ..Samples::default() }), ..traffic_to_wire(&flows) })
    }
}

/// Spreads the agents' reports evenly over the interval.
fn start_reporting(agents: &[Channel], reports: &[Traffic]) -> JoinSet<anyhow::Result<()>> {
    let mut reporters = JoinSet::new();
    let started = Instant::now();

    for (number, channel) in agents.iter().enumerate() {
        let first_at = started + REPORT_INTERVAL.mul_f64(number as f64 / agents.len() as f64);
        let mut client = AgentsClient::new(channel.clone());
        let report = reports[number % reports.len()].clone();

        let send_reports = async move {
            let mut ticks = interval_at(first_at, REPORT_INTERVAL);
            loop {
                ticks.tick().await;
                client.report(report.clone()).await.context("a server refused a traffic report")?;
            }
        };
        reporters.spawn_on(send_reports, runtime().handle());
    }
    reporters
}

fn stop_reporting(mut reporters: JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    let failure = reporters.try_join_next();
    runtime().block_on(reporters.shutdown());
    failure.map_or(Ok(()), |result| result?)
}
