//! Measures `carrack proxy`, Envoy, HAProxy and nginx as the server-side proxy, and the rate of authorization decisions
//! at the agent's socket. The client side is always `carrack proxy`, so only the server side differs. It also compares
//! `carrack gateway` with HAProxy's SNI routing.

mod costs;
mod gateway;
mod sidecars;

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::Child,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, ensure};
use carrack_proto::envoy_auth::{AttributeContext, CheckRequest, Peer, authorization_client::AuthorizationClient};
use carrack_tests::{agent::Agent, cluster::Cluster, socket::connect, wait};
use clap::Args;
use comfy_table::Table;
use rustix::process::getuid;
use serde::Serialize;
use serde_json::json;

use self::{
    costs::CostRound,
    gateway::GatewayRound,
    sidecars::{Host, SidecarKind},
};
use crate::{http_load, process::usage};

/// The size of each write.
const BLOCK_BYTES: usize = 64 * 1024;

/// Options of the `proxy` benchmark.
#[derive(Args)]
pub(crate) struct ProxyArguments {
    /// Number of concurrent connections
    #[arg(long, default_value_t = 4)]
    connections: usize,
    /// Number of concurrent streams that request authorization decisions
    #[arg(long, default_value_t = 16)]
    streams: usize,
    /// Length of each round in seconds
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Number of repetitions of each round
    #[arg(long, default_value_t = 3)]
    repeat: usize,
    /// Measure only carrack, so that no other proxy has to be installed
    #[arg(long)]
    no_peers: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct ThroughputRound {
    proxy: &'static str,
    megabytes_per_second: f64,
    cpu_seconds_per_gigabyte: f64,
}

#[derive(Serialize)]
struct Results {
    rounds: Vec<ThroughputRound>,
    costs: Vec<CostRound>,
    decisions_per_second: f64,
    gateways: Vec<GatewayRound>,
}

/// Kills the child process when it is dropped.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // Errors mean that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn run(arguments: &ProxyArguments) -> anyhow::Result<()> {
    let host = Host::start()?;
    let client_id = id_of(&host.cluster, "api")?;

    let results = Results {
        rounds: measure_throughput(&host, arguments)?,
        costs: costs::measure(&host, arguments)?,
        decisions_per_second: http_load::runtime()?.block_on(decide(&host.socket, &client_id, arguments))?,
        gateways: gateway::measure(host.directory.path(), arguments)?,
    };
    print(&results, arguments)
}

fn measure_throughput(host: &Host, arguments: &ProxyArguments) -> anyhow::Result<Vec<ThroughputRound>> {
    let sink = Sink::start(&[])?;
    let kinds = Vec::from_iter(SidecarKind::selected(arguments).filter(|kind| !kind.parses_http()));

    let mut rounds = Vec::new();
    for &kind in kinds.iter().cycle().take(kinds.len() * arguments.repeat) {
        let sidecar = host.start_sidecar(kind, sink.address)?;
        let cpu_before = usage(sidecar.process_id())?.cpu_seconds;
        let megabytes = sink.fill(sidecar.upstream, &Vec::new, arguments).context(kind.name())?;

        rounds.push(ThroughputRound {
            proxy: kind.name(),
            megabytes_per_second: megabytes / seconds(arguments),
            cpu_seconds_per_gigabyte: (usage(sidecar.process_id())?.cpu_seconds - cpu_before) * 1000.0 / megabytes,
        });
    }
    Ok(rounds)
}

fn seconds(arguments: &ProxyArguments) -> f64 {
    Duration::from_secs(arguments.seconds).as_secs_f64()
}

pub(crate) fn start_socket_agent(cluster: &Cluster, node: &str, directory: &Path, socket: &Path) -> Agent {
    let mut agent = Agent::new(node, directory);
    agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
    agent.start(Some(&cluster.agent_token(node)));
    agent.wait_until_ready();
    agent
}

/// Gives this user's processes the identities `api` and `web`, and allows `api` to connect to `web`.
pub(crate) fn allow_api_to_web(cluster: &Cluster) {
    grant_identity(cluster, "web");
    grant_identity(cluster, "api");
    cluster.carrack(&["intention", "create", "--allow", "api", "web"]).expect_output();
}

fn grant_identity(cluster: &Cluster, service: &str) {
    let selector = format!("unix.uid == {}", getuid().as_raw());
    let rule = ["--selector", &selector, "--bind-type", "service", "--bind-name", service];
    cluster.carrack(&[&["acl", "binding-rule", "create", "--method", "unix"], &rule[..]].concat()).expect_output();
}

fn id_of(cluster: &Cluster, service: &str) -> anyhow::Result<String> {
    let roots = cluster.any().client().read("/v1/connect/ca/roots").map_err(anyhow::Error::msg)?;
    let trust_domain = roots["TrustDomain"].as_str().context("the roots response has no TrustDomain")?;
    Ok(format!("spiffe://{trust_domain}/ns/default/dc/dc1/svc/{service}"))
}

/// A TCP server that counts and discards the bytes that it receives.
pub(crate) struct Sink {
    pub(crate) address: SocketAddr,
    bytes: Arc<AtomicU64>,
}

impl Sink {
    /// The server first sends `greeting` on each connection.
    pub(crate) fn start(greeting: &'static [u8]) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let address = listener.local_addr()?;
        let bytes = Arc::<AtomicU64>::default();

        let counted = bytes.clone();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let counted = counted.clone();
                thread::spawn(move || {
                    let mut block = vec![0; BLOCK_BYTES];
                    if stream.write_all(greeting).is_err() {
                        return;
                    }
                    while let Ok(read) = stream.read(&mut block)
                        && read > 0
                    {
                        counted.fetch_add(u64::try_from(read).unwrap_or_default(), Ordering::Relaxed);
                    }
                });
            }
        });

        Ok(Self { address, bytes })
    }

    /// Sends data to the proxy at `address` at full speed for one round. Returns the megabytes that arrived.
    /// Each connection starts with the bytes from `preface`.
    fn fill(
        &self,
        address: SocketAddr,
        preface: &dyn Fn() -> Vec<u8>,
        arguments: &ProxyArguments,
    ) -> anyhow::Result<f64> {
        let end = wait::now() + Duration::from_secs(arguments.seconds);
        let before = self.bytes.load(Ordering::Relaxed);

        let writers = (0..arguments.connections).map(|_| {
            let preface = preface();
            thread::spawn(move || -> std::io::Result<()> {
                let mut stream = TcpStream::connect(address)?;
                let block = vec![7; BLOCK_BYTES];
                stream.write_all(&preface)?;
                while wait::now() < end {
                    stream.write_all(&block)?;
                }
                // Closing a socket with an unread greeting would reset it.
                stream.shutdown(Shutdown::Write)?;

                // nginx ends its connection without `close_notify`, which the client's proxy forwards as a reset.
                match stream.read_to_end(&mut Vec::new()) {
                    Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error),
                    _ => Ok(()),
                }
            })
        });
        let writers: Vec<_> = writers.collect();

        for writer in writers {
            writer
                .join()
                .map_err(|_| anyhow::anyhow!("a writer has panicked"))?
                .context("failed to write through a proxy")?;
        }

        let received = self.bytes.load(Ordering::Relaxed) - before;
        ensure!(received > 0, "the sink received no data through {address}");
        Ok(f64::from(u32::try_from(received / 1_000_000)?))
    }
}

/// Returns the authorization decisions per second over all streams.
async fn decide(socket: &Path, client: &str, arguments: &ProxyArguments) -> anyhow::Result<f64> {
    let channel = connect(socket).await?;
    let request = CheckRequest {
        attributes: Some(AttributeContext {
            source: Some(Peer { principal: client.into(), certificate: String::new() }),
            context_extensions: [("carrack.service".to_owned(), "web".to_owned())].into(),
            ..AttributeContext::default()
        }),
    };

    let end = tokio::time::Instant::now() + Duration::from_secs(arguments.seconds);
    let streams = (0..arguments.streams).map(|_| {
        let mut client = AuthorizationClient::new(channel.clone());
        let request = request.clone();
        tokio::spawn(async move {
            let mut decided = 0_u32;
            while tokio::time::Instant::now() < end {
                let response = client.check(request.clone()).await?.into_inner();
                ensure!(
                    response.status.is_some_and(|status| status.code == 0),
                    "the agent denied a client that an intention allows"
                );
                decided += 1;
            }
            Ok(decided)
        })
    });

    let mut all = 0.0;
    for stream in streams.collect::<Vec<_>>() {
        all += f64::from(stream.await??);
    }
    Ok(all / seconds(arguments))
}

fn print(results: &Results, arguments: &ProxyArguments) -> anyhow::Result<()> {
    let mut output = std::io::stdout();
    if arguments.json {
        return Ok(writeln!(output, "{:#}", json!(results))?);
    }

    let mut table = Table::new();
    table.set_header(["proxy", "MB/s", "CPU s/GB"]);
    for round in &results.rounds {
        table.add_row([
            round.proxy.to_owned(),
            format!("{:.0}", round.megabytes_per_second),
            format!("{:.2}", round.cpu_seconds_per_gigabyte),
        ]);
    }

    writeln!(output, "{table}\n{}", costs::table(&results.costs))?;
    writeln!(
        output,
        "{} streams at the agent's socket: {:.0} decisions/s",
        arguments.streams, results.decisions_per_second
    )?;
    Ok(writeln!(output, "{}", gateway::table(&results.gateways))?)
}
