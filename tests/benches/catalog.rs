//! Measures a large service catalog on three servers: the memory per instance, the time until a proxy follows a
//! registration, and the issuing rate while every agent's health flaps. Consul provides a comparison for the second.

mod churn;
mod consul;
mod inventory;
mod propagation;
mod reporter;

use std::{num::NonZero, sync::Arc, thread, time::Duration};

use anyhow::Context;
use carrack_proto::agent::follow_response::Update;
use carrack_tests::{cluster::Cluster, http::runtime, program, proxy::Proxy, wait};
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;

use self::{inventory::Inventory, propagation::Topology, reporter::Reporter};
use crate::{
    figures::{Figures, progress},
    follower::StreamTracker,
    issuing::CLIENTS,
    peers::{Product, SERVERS, read_title},
    process::memory,
    proxy::{allow_api_to_web, start_socket_agent},
    scale::fleet::Fleet,
};

/// How long the servers stay idle before their memory is read. It covers a periodic report of every agent.
const SETTLE: Duration = Duration::from_secs(8);

/// Adds a sample to the named row of a product's column.
type AddSample<'a> = &'a mut dyn FnMut(&str, f64);

/// Options of the `catalog` benchmark.
#[derive(Args)]
pub(crate) struct CatalogArguments {
    /// Number of emulated agents
    #[arg(long, default_value = "1000")]
    agents: NonZero<usize>,
    /// Number of services on each agent; a service and its sidecar are two instances
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=50))]
    services_per_agent: u16,
    /// Number of services on each agent whose health flaps, together with that of their sidecars
    #[arg(long, default_value = "1")]
    flapping_services: NonZero<usize>,
    /// Number of timed registrations and deregistrations; 0 skips them, and Consul
    #[arg(long, default_value_t = 15)]
    registrations: u32,
    /// Number of rounds that each measure the issuing rate with and without flapping
    #[arg(long, default_value_t = 4)]
    rounds: usize,
    /// Length of each measurement of the issuing rate in seconds; the default covers the longest delay of a report
    #[arg(long, default_value = "12")]
    seconds: NonZero<u64>,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &CatalogArguments) -> anyhow::Result<()> {
    let inventory = Inventory { agents: arguments.agents.get(), services_per_agent: arguments.services_per_agent };
    let mut figures = Figures::default();
    let result = measure_carrack(arguments, inventory, &mut |row, value| figures.add("carrack", row, value))
        .and_then(|()| measure_consul(arguments.registrations, inventory, &mut figures));

    // Print the partial results even if the benchmark failed, because they took minutes to measure.
    figures.print(arguments.json)?;
    result
}

fn measure_carrack(arguments: &CatalogArguments, inventory: Inventory, add: AddSample<'_>) -> anyhow::Result<()> {
    progress(&format!("connecting {} agents", inventory.agents));
    let cluster = Cluster::form(SERVERS);
    let tracker = Arc::new(StreamTracker::default());
    let fleet =
        Fleet::connect_with_topics(&cluster, inventory.agents, tracker.clone(), |agent| inventory.upstreams(agent))?;

    let token = cluster.token.parse()?;
    let mut reporters = Vec::new();
    for (agent, channel) in fleet.channels().iter().enumerate() {
        reporters.push(Reporter::new(
            channel.clone(),
            token,
            &inventory.host(agent)?,
            arguments.flapping_services.get(),
        ));
    }

    progress(&format!("registering {} instances", inventory.instance_count()));
    let baseline = settled_memory_mib(&cluster)?;
    runtime().block_on(register_all(&mut reporters, &tracker))?;
    for (before, after) in baseline.into_iter().zip(settled_memory_mib(&cluster)?) {
        add("server memory without instances, MiB", before);
        add("server memory per instance, KiB", (after - before) * 1024.0 / inventory.instance_count() as f64);
    }

    if arguments.registrations > 0 {
        measure_propagation(&cluster, arguments.registrations, add)?;
    }

    churn::measure(&cluster, &mut reporters, arguments, add)?;
    fleet.disconnect()
}

/// Returns the resident memory of each server.
fn settled_memory_mib(cluster: &Cluster) -> anyhow::Result<Vec<f64>> {
    cluster.wait_until_caught_up();
    thread::sleep(SETTLE);
    cluster.servers.iter().map(|server| Ok(memory(server.process_id())?.resident_mib)).collect()
}

/// Returns after all instances are committed, and every agent has received an address of an upstream.
async fn register_all(reporters: &mut [Reporter], tracker: &StreamTracker) -> anyhow::Result<()> {
    let agents = reporters.len();
    tracker.expect(Arc::new(|update| matches!(update, Update::Endpoints(encoded) if !encoded.is_empty())));

    stream::iter(reporters).map(Ok).try_for_each_concurrent(CLIENTS, Reporter::register).await?;

    timeout(wait::DEFAULT_TIMEOUT, tracker.arrivals(agents)).await.context("some agents received no endpoints")??;
    Ok(())
}

fn measure_propagation(cluster: &Cluster, registrations: u32, add: AddSample<'_>) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let web_socket = directory.path().join("web.sock");
    let api_socket = directory.path().join("api.sock");
    let web_agent = start_socket_agent(cluster, "web-host", directory.path(), &web_socket);
    let _api_agent = start_socket_agent(cluster, "api-host", directory.path(), &api_socket);
    allow_api_to_web(cluster);
    cluster.wait_until_caught_up();

    let topology = Topology::new()?;
    let _sidecars = topology.sidecars().map(|sidecar| {
        let flags = ["--listen", &sidecar.listen.to_string(), "--to", &sidecar.application.to_string()];
        let proxy = Proxy::start("web", &web_socket, &flags);
        proxy.wait_for_log("proxy of");
        proxy
    });
    let client = Proxy::start("api", &api_socket, &["--upstream", &format!("web={}", topology.upstream)]);

    topology
        .measure(&web_agent.client().with_token(&cluster.token), registrations, add)
        .with_context(|| format!("cannot time the registrations; the client's proxy logged:\n{}", client.log()))
}

fn measure_consul(registrations: u32, inventory: Inventory, figures: &mut Figures) -> anyhow::Result<()> {
    if registrations == 0 {
        return Ok(());
    }
    let Some(program) = program::on_path("consul") else {
        progress("skipping `consul`, which is not on PATH");
        return Ok(());
    };

    let title = read_title(Product::Consul, &program)?;
    progress(&format!("registering {} instances in {title}", inventory.instance_count()));
    consul::measure(&program, inventory, registrations, &mut |row, value| figures.add(&title, row, value))
        .with_context(|| format!("cannot measure {title}"))
}
