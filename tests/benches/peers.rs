//! Compares carrack's issuance with that of Vault, OpenBao and Consul. Each run starts a new cluster of three servers
//! on loopback. The products take turns, so that only one runs at a time and a drift in speed affects all of them.

mod chart;
mod consul;
mod rotation;
mod vault;

use std::{any::Any, fs, num::NonZero, path::PathBuf, process::Command, sync::Arc, thread, time::Duration};

use anyhow::{Context, ensure};
use carrack_tests::{binary, cluster::Cluster, load, program, server::Server};
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::{
    figures::{Figures, progress},
    http_load,
    issuing::{CLIENTS, Workload, create_tokens, leaf_requests},
    limits,
    process::{cpu_seconds, mean_cpu_percent, mean_memory_mib},
};

const SERVERS: usize = 3;
/// The pause between forming a cluster and measuring its idle cost.
const SETTLE: Duration = Duration::from_secs(2);
const WARM_UP: Duration = Duration::from_secs(1);
/// The number of CSRs that the clients take turns to submit. No product caches the result of verifying one.
const CSRS: usize = 32;
const NEW_KEY: &str = "new key";
const CSR: &str = "CSR";

/// The products to compare, and the load.
#[derive(Args)]
pub(crate) struct PeersArguments {
    /// Products to measure; default: carrack, and each other product whose program is on PATH
    #[arg(long, value_delimiter = ',')]
    only: Vec<Product>,
    /// Another carrack binary to measure in the same run; may be repeated
    #[arg(long, value_name = "FILE")]
    compare_with: Vec<PathBuf>,
    /// Numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_value = "64,1")]
    clients: Vec<NonZero<usize>>,
    /// Number of runs of each product
    #[arg(long, default_value = "3")]
    runs: NonZero<usize>,
    /// Length of each measurement in seconds
    #[arg(long, default_value = "5")]
    seconds: NonZero<u64>,
    /// Instead of the issuing rate, measure a root rotation with this many watched leaves
    #[arg(long, value_name = "LEAVES", conflicts_with = "chart")]
    rotation: Option<NonZero<usize>>,
    /// Write an SVG chart of the issuing rates with the first number of clients
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Product {
    Carrack,
    Vault,
    Bao,
    Consul,
}

/// A program to measure, and the heading of its column.
struct Contender {
    product: Product,
    program: PathBuf,
    title: String,
}

/// A running cluster of one product, such as carrack or Vault. Each workload lists the leader's address first.
struct Deployment {
    processes: Vec<u32>,
    new_key: Workload,
    /// `None` if the product has no HTTP route that signs a CSR.
    csr: Option<Workload>,
    /// `None` if the product does not renew leaves after a root rotation.
    management_token: Option<String>,
    /// Stops the servers when it is dropped.
    _servers: Box<dyn Any>,
}

pub(crate) fn run(arguments: &PeersArguments) -> anyhow::Result<()> {
    let contenders = find_contenders(arguments)?;
    let mut figures = Figures::default();
    for run in 1..=arguments.runs.get() {
        for Contender { product, program, title } in &contenders {
            progress(&format!("run {run} of {}: {title}", arguments.runs));
            let deployment = match product {
                Product::Carrack => start_carrack(program),
                Product::Vault | Product::Bao => vault::start(program),
                Product::Consul => consul::start(program),
            };
            measure(&deployment?, arguments, &mut |row, value| figures.add(title, row, value))
                .with_context(|| format!("cannot measure {title}"))?;
        }

        let (new_key, csr) = limits::cryptography_micros()?;
        figures.add("machine", "P-256 key generation and signature, µs", new_key);
        figures.add("machine", "P-256 verification and signature, µs", csr);
        figures.add("machine", "durable appends/s", limits::syncs(tempfile::tempdir()?.path())?);
    }

    figures.print(arguments.json)?;
    let Some(path) = &arguments.chart else { return Ok(()) };
    let clients = arguments.clients.first().map_or(CLIENTS, |clients| clients.get());
    let chart = chart::render(&figures, &[NEW_KEY, CSR].map(|workload| row(workload, clients, "certificates/s")));
    fs::write(path, chart).with_context(|| format!("cannot write the chart to {}", path.display()))
}

fn find_contenders(arguments: &PeersArguments) -> anyhow::Result<Vec<Contender>> {
    let is_selected = |product| arguments.only.is_empty() || arguments.only.contains(&product);
    let mut contenders = Vec::new();
    if is_selected(Product::Carrack) {
        let program = binary::carrack().into();
        contenders.push(Contender { product: Product::Carrack, program, title: "carrack".into() });
    }

    for path in &arguments.compare_with {
        let program = path.canonicalize().with_context(|| format!("cannot find --compare-with {}", path.display()))?;
        contenders.push(Contender { product: Product::Carrack, title: program.display().to_string(), program });
    }

    let peers = [(Product::Vault, "vault"), (Product::Bao, "bao"), (Product::Consul, "consul")];
    for (product, name) in peers.into_iter().filter(|(product, _)| is_selected(*product)) {
        let Some(program) = program::on_path(name) else {
            ensure!(arguments.only.is_empty(), "`{name}` is not on PATH; install it, or remove it from --only");
            progress(&format!("skipping `{name}`, which is not on PATH"));
            continue;
        };

        let output = Command::new(&program).arg("version").env("CHECKPOINT_DISABLE", "1").output();
        let output = output.with_context(|| format!("cannot run {}", program.display()))?;
        ensure!(output.status.success(), "`{name} version` failed: {}", String::from_utf8_lossy(&output.stderr));

        // The output starts like "Vault v2.0.1, built".
        let version = String::from_utf8_lossy(&output.stdout);
        let title =
            Vec::from_iter(version.split_whitespace().take(2).map(|word| word.trim_matches(['v', ',']))).join(" ");
        contenders.push(Contender { product, program, title });
    }

    Ok(contenders)
}

fn start_carrack(program: &std::path::Path) -> anyhow::Result<Deployment> {
    let cluster = Cluster::form_with_binary(program, SERVERS);
    let leader = cluster.leader_server();
    let mut addresses = Vec::from_iter(cluster.servers.iter().map(|server| server.http));
    addresses.sort_by_key(|address| *address != leader.http);

    let tokens = create_tokens(&leader.client().with_token(&cluster.token))?;
    let encode = |token: &String| {
        let body = json!({ "Csr": load::csr(&cluster, "bench") });
        http_load::request("PUT", "/v1/carrack/sign", token, &body.to_string())
    };
    let csrs = Vec::from_iter(tokens.iter().cycle().take(CSRS).map(encode));

    Ok(Deployment {
        processes: cluster.servers.iter().map(Server::process_id).collect(),
        new_key: Workload { addresses: addresses.clone(), requests: leaf_requests(tokens) },
        csr: Some(Workload { addresses, requests: Arc::new(move |number| csrs[number % CSRS].clone()) }),
        management_token: Some(cluster.token.clone()),
        _servers: Box::new(cluster),
    })
}

fn measure(deployment: &Deployment, arguments: &PeersArguments, add: &mut dyn FnMut(&str, f64)) -> anyhow::Result<()> {
    if let Some(leaves) = arguments.rotation {
        return rotation::measure(deployment, leaves.get(), add);
    }

    let processes = &deployment.processes;
    let duration = Duration::from_secs(arguments.seconds.get());
    thread::sleep(SETTLE);
    add("idle CPU per server, %", mean_cpu_percent(processes, duration)?);
    add("idle memory per server, MiB", mean_memory_mib(processes)?);

    for (name, workload) in [(NEW_KEY, Some(&deployment.new_key)), (CSR, deployment.csr.as_ref())] {
        let Some(workload) = workload else { continue };
        workload.run(CLIENTS, WARM_UP)?.require_success()?;
        for clients in arguments.clients.iter().map(|clients| clients.get()) {
            let before = cpu_seconds(processes)?;
            let round = workload.run(clients, duration)?.require_success()?;
            let cpu_micros = (cpu_seconds(processes)? - before) * 1e6 / round.latencies.count() as f64;

            add(&row(name, clients, "certificates/s"), round.rate());
            add(&row(name, clients, "p99, ms"), round.latencies.percentile_ms(99));
            add(&row(name, clients, "CPU per certificate, µs"), cpu_micros);
        }
    }
    Ok(())
}

fn row(workload: &str, clients: usize, figure: &str) -> String {
    format!("{workload}, {clients} client{}: {figure}", if clients == 1 { "" } else { "s" })
}
