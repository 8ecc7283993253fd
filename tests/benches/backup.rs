//! Measures backups of a large datacenter of three servers: the time to save, restore and recover one, and the latency
//! of issuing while the leader saves.

use std::{
    fs,
    sync::{Arc, atomic::AtomicUsize},
    thread,
    time::Duration,
};

use anyhow::{Context, ensure};
use carrack_authority::spiffe::{Name, SpiffeId};
use carrack_base::tls::client::ServerRoots;
use carrack_keys::sealing::{AgeSealer, Sealer};
use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    grpc,
    http::runtime,
    server::{Server, Start},
    wait,
};
use clap::Args;
use futures::future::try_join_all;
use serde_json::json;
use tokio::time::Instant;

use crate::{client, latencies::Latencies, leaves::csrs, tokens::create_service_tokens};

pub(crate) const TRUST_DOMAIN: &str = "bench.example";
/// The number of concurrent clients that create the certificates before the backup.
const FILLING_CLIENTS: usize = 64;
const FILLING_ROUND: Duration = Duration::from_secs(5);
/// The number of intentions that the restore must recreate.
const INTENTIONS: usize = 100;

/// The size of the datacenter and of the load.
#[derive(Args)]
pub(crate) struct BackupArguments {
    /// Minimum number of unexpired certificates in the backup
    #[arg(long, default_value_t = 250_000)]
    certificates: usize,
    /// Number of tokens in the backup
    #[arg(long, default_value_t = 100_000)]
    tokens: usize,
    /// Number of clients that request certificates while the latency is measured
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Length of each latency measurement in seconds
    #[arg(long, default_value_t = 8)]
    seconds: u64,
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
pub(crate) fn run(arguments: &BackupArguments) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let key = AgeSealer.generate()?;
    let [backup, key_file] =
        ["bench.snap", "recovery.key"].map(|name| directory.path().join(name).display().to_string());
    fs::write(&key_file, key.expose_text())?;
    let recipient = key.recipient().to_string();
    let mut cluster =
        Cluster::builder(3).flags(&["--recovery-recipient", &recipient, "--trust-domain", TRUST_DOMAIN]).form();
    let certificates = fill(&cluster, arguments)?;

    let intentions = |method, body| {
        let client = cluster.client();
        (0..INTENTIONS).try_for_each(|number| {
            let path = format!("/v1/connect/intentions/exact?source=web&destination=db-{number}");
            let response = client.send(method, &path, body).map_err(anyhow::Error::msg)?;
            ensure!(response.status == 200, "{}", response.body);
            Ok(())
        })
    };
    let allow = json!({ "Action": "allow" });
    intentions("PUT", Some(&allow))?;

    let save = || cluster.leader_server().command(&cluster.token, &["snapshot", "save", &backup]);
    let save_seconds = seconds(save())?;
    let bytes = fs::metadata(&backup)?.len();

    let duration = Duration::from_secs(arguments.seconds);
    let idle = issue(&cluster, arguments.clients, duration)?;
    let end = wait::now() + duration;
    let (during_saves, saves) = thread::scope(|scope| {
        let saves = scope.spawn(|| {
            std::iter::from_fn(|| (wait::now() < end).then(|| seconds(save()))).collect::<anyhow::Result<Vec<f64>>>()
        });
        (issue(&cluster, arguments.clients, duration), saves.join())
    });
    let saves = saves.ok().context("the thread that saves has panicked")??;

    intentions("DELETE", None)?;
    let restore_seconds = seconds(cluster.leader_server().command(&cluster.token, &["snapshot", "restore", &backup]))?;

    cluster.kill_all();
    let mut server = Server::new("recovered", directory.path());
    let started_at = wait::now();
    let recover_seconds = seconds(server.recover_command(&backup, &key_file))?;
    server.start(Start::Again);
    server.wait_until_ready();

    let figures = json!({
        "certificates": certificates,
        "tokens": arguments.tokens,
        "backup_bytes": bytes,
        "save_seconds": save_seconds,
        "save_seconds_under_load": saves,
        "p99_ms_without_save": idle.percentile_ms(99),
        "p99_ms_during_saves": during_saves?.percentile_ms(99),
        "restore_seconds": restore_seconds,
        "recover_seconds": recover_seconds,
        "recover_until_ready_seconds": started_at.elapsed().as_secs_f64(),
    });
    println!("{}", serde_json::to_string_pretty(&figures)?);
    Ok(())
}

/// Creates the tokens and certificates, and returns the number of certificates.
fn fill(cluster: &Cluster, arguments: &BackupArguments) -> anyhow::Result<usize> {
    let client = cluster.leader_server().client().with_token(&cluster.token);
    let next = Arc::new(AtomicUsize::new(0));
    let clients = (0..FILLING_CLIENTS).map(|_| create_service_tokens(client.clone(), next.clone(), arguments.tokens));
    runtime().block_on(try_join_all(clients))?;
    issue_at_least(cluster, arguments.certificates)
}

/// Issues at least `minimum` certificates, and returns their number.
#[expect(clippy::print_stderr, reason = "filling takes minutes")]
pub(crate) fn issue_at_least(cluster: &Cluster, minimum: usize) -> anyhow::Result<usize> {
    let mut certificates = 0;
    while certificates < minimum {
        certificates += issue(cluster, FILLING_CLIENTS, FILLING_ROUND)?.count();
        eprintln!("issued {certificates} of {minimum} certificates");
    }
    Ok(certificates)
}

/// Requests certificates from all servers for `duration`. Each call uses a new token, because a token has a quota.
fn issue(cluster: &Cluster, clients: usize, duration: Duration) -> anyhow::Result<Latencies> {
    let token =
        cluster.carrack(&["acl", "token", "create", "--service-identity", "bench", "--format", "json"]).expect_json();
    let token = token["SecretID"].as_str().context("the new token has no SecretID")?;
    cluster.wait_until_known(token);

    let roots = ServerRoots::from_pem(&fs::read_to_string(cluster.any().data_directory().join("server-ca.pem"))?)?;
    let id = SpiffeId::service(TRUST_DOMAIN.parse()?, Name::parse("dc", "dc1")?, Name::parse("service", "bench")?);
    // The clients share their CSRs, because generating keys for each would take longer than issuing.
    let csrs = csrs(&id)?;

    let results = runtime().block_on(async {
        let mut ready = Vec::new();
        for server in cluster.servers.iter().cycle().take(clients) {
            ready.push((grpc::connect(&server.grpc.to_string(), roots.clone()).await?, csrs.clone()));
        }
        let end = Instant::now() + duration;
        let running =
            ready.into_iter().map(|(client, csrs)| tokio::spawn(client::run(client, token.into(), csrs, end)));
        anyhow::Ok(try_join_all(running).await?)
    })?;

    let latencies = Latencies::new(results.iter().flat_map(|client| client.latencies.clone()).collect());
    ensure!(
        latencies.count() > 0,
        "no certificate was issued: {:?}",
        results.iter().find_map(|client| client.refusals.first())
    );
    Ok(latencies)
}

/// Runs a command that must succeed, and returns its duration in seconds.
fn seconds(command: Carrack) -> anyhow::Result<f64> {
    let started_at = wait::now();
    command.run().output_or_reason().map_err(anyhow::Error::msg)?;
    Ok(started_at.elapsed().as_secs_f64())
}
