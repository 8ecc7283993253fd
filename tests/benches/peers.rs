//! Compares carrack's issuance with that of Vault, OpenBao, Consul, SPIRE and step-ca. Each run starts new servers on
//! loopback. The products take turns, so that only one runs at a time and a drift in speed affects all of them.

mod carrack;
mod chart;
pub(crate) mod consul;
mod rotation;
mod spire;
mod spire_messages;
mod step_ca;
mod tls_load;
mod vault;

use std::{
    any::Any,
    env, fs, iter,
    num::NonZero,
    path::{Path, PathBuf},
    process::{Command, Output},
    thread,
    time::Duration,
};

use anyhow::{Context, ensure};
use carrack_tests::{http::Http, program};
use clap::{Args, ValueEnum};
use rcgen::{CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair, SanType};

use crate::{
    comparison::{Build, Comparison},
    figures::{Figures, progress},
    issuing::{CLIENTS, Workload, new_service},
    latencies::Latencies,
    limits,
    process::{cpu_seconds, mean_cpu_percent, mean_memory},
};

/// The size of a cluster. SPIRE and step-ca run as one server, because they have no replication of their own.
pub(crate) const SERVERS: usize = 3;
/// The pause between forming a cluster and measuring its idle cost.
const SETTLE: Duration = Duration::from_secs(2);
const WARM_UP: Duration = Duration::from_secs(1);
/// The number of CSRs that the clients take turns to submit. No product caches the result of verifying one.
const CSRS: usize = 32;
const NEW_KEY: &str = "new key";
const CSR: &str = "CSR";
/// The workload in which each request carries all [`CSRS`].
const CSR_BATCH: &str = "batch of 32 CSRs";
const TRUST_DOMAIN: &str = "bench.example";

/// The products to compare, and the load.
#[derive(Args)]
pub(crate) struct PeersArguments {
    /// Products to measure; default: carrack, and each other product whose program is on PATH
    #[arg(long, value_delimiter = ',')]
    only: Vec<Product>,
    /// Numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_value = "64,32,1")]
    clients: Vec<NonZero<usize>>,
    /// Length of each measurement in seconds
    #[arg(long, default_value = "5")]
    seconds: NonZero<u64>,
    /// Instead of the issuing rate, measure a root rotation with this many watched leaves
    #[arg(long, value_name = "LEAVES", conflicts_with = "chart")]
    rotation: Option<NonZero<usize>>,
    /// Write an SVG chart of the issuing rates with the first number of clients
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    #[command(flatten)]
    comparison: Comparison,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Product {
    Carrack,
    /// One carrack server, with TLS for its clients
    CarrackSingle,
    Vault,
    Bao,
    Consul,
    Spire,
    StepCa,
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
    /// The workloads that the product supports, by name.
    loads: Vec<(&'static str, Box<dyn Load>)>,
    /// A client of each server, with a management token. `None` if the product lacks Consul's routes for a rotation.
    rotation_clients: Option<Vec<Http>>,
    /// Stops the servers when it is dropped.
    _servers: Box<dyn Any>,
}

/// A kind of certificate request that concurrent clients can send.
trait Load {
    /// Applies the load, and measures the CPU time of `processes`. Fails if any request fails.
    fn measure(&self, processes: &[u32], clients: usize, duration: Duration) -> anyhow::Result<Measurement>;
}

struct Measurement {
    certificates: usize,
    seconds: f64,
    cpu_seconds: f64,
    /// One sample per request, even if it carries several CSRs.
    latencies: Latencies,
}

impl Load for Workload {
    fn measure(&self, processes: &[u32], clients: usize, duration: Duration) -> anyhow::Result<Measurement> {
        let cpu_before = cpu_seconds(processes)?;
        let round = self.run(clients, duration)?.require_success()?;
        Ok(Measurement {
            certificates: round.latencies.count(),
            seconds: round.seconds,
            cpu_seconds: cpu_seconds(processes)? - cpu_before,
            latencies: round.latencies,
        })
    }
}

pub(crate) fn run(arguments: &PeersArguments) -> anyhow::Result<()> {
    let contenders = find_contenders(arguments)?;
    let mut figures = Figures::default();
    for order in arguments.comparison.schedule(&contenders) {
        for Contender { product, program, title } in order {
            progress(&format!("measuring {title}"));
            let deployment = match product {
                Product::Carrack => carrack::start_replicated(program),
                Product::CarrackSingle => carrack::start_single(program),
                Product::Vault | Product::Bao => vault::start(program),
                Product::Consul => consul::start(program),
                Product::Spire => spire::start(program),
                Product::StepCa => step_ca::start(program),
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
    let rows = [NEW_KEY, CSR, CSR_BATCH].map(|workload| row(workload, clients, "certificates/s"));
    let chart = chart::render(&figures, &rows);
    fs::write(path, chart).with_context(|| format!("cannot write the chart to {}", path.display()))
}

fn find_contenders(arguments: &PeersArguments) -> anyhow::Result<Vec<Contender>> {
    let is_selected = |product| arguments.only.is_empty() || arguments.only.contains(&product);
    let mut contenders = Vec::new();

    let under_test = is_selected(Product::Carrack).then(Build::under_test);
    for Build { program, title } in under_test.into_iter().chain(arguments.comparison.other_builds()?) {
        contenders.push(Contender { product: Product::Carrack, program, title });
    }

    if is_selected(Product::CarrackSingle) {
        for Build { program, title } in iter::once(Build::under_test()).chain(arguments.comparison.other_builds()?) {
            contenders.push(Contender {
                product: Product::CarrackSingle,
                program,
                title: format!("{title} (1 server)"),
            });
        }
    }

    let peers = [
        (Product::Vault, "vault"),
        (Product::Bao, "bao"),
        (Product::Consul, "consul"),
        (Product::Spire, "spire-server"),
        (Product::StepCa, "step-ca"),
    ];
    for (product, name) in peers.into_iter().filter(|(product, _)| is_selected(*product)) {
        let Some(program) = program::on_path(name) else {
            ensure!(arguments.only.is_empty(), "`{name}` is not on PATH; install it, or remove it from --only");
            progress(&format!("skipping `{name}`, which is not on PATH"));
            continue;
        };

        let title = read_title(product, &program)?;
        contenders.push(Contender { product, program, title });
    }

    Ok(contenders)
}

/// Returns a product's name with the version that its program reports.
pub(crate) fn read_title(product: Product, program: &Path) -> anyhow::Result<String> {
    let output = run_program(program, &[if product == Product::Spire { "--version" } else { "version" }])?;
    let output = String::from_utf8([output.stdout, output.stderr].concat())?;

    // The output starts like "Vault v2.0.1, built", "Smallstep CA/0.30.2 (linux/amd64)" or "1.15.3-dev-unk".
    let mut words = output.split([' ', '\n', ',', '/', '-']).map(|word| word.trim_start_matches('v'));
    let name = words.clone().next().unwrap_or_default();
    let version = words.find(|word| word.starts_with(char::is_numeric));
    let version = version.with_context(|| format!("{} reports no version: {output}", program.display()))?;

    Ok(match product {
        Product::Spire => format!("SPIRE {version} (1 server)"),
        Product::StepCa => format!("step-ca {version} (1 server)"),
        _ => format!("{name} {version}"),
    })
}

/// Runs a command that must succeed. Clears the environment, which may point the program at a real deployment.
fn run_program(program: &Path, arguments: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new(program);
    command.env_clear().envs(env::vars_os().filter(|(name, _)| name == "PATH" || name == "HOME"));
    command.env("CHECKPOINT_DISABLE", "1").args(arguments);

    let line = format!("{} {}", program.display(), arguments.join(" "));
    let output = command.output().with_context(|| format!("cannot run `{line}`"))?;
    ensure!(output.status.success(), "`{line}` failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output)
}

fn new_spiffe_id() -> String {
    format!("spiffe://{TRUST_DOMAIN}/ns/default/dc/dc1/svc/{}", new_service())
}

fn csr(spiffe_id: &str, key: &KeyPair) -> anyhow::Result<CertificateSigningRequest> {
    let mut request = CertificateParams::default();
    request.distinguished_name = DistinguishedName::new();
    request.subject_alt_names = vec![SanType::URI(spiffe_id.try_into()?)];
    Ok(request.serialize_request(key)?)
}

fn measure(deployment: &Deployment, arguments: &PeersArguments, add: &mut dyn FnMut(&str, f64)) -> anyhow::Result<()> {
    if let Some(leaves) = arguments.rotation {
        return rotation::measure(deployment, leaves.get(), add);
    }

    let processes = &deployment.processes;
    let duration = Duration::from_secs(arguments.seconds.get());
    thread::sleep(SETTLE);
    add("idle CPU per server, %", mean_cpu_percent(processes, duration)?);
    let memory = mean_memory(processes)?;
    add("idle memory per server, MiB", memory.resident_mib);
    add("idle anonymous memory per server, MiB", memory.anonymous_mib);

    for (name, load) in &deployment.loads {
        load.measure(processes, CLIENTS, WARM_UP)?;
        for clients in arguments.clients.iter().map(|clients| clients.get()) {
            let measurement = load.measure(processes, clients, duration)?;
            let certificates = measurement.certificates as f64;

            add(&row(name, clients, "certificates/s"), certificates / measurement.seconds);
            add(&row(name, clients, "p99, ms"), measurement.latencies.percentile_ms(99));
            add(&row(name, clients, "CPU per certificate, µs"), measurement.cpu_seconds * 1e6 / certificates);
        }
    }
    Ok(())
}

fn row(workload: &str, clients: usize, figure: &str) -> String {
    format!("{workload}, {clients} client{}: {figure}", if clients == 1 { "" } else { "s" })
}
