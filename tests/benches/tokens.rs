//! Measures how fast secondaries replicate the primary's tokens, what that costs their leader, and how soon a secondary
//! rejects a deleted token.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, ensure};
use carrack_tests::{
    cluster::Cluster,
    http::{Http, runtime},
    server::{Server, Start},
    wait,
    wan::Wan,
};
use clap::Args;
use comfy_table::Table;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    limits,
    process::{Memory, Usage, memory, usage},
};

/// The timeout for each wait on a secondary.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The number of token deletions that are timed.
const DELETIONS: usize = 50;

/// Options of the `tokens` benchmark.
#[derive(Args)]
pub(crate) struct TokensArguments {
    /// Number of tokens in the primary
    #[arg(long, default_value_t = 100_000)]
    tokens: usize,
    /// Number of clients that create the tokens
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// One-way latency between the datacenters, in milliseconds
    #[arg(long, default_value_t = 0)]
    delay: u64,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The time and resources that one secondary needed to replicate all tokens.
struct Resync {
    secondary: &'static str,
    tokens: usize,
    seconds: f64,
    /// The memory of the secondary's leader before the resync. The fields below describe the same process.
    before: Memory,
    after: Memory,
    cpu_seconds: f64,
    bytes_written: f64,
}

/// Sorted latencies of token deletions: until the secondary rejects the token, and until the primary responds.
struct DeletionLatencies {
    refused: Vec<Duration>,
    answered: Vec<Duration>,
}

pub(crate) fn run(arguments: &TokensArguments) -> anyhow::Result<()> {
    let primary = match arguments.delay {
        0 => Cluster::form(3),
        delay => Cluster::builder(3).wan(&Wan::new(Duration::from_millis(delay))).form(),
    };
    let syncs = limits::syncs(&primary.any().data_directory())?;

    let mut restarted = Cluster::builder(3).secondary("dc2", &primary).form();
    restarted.kill_all();
    let (revision, filled) = fill(&primary, arguments)?;

    let mut resyncs = Vec::new();
    let token = primary.federation_token("dc3");
    let directory = tempfile::tempdir()?;
    let mut fresh = Server::new("x", directory.path());
    fresh.flags = ["--datacenter", "dc3", "--without-recovery"].map(str::to_owned).into();
    fresh.start(Start::BootstrapSecondary(&token));
    resyncs.push(measure_resync("fresh, 1 server", &[&fresh], &primary.token, revision)?);
    let deleted = runtime().block_on(deletions(&primary, &fresh))?;
    fresh.kill();

    restarted.servers.iter_mut().for_each(|server| server.start(Start::Again));
    let servers: Vec<&Server> = restarted.servers.iter().collect();
    resyncs.push(measure_resync("was away, 3 servers", &servers, &primary.token, revision)?);

    print(arguments.json, syncs, filled, &resyncs, &deleted)
}

/// Creates the tokens in the primary over HTTP. Returns the revision of the last token, and the tokens per second.
#[expect(clippy::cast_precision_loss, reason = "an approximate rate is enough")]
fn fill(primary: &Cluster, arguments: &TokensArguments) -> anyhow::Result<(u64, f64)> {
    let started = wait::now();
    let next = Arc::new(AtomicUsize::new(0));
    let clients = (0..arguments.clients).map(|number| {
        let server = &primary.servers[number % primary.servers.len()];
        runtime().spawn(create_service_tokens(
            server.client().with_token(&primary.token),
            next.clone(),
            arguments.tokens,
        ))
    });
    let clients: Vec<_> = clients.collect();

    let mut last = 0;
    for client in clients {
        last = last.max(runtime().block_on(client)??);
    }
    Ok((last, arguments.tokens as f64 / started.elapsed().as_secs_f64()))
}

pub(crate) async fn create_service_tokens(client: Http, next: Arc<AtomicUsize>, count: usize) -> anyhow::Result<u64> {
    let mut last = 0;
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= count {
            return Ok(last);
        }

        let body = json!({
            "Description": format!("of service {number}"),
            "ServiceIdentities": [{ "ServiceName": format!("service-{number}") }],
        });
        last = last.max(
            create_token(&client, &body).await?["ModifyIndex"].as_u64().context("the new token has no ModifyIndex")?,
        );
    }
}

async fn create_token(client: &Http, body: &Value) -> anyhow::Result<Value> {
    let created = client.send_async("PUT", "/v1/acl/token", Some(body)).await.map_err(anyhow::Error::msg)?;
    ensure!(created.status == 200, "cannot create a token: {} {}", created.status, created.body);
    Ok(created.json())
}

/// Returns the number of full resyncs of the tokens that the server has started.
fn resync_count(server: &Server) -> usize {
    let log = server.log();
    log.lines().filter(|line| line.contains("starting a full resync") && line.contains("tokens")).count()
}

/// Measures the time from the start of a full token resync on one of `servers` until that server has all tokens.
fn measure_resync(name: &'static str, servers: &[&Server], token: &str, revision: u64) -> anyhow::Result<Resync> {
    let counts: Vec<usize> = servers.iter().map(|server| resync_count(server)).collect();
    let mut before: Vec<(Memory, Usage)> = vec![Default::default(); servers.len()];
    let leader = wait::until_within("a full resync of the tokens to start", TIMEOUT, || {
        let resyncing = servers.iter().zip(&counts).position(|(server, count)| resync_count(server) > *count);
        if resyncing.is_none() {
            for (server, before) in servers.iter().zip(&mut before) {
                let process = server.process_id();
                *before = measure(process).map_err(|error| error.to_string())?;
            }
        }
        resyncing.ok_or_else(|| "no server has logged a new resync".into())
    });

    let started = wait::now();
    let server = servers[leader];
    let client = server.client().with_token(token);
    wait::until_within("all tokens to be replicated", TIMEOUT, || {
        let federation = client.read("/v1/carrack/federation?stale")?;
        let streams = federation["Secondary"]["Streams"].as_array().ok_or("no streams are listed")?;
        let tokens =
            streams.iter().find(|stream| stream["Table"] == "tokens").ok_or("the tokens stream is not listed")?;
        let is_complete = tokens["Reading"] == false && tokens["Revision"].as_u64() >= Some(revision);
        wait::holds(is_complete, || tokens.to_string())
    });
    let seconds = started.elapsed().as_secs_f64();

    let (after, used) = measure(server.process_id())?;
    let tokens = client.read("/v1/acl/tokens?stale").map_err(anyhow::Error::msg)?;
    let tokens = tokens.as_array().context("the token list is not a JSON array")?.len();
    let (before, used_before) = before[leader];
    let cpu_seconds = used.cpu_seconds - used_before.cpu_seconds;
    let bytes_written = used.bytes_written - used_before.bytes_written;
    Ok(Resync { secondary: name, tokens, seconds, before, after, cpu_seconds, bytes_written })
}

fn measure(process: u32) -> anyhow::Result<(Memory, Usage)> {
    Ok((memory(process)?, usage(process)?))
}

/// Deletes tokens in the primary one at a time, and polls the secondary until it rejects each.
async fn deletions(primary: &Cluster, secondary: &Server) -> anyhow::Result<DeletionLatencies> {
    let primary_client = primary.servers[0].client().with_token(&primary.token);
    let mut deleted = DeletionLatencies { refused: Vec::new(), answered: Vec::new() };
    for _ in 0..DELETIONS {
        let created = create_token(&primary_client, &json!({ "Description": "doomed" })).await?;
        let text = |field: &str| created[field].as_str().map(str::to_owned).context("the new token lacks an ID field");
        let accessor = text("AccessorID")?;
        let secondary_client = secondary.client().with_token(&text("SecretID")?);
        wait_for_status(&secondary_client, 200).await?;

        let started = Instant::now();
        let delete = async {
            let response = primary_client.send_async("DELETE", &format!("/v1/acl/token/{accessor}"), None).await;
            let status = response.map_err(anyhow::Error::msg)?.status;
            ensure!(status == 200, "cannot delete a token: status {status}");
            Ok(started.elapsed())
        };
        let refuse = async { wait_for_status(&secondary_client, 403).await.map(|()| started.elapsed()) };
        let (answered, refused) = tokio::try_join!(delete, refuse)?;
        deleted.answered.push(answered);
        deleted.refused.push(refused);
    }

    deleted.answered.sort_unstable();
    deleted.refused.sort_unstable();
    Ok(deleted)
}

/// Polls `/v1/acl/token/self` until the response has this status.
async fn wait_for_status(client: &Http, status: u16) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let response = client.send_async("GET", "/v1/acl/token/self?stale", None).await.map_err(anyhow::Error::msg)?;
        if response.status == status {
            return Ok(());
        }
    }
    anyhow::bail!("/v1/acl/token/self did not return {status} within {} s", TIMEOUT.as_secs())
}

impl Resync {
    #[expect(clippy::cast_precision_loss, reason = "an approximate rate is enough")]
    fn rate(&self) -> f64 {
        self.tokens as f64 / self.seconds
    }

    fn peak_above_before(&self) -> f64 {
        self.after.peak_mib - self.before.resident_mib
    }

    fn to_json(&self) -> Value {
        json!({
            "secondary": self.secondary,
            "tokens": self.tokens,
            "seconds": self.seconds,
            "tokens_per_second": self.rate(),
            "resident_mib_before": self.before.resident_mib,
            "resident_mib_after": self.after.resident_mib,
            "peak_mib_above_before": self.peak_above_before(),
            "cpu_seconds": self.cpu_seconds,
            "mib_written": self.bytes_written / f64::from(1 << 20),
        })
    }

    fn to_row(&self, syncs: f64) -> Vec<String> {
        vec![
            self.secondary.into(),
            self.tokens.to_string(),
            format!("{:.2}", self.seconds),
            format!("{:.0}", self.rate()),
            format!("{:.1}", self.rate() / syncs),
            format!("{:.2}", self.cpu_seconds),
            format!("{:.0}", self.bytes_written / f64::from(1 << 20)),
            format!("{:.0}", self.before.resident_mib),
            format!("{:.0}", self.after.resident_mib),
            format!("{:.0}", self.peak_above_before()),
        ]
    }
}

/// Returns a percentile of the sorted latencies, in milliseconds.
fn percentile(sorted: &[Duration], percent: usize) -> f64 {
    let position = sorted.len() * percent / 100;
    sorted.get(position).or(sorted.last()).map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
fn print(
    as_json: bool,
    syncs: f64,
    filled: f64,
    resyncs: &[Resync],
    deleted: &DeletionLatencies,
) -> anyhow::Result<()> {
    let at = |percent: usize| (percentile(&deleted.answered, percent), percentile(&deleted.refused, percent));
    let (answered_50, refused_50) = at(50);
    let (answered_99, refused_99) = at(99);

    if as_json {
        let figures = json!({
            "durable_appends_per_second": syncs,
            "tokens_made_per_second": filled,
            "taken": resyncs.iter().map(Resync::to_json).collect::<Vec<_>>(),
            "deletion_answered_ms": { "p50": answered_50, "p99": answered_99 },
            "deletion_refused_in_secondary_ms": { "p50": refused_50, "p99": refused_99 },
        });
        println!("{}", serde_json::to_string_pretty(&figures)?);
        return Ok(());
    }

    println!("limits: {syncs:.0} durable appends/s; the primary created {filled:.0} tokens/s\n");
    let mut table = Table::new();
    table.set_header([
        "secondary",
        "tokens",
        "s",
        "tokens/s",
        "/ appends",
        "CPU s",
        "MiB written",
        "MiB before",
        "MiB after",
        "peak above before",
    ]);
    for resync in resyncs {
        table.add_row(resync.to_row(syncs));
    }
    println!("{table}");

    println!("\nlatency of {DELETIONS} token deletions in the primary:");
    println!("  response from the primary p50 {answered_50:.2} ms, p99 {answered_99:.2} ms");
    println!("  refused in the secondary  p50 {refused_50:.2} ms, p99 {refused_99:.2} ms");
    Ok(())
}
