//! Measures root rotations on three servers with one agent: the time until the new root is active, and until no leaf in
//! use chains to the old root.

use std::time::Duration;

use anyhow::{Context, ensure};
use carrack_tests::{agent::Agent, cluster::Cluster, http::Http, program, vault_server::VaultServer, wait};
use clap::Args;
use comfy_table::Table;
use serde_json::{Value, json};

/// The timeout for one rotation.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between root rotations. It covers the minimum interval between renewals of an agent's own certificate.
const PAUSE: Duration = Duration::from_secs(6);
/// The interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options of the `rotation` benchmark.
#[derive(Args)]
pub(crate) struct RotationArguments {
    /// Number of leaves that the agent caches
    #[arg(long, default_value_t = 500)]
    leaves: usize,
    /// Number of consecutive rotations
    #[arg(long, default_value_t = 3)]
    rotations: usize,
    /// Key type of the new roots
    #[arg(long, default_value = "ec-p256")]
    key_type: String,
    /// Keep the roots in a Vault server that the benchmark starts
    #[arg(long)]
    vault: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The seconds from the root rotation request to each stage of the rotation, such as the new root becoming active.
struct Timings {
    activated: f64,
    finished: f64,
    reissued: f64,
}

pub(crate) fn run(arguments: &RotationArguments) -> anyhow::Result<()> {
    let cluster = Cluster::form(3);
    let directory = tempfile::tempdir()?;
    let create = ["token", "agent", "--node", "host", "--format", "json"];
    let created = cluster.any().command(&cluster.token, &create).run().expect_json();
    let mut agent = Agent::new("host", directory.path());
    agent.start(created["Token"].as_str());
    agent.wait_until_ready();
    let client = agent.client().with_token(&cluster.token);
    for number in 0..arguments.leaves {
        let path = format!("/v1/agent/connect/ca/leaf/service-{number}");
        let response = client.send("GET", &path, None).map_err(anyhow::Error::msg)?;
        ensure!(response.status == 200, "{path}: {} {}", response.status, response.body);
    }
    let server = cluster.any().client().with_token(&cluster.token);
    let vault = if arguments.vault { Some(move_to_vault(&server)?) } else { None };
    let all = (0..arguments.rotations).map(|_| rotate(&server, arguments)).collect::<anyhow::Result<Vec<_>>>()?;
    drop(vault);
    print(arguments, &all)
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

fn rotate(server: &Http, arguments: &RotationArguments) -> anyhow::Result<Timings> {
    let body = json!({ "KeyType": arguments.key_type });
    let began = wait::now();
    let response = server.send("PUT", "/v1/carrack/ca/rotation", Some(&body)).map_err(anyhow::Error::msg)?;
    ensure!(response.status == 200, "{} {}", response.status, response.body);
    let id = response.json()["ID"].clone();
    let (mut activated, mut finished) = (None, None);
    loop {
        let seconds = began.elapsed().as_secs_f64();
        ensure!(seconds < TIMEOUT.as_secs_f64(), "the rotation has not finished after {seconds:.0} s");
        let status = server.read("/v1/carrack/ca?stale").map_err(anyhow::Error::msg)?;
        let is_finished = status["LastRotation"]["ID"] == id;
        if is_finished || status["Rotation"]["ActivatedAt"].is_string() {
            activated.get_or_insert(seconds);
        }
        if is_finished {
            finished.get_or_insert(seconds);
        }
        if let (Some(activated), Some(finished)) = (activated, finished)
            && in_use_under_retired(&status)? == 0
        {
            std::thread::sleep(PAUSE);
            return Ok(Timings { activated, finished, reissued: seconds });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn in_use_under_retired(status: &Value) -> anyhow::Result<u64> {
    let roots = status["Roots"].as_array().context("the CA status has no Roots")?;
    let retired = roots.iter().filter(|root| root["Phase"] == "retired");
    let left = retired.flat_map(|root| root["Leaves"].as_array().into_iter().flatten());
    Ok(left.filter_map(|left| left["Current"].as_u64()).sum())
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
fn print(arguments: &RotationArguments, all: &[Timings]) -> anyhow::Result<()> {
    if arguments.json {
        let rotations: Vec<Value> = all
            .iter()
            .map(|times| json!({ "Activated": times.activated, "Over": times.finished, "Reissued": times.reissued }))
            .collect();
        println!("{}", json!({ "Leaves": arguments.leaves, "KeyType": arguments.key_type, "Rotations": rotations }));
        return Ok(());
    }
    let place = if arguments.vault { " in Vault" } else { "" };
    println!(
        "{} leaves of one agent, roots with {}{place}, three servers; seconds since the command:",
        arguments.leaves, arguments.key_type
    );
    let mut table = Table::new();
    table.set_header(["rotation", "new root active", "rotation finished", "all leaves reissued"]);
    for (number, times) in (1..).zip(all) {
        let seconds = |of: f64| format!("{of:.2}");
        table.add_row([number.to_string(), seconds(times.activated), seconds(times.finished), seconds(times.reissued)]);
    }
    println!("{table}");
    Ok(())
}
