//! Opens many agent streams on one server. Measures their memory and idle CPU cost, and how long a change takes to
//! reach all of them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use carrack_agent::enroll::agent_token::AgentTokenText;
use carrack_base::tls::client::ServerRoots;
use carrack_proto::agent::{follow_response::Update, subscribe::What};
use carrack_tests::{
    cluster::Cluster,
    grpc::{connect_agent, join_agent},
    http::{Http, runtime},
    server::Server,
};
use clap::Args;
use comfy_table::Table;
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use uuid::Uuid;

use crate::{
    follower::{self, StreamTracker, UpdateMatcher},
    latencies::Latencies,
    process::{memory, usage},
};

/// The timeout for opening the agent streams, and for a change to reach all of them.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long the idle CPU use is measured.
const IDLE_PERIOD: Duration = Duration::from_secs(10);
/// The number of times that each kind of change (an intention, a revocation) is made and timed.
const CHANGES: usize = 10;
/// The destination service whose intentions every agent stream watches.
const SHARED_DESTINATION: &str = "db";
/// The server that all streams connect to.
const SERVER: &str = "b";

/// Options of the `agents` benchmark.
#[derive(Args)]
pub(crate) struct AgentsArguments {
    /// Number of streams
    #[arg(long, default_value_t = 10_000)]
    streams: usize,
    /// Number of connections, one per agent; a server accepts 100 per client address, with 256 streams each
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Number of additional destinations; each stream watches one of them and the shared destination
    #[arg(long, default_value_t = 1_000)]
    destinations: usize,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The server memory and CPU time that the agent streams use.
struct Cost {
    sync_seconds: f64,
    connection_kib: f64,
    /// Memory per open stream, before it subscribes.
    stream_bytes: f64,
    /// Additional memory per stream for its subscriptions.
    subscription_bytes: f64,
    /// CPU seconds per second while nothing changes.
    idle_cpu: f64,
}

/// The times that one kind of change, such as a revocation, took to reach the agent streams.
struct Change {
    what: &'static str,
    latencies: Latencies,
}

pub(crate) fn run(arguments: &AgentsArguments) -> anyhow::Result<()> {
    let mut cluster = Cluster::form(4);
    let hosts = join(&mut cluster, arguments.connections)?;
    let tokens = tokens(&cluster)?;
    let server = cluster.server(SERVER);
    let grpc = server.grpc.to_string();
    let process = server.process_id();
    let roots = ServerRoots::from_pem(&std::fs::read_to_string(server.data_directory().join("server-ca.pem"))?)?;
    let bench = Bench { client: cluster.client(), tracker: Arc::default(), streams: arguments.streams };

    runtime().block_on(async {
        let before = memory(process)?.resident_mib;
        let mut channels = Vec::new();
        for host in &hosts {
            channels.push(connect_agent(&grpc, roots.clone(), host).await?);
        }
        sleep(Duration::from_secs(2)).await;
        let connected = memory(process)?.resident_mib;

        let mut running = JoinSet::new();
        for number in 0..arguments.streams {
            let channel = channels[number % channels.len()].clone();
            let token = tokens[number % tokens.len()];
            let destinations = [SHARED_DESTINATION.to_owned(), format!("service-{}", number % arguments.destinations)];
            let topics = destinations.map(What::Destination).into();
            running.spawn(follower::follow(channel, token, topics, bench.tracker.clone()));
        }
        within("the streams to open", bench.tracker.open(bench.streams)).await?;
        sleep(Duration::from_secs(2)).await;
        let open = memory(process)?.resident_mib;

        let started = Instant::now();
        within("the streams to receive their initial state", bench.tracker.complete(bench.streams)).await?;
        let sync_seconds = started.elapsed().as_secs_f64();

        let used = usage(process)?.cpu_seconds;
        sleep(IDLE_PERIOD).await;
        let cost = Cost {
            sync_seconds,
            connection_kib: (connected - before) * 1024.0 / count(channels.len()),
            stream_bytes: (open - connected) * f64::from(1 << 20) / count(bench.streams),
            subscription_bytes: (memory(process)?.resident_mib - open) * f64::from(1 << 20) / count(bench.streams),
            idle_cpu: (usage(process)?.cpu_seconds - used) / IDLE_PERIOD.as_secs_f64(),
        };

        let changes = bench.changes(&cluster).await?;
        print(arguments, &cost, &changes)
    })
}

/// Joins `agents` agents through a server other than the measured one, and returns their credentials.
fn join(cluster: &mut Cluster, agents: usize) -> anyhow::Result<Vec<carrack_base::tls::identity::ServerCredential>> {
    let client = cluster.client();
    let grpc = cluster.any().grpc.to_string();
    let join = |number: usize| {
        let response =
            client.send("PUT", "/v1/carrack/agent-token", Some(&json!({ "NodeName": format!("host-{number}") })));
        let response = response.map_err(anyhow::Error::msg)?.json();
        let token: AgentTokenText =
            response["Token"].as_str().context("the agent token response has no Token")?.parse()?;
        runtime().block_on(join_agent(&grpc, &token))
    };
    (0..agents).map(join).collect()
}

/// Creates 100 tokens, each with one service identity.
fn tokens(cluster: &Cluster) -> anyhow::Result<Vec<Uuid>> {
    let client = cluster.client();
    let make = |number: usize| {
        let body = json!({ "ServiceIdentities": [{ "ServiceName": format!("service-{number}") }] });
        let response = client.send("PUT", "/v1/acl/token", Some(&body)).map_err(anyhow::Error::msg)?.json();
        Ok(response["SecretID"].as_str().context("the new token has no SecretID")?.parse()?)
    };
    (0..100).map(make).collect()
}

/// Makes changes through the HTTP API, and measures when they reach the open agent streams.
struct Bench {
    client: Http,
    tracker: Arc<StreamTracker>,
    streams: usize,
}

impl Bench {
    async fn changes(&self, cluster: &Cluster) -> anyhow::Result<Vec<Change>> {
        let mut changes = vec![self.denies().await?, self.revocations().await?];
        changes.push(self.bundle(cluster).await?);
        Ok(changes)
    }

    /// Switches an intention between deny and allow.
    async fn denies(&self) -> anyhow::Result<Change> {
        let mut all = Vec::new();
        for number in 0..CHANGES {
            // Agents do not receive an intention's description, so a unique HTTP path in the intention's permissions
            // identifies each change.
            let mark = format!("/the/change/{number}/");
            let action = if number % 2 == 0 { "deny" } else { "allow" };
            let body = json!({ "Permissions": [{ "Action": action, "HTTP": { "PathExact": mark } }] });
            let matcher: UpdateMatcher = Arc::new(move |update| match update {
                Update::Intentions(update) => update.intentions.iter().any(|row| contains(row, mark.as_bytes())),
                _ => false,
            });

            let path = format!("/v1/connect/intentions/exact?source=web&destination={SHARED_DESTINATION}");
            all.extend(self.change("PUT", &path, Some(&body), matcher).await?);
        }
        Ok(Change { what: "an intention", latencies: Latencies::new(all) })
    }

    /// Issues and revokes leaves.
    async fn revocations(&self) -> anyhow::Result<Change> {
        let mut all = Vec::new();
        for number in 0..CHANGES {
            let leaf = self.client.send_async("GET", &format!("/v1/agent/connect/ca/leaf/lost-{number}"), None).await;
            let leaf = leaf.map_err(anyhow::Error::msg)?.json();
            let serial = leaf["SerialNumber"].as_str().context("the leaf has no SerialNumber")?.to_owned();
            let bytes = serial.split(':').map(|byte| u8::from_str_radix(byte, 16)).collect::<Result<Vec<u8>, _>>()?;

            let matcher: UpdateMatcher = Arc::new(move |update| match update {
                Update::Revoked(update) => update.serials.iter().any(|serial| contains(serial, &bytes)),
                _ => false,
            });
            let body = json!({ "SerialNumber": serial, "Reason": "lost" });
            all.extend(self.change("PUT", "/v1/carrack/revocation", Some(&body), matcher).await?);
        }
        Ok(Change { what: "a revoked leaf", latencies: Latencies::new(all) })
    }

    /// Removes a server, and times the resulting trust bundle update. The bundle changes once, after the server has
    /// stopped being a voter.
    async fn bundle(&self, cluster: &Cluster) -> anyhow::Result<Change> {
        let removed: &Server = cluster.servers.last().context("the cluster has no servers")?;
        let gone = removed.grpc.to_string();
        let matcher: UpdateMatcher = Arc::new(move |update| match update {
            Update::Bundle(update) => !update.servers.contains(&gone),
            _ => false,
        });

        let path = format!("/v1/carrack/members/{}", removed.name);
        let all = self.change("DELETE", &path, None, matcher).await?;
        Ok(Change { what: "a new bundle", latencies: Latencies::new(all) })
    }

    /// Sends an HTTP request that changes the state, and returns the time that the update took to reach each stream.
    async fn change(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        matcher: UpdateMatcher,
    ) -> anyhow::Result<Vec<Duration>> {
        self.tracker.expect(matcher);
        let started = Instant::now();
        let response = self.client.send_async(method, path, body).await.map_err(anyhow::Error::msg)?;
        ensure!(response.status == 200, "{method} {path} failed: {} {}", response.status, response.body);

        let arrivals = within("a change to reach every stream", self.tracker.arrivals(self.streams)).await?;
        Ok(arrivals.into_iter().map(|at| at.duration_since(started)).collect())
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && bytes.windows(part.len()).any(|window| window == part)
}

async fn within<T>(what: &str, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    timeout(TIMEOUT, work)
        .await
        .with_context(|| format!("timed out after {} s waiting for {what}", TIMEOUT.as_secs()))?
}

#[expect(clippy::cast_precision_loss, reason = "an approximate count is enough")]
fn count(count: usize) -> f64 {
    count.max(1) as f64
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
fn print(arguments: &AgentsArguments, cost: &Cost, changes: &[Change]) -> anyhow::Result<()> {
    let AgentsArguments { streams, connections, .. } = arguments;
    if arguments.json {
        let changes = changes.iter().map(|change| {
            let at = |percent| change.latencies.percentile_ms(percent);
            (change.what, json!({ "first_ms": at(0), "p50_ms": at(50), "p99_ms": at(99), "last_ms": at(100) }))
        });
        let figures = json!({
            "streams": streams,
            "connections": connections,
            "told_seconds": cost.sync_seconds,
            "kib_per_connection": cost.connection_kib,
            "bytes_per_stream": cost.stream_bytes,
            "bytes_more_for_what_it_follows": cost.subscription_bytes,
            "cpu_at_rest": cost.idle_cpu,
            "changes": changes.collect::<BTreeMap<_, _>>(),
        });
        println!("{}", serde_json::to_string_pretty(&figures)?);
        return Ok(());
    }

    println!("{streams} streams over {connections} connections, initial sync took {:.1} s", cost.sync_seconds);
    println!(
        "server memory: {:.0} KiB per connection, {:.0} bytes per stream, {:.0} bytes for its subscriptions",
        cost.connection_kib, cost.stream_bytes, cost.subscription_bytes
    );
    println!("idle server CPU: {:.1} % of a core\n", cost.idle_cpu * 100.0);

    let mut table = Table::new();
    table.set_header(["propagation to the streams", "min ms", "p50 ms", "p99 ms", "max ms"]);
    for change in changes {
        let at = |percent| format!("{:.0}", change.latencies.percentile_ms(percent));
        table.add_row([change.what.to_owned(), at(0), at(50), at(99), at(100)]);
    }
    println!("{table}");
    Ok(())
}
