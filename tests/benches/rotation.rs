//! Measures root rotations in a federation with real agents: the time until the new root is active, and until no leaf in
//! use chains to an old root. Each run then measures how long the servers take to issue that many leaves directly.

use std::{num::NonZero, path::Path, thread, time::Duration};

use anyhow::{Context, ensure};
use carrack_tests::{
    agent::Agent, cluster::Cluster, http::Http, program, server::Server, vault_server::VaultServer, wait,
};
use clap::Args;
use futures::future::try_join_all;
use serde_json::{Value, json};

use crate::{
    comparison::{Build, Comparison},
    figures::{Figures, progress},
    http_load::{self, Connection},
    issuing::{CLIENTS, RequestEncoder, Workload, create_tokens, leaf_requests, put},
    process::cpu_seconds,
};

const SERVERS: usize = 3;
/// The timeout for one rotation.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// The pause before a root rotation. It covers the minimum interval between renewals of an agent's own certificate.
const PAUSE: Duration = Duration::from_secs(6);
/// The interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options of the `rotation` benchmark.
#[derive(Args)]
pub(crate) struct RotationArguments {
    /// Number of datacenters, each with three servers
    #[arg(long, default_value = "2")]
    datacenters: NonZero<usize>,
    /// Number of agents in all datacenters
    #[arg(long, default_value = "20")]
    agents: NonZero<usize>,
    /// Number of leaves that all agents cache
    #[arg(long, default_value = "100000")]
    leaves: NonZero<usize>,
    /// The servers' ca.renewals_per_second; 1000000 disables the pacing
    #[arg(long)]
    renewals_per_second: Option<u64>,
    /// Taint each old root, which also disables the pacing of earlier releases
    #[arg(long)]
    taint: bool,
    /// Number of consecutive rotations in each run; only the first is compared with direct issuing
    #[arg(long, default_value = "1")]
    rotations: NonZero<usize>,
    /// Key type of the new roots
    #[arg(long, default_value = "ec-p256")]
    key_type: String,
    /// Keep the roots in a Vault server that the benchmark starts
    #[arg(long)]
    vault: bool,
    #[command(flatten)]
    comparison: Comparison,
    /// Print every sample as JSON instead of a table
    #[arg(long)]
    json: bool,
}

fn form_federation(build: &Build, arguments: &RotationArguments) -> Vec<Cluster> {
    let flag = arguments.renewals_per_second.map(|rate| format!("--renewals-per-second={rate}"));
    let flags = Vec::from_iter(flag.as_deref());

    let mut datacenters = vec![Cluster::builder(SERVERS).program(&build.program).flags(&flags).form()];
    for number in 2..=arguments.datacenters.get() {
        let name = format!("dc{number}");
        datacenters.push(
            Cluster::builder(SERVERS).secondary(&name, &datacenters[0]).program(&build.program).flags(&flags).form(),
        );
    }
    datacenters
}

fn start_agent(build: &Build, cluster: &Cluster, number: usize, directory: &Path) -> Agent {
    let name = format!("host-{number}");
    let mut agent = Agent::new(&name, directory);
    agent.program = Some(build.program.clone());
    agent.start(Some(&cluster.agent_token(&name)));
    agent.wait_until_ready();
    agent
}

/// Requests exactly `leaves` leaves from the agents.
async fn fill_caches(agents: &[Agent], requests: &RequestEncoder, leaves: usize) -> anyhow::Result<()> {
    let clients = CLIENTS.next_multiple_of(agents.len());
    let fill = async |client: usize| {
        let mut connection = Connection::open(agents[client % agents.len()].http).await?;
        for number in (client..leaves).step_by(clients) {
            // Each agent uses one token, as on a host with one workload owner.
            let (status, body) = connection.send(&requests(number % agents.len())).await?;
            ensure!(status == 200, "an agent responded with {status}: {}", String::from_utf8_lossy(body));
        }
        Ok(())
    };
    try_join_all((0..clients).map(fill)).await.map(drop)
}

pub(crate) fn run(arguments: &RotationArguments) -> anyhow::Result<()> {
    let mut figures = Figures::default();
    let result = arguments.comparison.for_each_build(|build| {
        let mut add = |row: &str, value| figures.add(&build.title, row, value);
        let rotation_seconds = measure_rotations(build, arguments, &mut add)?;

        for (baseline, servers) in [("all servers", usize::MAX), ("one server", 1)] {
            let direct_seconds = time_direct_issuance(build, arguments, servers)?;
            add(&format!("issuing as many certificates directly on {baseline}, s"), direct_seconds);
            add(&format!("ratio of the rotation to issuing on {baseline}"), rotation_seconds / direct_seconds);
        }
        Ok(())
    });

    // Print the partial results even if the benchmark failed, because they took minutes to measure.
    figures.print(arguments.json)?;
    result
}

fn create_replicated_tokens(datacenters: &[Cluster]) -> anyhow::Result<Vec<String>> {
    let tokens = create_tokens(&datacenters[0].any().client().with_token(&datacenters[0].token))?;
    datacenters.iter().for_each(|cluster| tokens.iter().for_each(|token| cluster.wait_until_known(token)));
    Ok(tokens)
}

/// Uses a new federation that holds as many certificates as before the first rotation, because size affects the rate.
/// The clients connect to at most `servers` servers, of which the first is the primary's leader.
fn time_direct_issuance(build: &Build, arguments: &RotationArguments, servers: usize) -> anyhow::Result<f64> {
    progress("issuing directly");
    let datacenters = form_federation(build, arguments);
    let leaves = arguments.leaves.get();

    let leader = datacenters[0].leader_server().http;
    let mut addresses =
        Vec::from_iter(datacenters.iter().flat_map(|cluster| &cluster.servers).map(|server| server.http));
    addresses.sort_by_key(|address| *address != leader);
    addresses.truncate(servers);

    let workload = Workload { addresses, requests: leaf_requests(create_replicated_tokens(&datacenters)?) };
    workload.fill(leaves)?;

    let started = wait::now();
    let issued: usize = workload.fill(leaves)?.iter().map(|round| round.latencies.count()).sum();
    Ok(started.elapsed().as_secs_f64() * leaves as f64 / issued as f64)
}

/// Returns the seconds that the first rotation took to renew every certificate.
fn measure_rotations(
    build: &Build,
    arguments: &RotationArguments,
    add: &mut dyn FnMut(&str, f64),
) -> anyhow::Result<f64> {
    let datacenters = form_federation(build, arguments);
    let directory = tempfile::tempdir()?;
    let leaves = arguments.leaves.get();
    let operator = datacenters[0].any().client().with_token(&datacenters[0].token);
    let requests = leaf_requests(create_replicated_tokens(&datacenters)?);
    let hosts = datacenters.iter().cycle().take(arguments.agents.get()).enumerate();
    let agents = Vec::from_iter(hosts.map(|(number, cluster)| start_agent(build, cluster, number, directory.path())));

    progress("filling the agents' caches");
    http_load::runtime()?.block_on(fill_caches(&agents, &requests, leaves))?;
    let _vault = arguments.vault.then(|| move_to_vault(&operator)).transpose()?;

    let servers = Vec::from_iter(datacenters.iter().flat_map(|cluster| &cluster.servers));
    let groups: [(&str, Vec<u32>); 2] = [
        ("servers", servers.iter().copied().map(Server::process_id).collect()),
        ("agents", agents.iter().map(Agent::process_id).collect()),
    ];

    let mut durations = Vec::new();
    for number in 1..=arguments.rotations.get() {
        thread::sleep(PAUSE);
        progress(&format!("rotation {number}"));
        let before = [cpu_seconds(&groups[0].1)?, cpu_seconds(&groups[1].1)?];
        durations.push(rotate(&datacenters, arguments, add)?);

        for ((name, processes), before) in groups.iter().zip(before) {
            let micros = (cpu_seconds(processes)? - before) * 1e6 / leaves as f64;
            add(&format!("CPU per certificate on the {name}, µs"), micros);
        }
    }
    Ok(durations[0])
}

fn move_to_vault(server: &Http) -> anyhow::Result<VaultServer> {
    let vault = VaultServer::start(&program::find("vault", "vault=1.21.4")?);
    vault.mount("connect-root");
    vault.allow("carrack", "path \"*\" { capabilities = [\"read\", \"list\", \"update\"] }");

    let config = json!({ "Address": vault.address, "RootPKIPath": "connect-root", "Token": vault.token("carrack") });
    let body = json!({ "Provider": "vault", "Config": config });
    let response = server.send("PUT", "/v1/connect/ca/configuration", Some(&body)).map_err(anyhow::Error::msg)?;
    ensure!(response.status == 200, "{} {}", response.status, response.body);

    wait::until_within("the root to be in Vault", TIMEOUT, || {
        let status = server.read("/v1/carrack/ca?stale")?;
        wait::holds(status["Rotation"].is_null() && status["LastRotation"].is_object(), || status.to_string())
    });
    Ok(vault)
}

/// Rotates the root, and records the seconds from the request to each stage. Returns those of the last stage.
fn rotate(
    datacenters: &[Cluster],
    arguments: &RotationArguments,
    add: &mut dyn FnMut(&str, f64),
) -> anyhow::Result<f64> {
    let clients = Vec::from_iter(datacenters.iter().map(|cluster| cluster.client()));
    let read = |client: &Http| client.read("/v1/carrack/ca?stale").map_err(anyhow::Error::msg);

    let started = wait::now();
    let rotation = put(&clients[0], "/v1/carrack/ca/rotation", &json!({ "KeyType": arguments.key_type }))?;
    let mut wait_for = |stage: &str, is_reached: &dyn Fn() -> anyhow::Result<bool>| {
        while !is_reached()? {
            ensure!(started.elapsed() < TIMEOUT, "timed out before this stage: {stage}");
            thread::sleep(POLL_INTERVAL);
        }

        let seconds = started.elapsed().as_secs_f64();
        add(&format!("{stage}, s"), seconds);
        Ok(seconds)
    };

    let is_finished = |status: &Value| status["LastRotation"]["ID"] == rotation["ID"];
    wait_for("the new root is active", &|| {
        read(&clients[0]).map(|status| is_finished(&status) || status["Rotation"]["ActivatedAt"].is_string())
    })?;
    wait_for("the rotation has finished", &|| Ok(is_finished(&read(&clients[0])?)))?;

    if arguments.taint {
        let former = read(&clients[0])?["LastRotation"]["FormerRootID"].take();
        put(&clients[0], "/v1/carrack/ca/taint", &json!({ "RootID": former }))?;
    }

    wait_for("every certificate is renewed", &|| {
        Ok(clients.iter().map(|client| in_use_under_retired(&read(client)?)).sum::<anyhow::Result<u64>>()? == 0)
    })
}

fn in_use_under_retired(status: &Value) -> anyhow::Result<u64> {
    let roots = status["Roots"].as_array().context("the CA status has no Roots")?;
    let retired = roots.iter().filter(|root| root["Phase"] == "retired");
    let counts = retired.flat_map(|root| root["Leaves"].as_array().into_iter().flatten());
    // The primary also lists the secondaries' counts, but learns them late.
    let own = counts.filter(|count| count["Datacenter"] == status["Datacenter"]);
    own.map(|count| count["Current"].as_u64().context("a root has no count of its leaves")).sum()
}
