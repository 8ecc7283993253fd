//! Measures the memory that an agent uses for each cached service, and that a server uses for each pending blocking
//! query.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use carrack_tests::cluster::Cluster;
use clap::Args;
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    authorize::started_agent,
    http_load::{self, Connection, request},
    process::memory,
};

/// The number of clients that fill the agent's cache.
const CLIENTS: usize = 16;
/// Concurrent requests per HTTP/2 connection. This is the server's limit.
const STREAMS: usize = 100;
/// How long a process stays idle before its memory is read.
const SETTLE: Duration = Duration::from_secs(3);
/// The number of connections in the HTTP/1.1 measurement, each with one query. The open file limit of this process must
/// be higher.
const CONNECTIONS: usize = 2_000;
/// The label and path of each blocking query that is measured over HTTP/2. The roots query watches one item of the
/// server's state. The intentions query watches three, including the caller's ACL token.
const WATCHED: [(&str, &str); 2] = [
    ("a blocked query of the roots, HTTP/2", "/v1/connect/ca/roots"),
    ("a blocked query of a destination, HTTP/2", "/v1/connect/intentions/match?by=destination&name=db"),
];

/// Options of the `memory` benchmark.
#[derive(Args)]
pub(crate) struct MemoryArguments {
    /// Number of services that the agent caches
    #[arg(long, default_value_t = 10_000)]
    services: usize,
    /// Number of blocking queries on one server, 100 per connection
    #[arg(long, default_value_t = 8_000)]
    queries: usize,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// The memory per cached service or blocking query, and the time taken to create `count` of them.
struct Cost {
    what: &'static str,
    count: usize,
    bytes: f64,
    seconds: f64,
}

pub(crate) fn run(arguments: &MemoryArguments) -> anyhow::Result<()> {
    let cluster = Cluster::form(3);
    let directory = tempfile::tempdir()?;
    let agent = started_agent(&cluster, directory.path())?;
    let server = cluster.any();
    let token = cluster.token.clone();
    let status = server.status(&token).map_err(anyhow::Error::msg)?;
    let domain = status["TrustDomain"].as_str().context("the status has no TrustDomain")?.to_owned();
    let fill = CacheFiller { token: token.clone(), domain };

    let costs = http_load::runtime()?.block_on(async {
        let mut costs = Vec::new();
        // Use a fresh server for each measurement, because the allocator would reuse freed memory and hide the growth.
        for ((what, path), target) in WATCHED.into_iter().zip(cluster.servers.iter().rev()) {
            costs.push(blocked(what, path, &token, target.http, target.process_id(), arguments.queries).await?);
        }
        costs.push(blocked_on_http_1(WATCHED[1].1, &token, server.http, server.process_id()).await?);
        costs.extend(fill.agent(server.http, agent.http, agent.process_id(), arguments.services).await?);
        anyhow::Ok(costs)
    })?;

    let listed = agent.client().with_token(&token).read("/v1/carrack/agent/cache").map_err(anyhow::Error::msg)?;
    let cached = listed["Leaves"].as_array().map_or(0, Vec::len);
    ensure!(cached >= arguments.services, "the agent caches {cached} leaves, expected at least {}", arguments.services);
    print(arguments.json, &costs)
}

/// Builds the requests that fill an agent's cache.
struct CacheFiller {
    token: String,
    domain: String,
}

impl CacheFiller {
    fn leaf(&self, number: usize) -> Vec<u8> {
        request("GET", &format!("/v1/agent/connect/ca/leaf/service-{number}"), &self.token, "")
    }

    fn authorize(&self, number: usize) -> Vec<u8> {
        let client = format!("spiffe://{}/ns/default/dc/dc1/svc/web", self.domain);
        let body = json!({ "Target": format!("service-{number}"), "ClientCertURI": client });
        request("POST", "/v1/agent/connect/authorize", &self.token, &body.to_string())
    }

    fn intention(&self, number: usize) -> Vec<u8> {
        let path = format!("/v1/connect/intentions/exact?source=web&destination=service-{number}");
        request("PUT", &path, &self.token, &json!({ "Action": "allow" }).to_string())
    }

    async fn agent(
        &self,
        server: SocketAddr,
        agent: SocketAddr,
        process: u32,
        count: usize,
    ) -> anyhow::Result<Vec<Cost>> {
        send_all(server, count, |number| self.intention(number)).await?;
        // The first request also makes the agent cache the caller's ACL token and the revoked certificates, so it is
        // not measured.
        send_all(agent, 1, |number| self.leaf(number)).await?;
        send_all(agent, 1, |number| self.authorize(number)).await?;

        let leaf = |number| self.leaf(number);
        let leaves = cost("a leaf that the agent keeps", process, count, send_all(agent, count, leaf)).await?;
        let authorize = |number| self.authorize(number);
        let followed = cost("a destination that the agent follows", process, count, send_all(agent, count, authorize));
        let followed = followed.await?;
        let again =
            cost("the same destination, asked again", process, count, send_all(agent, count, authorize)).await?;
        Ok(vec![leaves, followed, again])
    }
}

/// Runs `work`, and returns the growth of the process's resident memory divided by `count`.
async fn cost(
    what: &'static str,
    process: u32,
    count: usize,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Cost> {
    sleep(SETTLE).await;
    let before = memory(process)?.resident_mib;
    let started_at = Instant::now();
    work.await?;
    let seconds = started_at.elapsed().as_secs_f64();

    sleep(SETTLE).await;
    let growth_mib = memory(process)?.resident_mib - before;
    #[expect(clippy::cast_precision_loss, reason = "an approximate figure is enough")]
    let bytes = growth_mib * f64::from(1 << 20) / count as f64;
    Ok(Cost { what, count, bytes, seconds })
}

/// Sends requests number 0 to `count - 1` over up to [`CLIENTS`] connections. Every request must succeed.
async fn send_all(address: SocketAddr, count: usize, encode: impl Fn(usize) -> Vec<u8>) -> anyhow::Result<()> {
    let next = Arc::new(AtomicUsize::new(0));
    let requests: Arc<Vec<Vec<u8>>> = Arc::new((0..count).map(encode).collect());
    let mut running = JoinSet::new();
    for _ in 0..CLIENTS.min(count) {
        let mut connection = Connection::open(address).await?;
        let next = next.clone();
        let requests = requests.clone();
        running.spawn(async move {
            while let Some(request) = requests.get(next.fetch_add(1, Ordering::Relaxed)) {
                let (status, body) = connection.send(request).await?;
                ensure!(status == 200, "{status} {}", String::from_utf8_lossy(body));
            }
            anyhow::Ok(())
        });
    }

    while let Some(client) = running.join_next().await {
        client??;
    }
    Ok(())
}

/// Measures the server's memory per blocking query over HTTP/2, excluding the connections.
async fn blocked(
    what: &'static str,
    path: &'static str,
    token: &str,
    address: SocketAddr,
    process: u32,
    queries: usize,
) -> anyhow::Result<Cost> {
    let mut connections = Vec::new();
    for _ in 0..queries.div_ceil(STREAMS) {
        connections.push(http_2(address).await?);
    }

    let separator = if path.contains('?') { '&' } else { '?' };
    let mut index = 0;
    for connection in &mut connections {
        index = index.max(current_index(connection, path, token).await?);
    }
    let blocking = format!("{path}{separator}index={index}&wait=600s");

    let returned = Arc::new(AtomicUsize::new(0));
    let mut waiting = JoinSet::new();
    let wait = async {
        for number in 0..queries {
            let connection = &mut connections[number / STREAMS];
            connection.ready().await?;
            let pending = connection.send_request(http_2_request(&blocking, token)?);
            let returned = returned.clone();
            waiting.spawn(async move {
                drop(pending.await);
                returned.fetch_add(1, Ordering::Relaxed);
            });
        }
        anyhow::Ok(())
    };
    let cost = cost(what, process, queries, wait).await?;

    let returned = returned.load(Ordering::Relaxed);
    ensure!(returned == 0, "{returned} of {queries} blocking queries returned early");
    Ok(cost)
}

/// Measures the server's memory per blocking query over HTTP/1.1. Each connection has already served one request.
async fn blocked_on_http_1(path: &str, token: &str, address: SocketAddr, process: u32) -> anyhow::Result<Cost> {
    let separator = if path.contains('?') { '&' } else { '?' };
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut connection = Connection::open(address).await?;
        ensure!(connection.send(&request("GET", path, token, "")).await?.0 == 200, "GET {path} failed");
        connections.push(connection);
    }

    // The query waits for an index far above the current `X-Consul-Index`, so it stays blocked.
    let blocking = request("GET", &format!("{path}{separator}index={}&wait=600s", u64::from(u32::MAX)), token, "");
    let wait = async {
        for connection in &mut connections {
            connection.write(&blocking).await?;
        }
        anyhow::Ok(())
    };
    cost("the same on a connection of its own, HTTP/1.1", process, CONNECTIONS, wait).await
}

async fn http_2(address: SocketAddr) -> anyhow::Result<SendRequest<Empty<Bytes>>> {
    let stream = TcpStream::connect(address).await?;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    // The HTTP/2 connection task exits when its request sender is dropped.
    drop(tokio::spawn(connection));
    Ok(sender)
}

fn http_2_request(path: &str, token: &str) -> anyhow::Result<Request<Empty<Bytes>>> {
    let request = Request::get(format!("http://bench{path}")).header("X-Consul-Token", token);
    Ok(request.body(Empty::new())?)
}

/// Sends a non-blocking query and returns its `X-Consul-Index`.
async fn current_index(connection: &mut SendRequest<Empty<Bytes>>, path: &str, token: &str) -> anyhow::Result<u64> {
    let response = connection.send_request(http_2_request(path, token)?).await?;
    ensure!(response.status() == 200, "GET {path} failed with status {}", response.status());
    let index =
        response.headers().get("x-consul-index").context("the response has no X-Consul-Index")?.to_str()?.parse()?;
    response.into_body().collect().await?;
    Ok(index)
}

#[expect(clippy::print_stdout, reason = "the result of a command")]
fn print(as_json: bool, costs: &[Cost]) -> anyhow::Result<()> {
    if as_json {
        let figures = costs.iter().map(
            |cost| json!({ "what": cost.what, "count": cost.count, "bytes_each": cost.bytes, "seconds": cost.seconds }),
        );
        println!("{}", serde_json::to_string_pretty(&figures.collect::<Vec<_>>())?);
        return Ok(());
    }

    for Cost { what, count, bytes, seconds } in costs {
        println!("{what:<48} {bytes:>7.0} bytes each, of {count} ({seconds:.1} s)");
    }
    Ok(())
}
