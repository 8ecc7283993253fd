//! Measures the throughput of `carrack proxy`, HAProxy and nginx as the server-side proxy, and the rate of
//! authorization decisions at the agent's socket. The client side is always `carrack proxy`, so only the server side
//! differs. It also compares `carrack gateway` with HAProxy's SNI routing.

mod gateway;

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, ensure};
use carrack_proto::envoy_auth::{AttributeContext, CheckRequest, Peer, authorization_client::AuthorizationClient};
use carrack_tests::{agent::Agent, cluster::Cluster, ports::free_address, proxy::Proxy, socket::connect, wait};
use clap::Args;
use comfy_table::Table;
use rustix::process::getuid;
use serde_json::json;

use self::gateway::GatewayRound;
use crate::{http_load, process::usage};

/// The size of each write.
const BLOCK_BYTES: usize = 64 * 1024;
/// The path of nginx's TCP stream module on Debian.
const NGINX_STREAM: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";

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
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

struct RoundResult {
    proxy_name: &'static str,
    megabytes: f64,
    /// CPU time of the measured proxy per gigabyte.
    cpu_seconds: f64,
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
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir()?;
    let socket = directory.path().join("agent.sock");
    let agent = start_socket_agent(&cluster, "n1", directory.path(), &socket);
    allow_api_to_web(&cluster);
    let sink = Sink::start(&[])?;

    let mut measured = Vec::new();
    let inbound = free_address();
    let own = Proxy::start("web", &socket, &["--listen", &inbound.to_string(), "--to", &sink.address.to_string()]);
    measured.push(("carrack", inbound, own.process_id()));
    let others = others(&cluster, directory.path(), sink.address)?;
    measured.extend(others.iter().map(|(proxy_name, address, process)| (*proxy_name, *address, process.0.id())));

    let outbound: Vec<SocketAddr> = measured.iter().map(|_| free_address()).collect();
    let upstreams: Vec<String> =
        measured.iter().zip(&outbound).map(|((_, address, _), local)| format!("web={local}@{address}")).collect();
    let flags: Vec<&str> = upstreams.iter().flat_map(|upstream| ["--upstream", upstream]).collect();
    let client = Proxy::start("api", &socket, &flags);
    for proxy in [&own, &client] {
        wait::until("a proxy to have its leaf", || wait::holds(proxy.log().contains("proxy of"), || proxy.log()));
    }

    let mut lines = Vec::new();
    for _ in 0..arguments.repeat {
        for ((proxy_name, _, process), local) in measured.iter().zip(&outbound) {
            let before = usage(*process)?.cpu_seconds;
            let megabytes = sink.fill(*local, &Vec::new, arguments)?;
            let cpu_seconds = (usage(*process)?.cpu_seconds - before) * 1000.0 / megabytes;
            lines.push(RoundResult { proxy_name, megabytes: megabytes / seconds(arguments), cpu_seconds });
        }
    }

    let client_id = id_of(&cluster, "api")?;
    let decisions = http_load::runtime()?.block_on(decide(&socket, &client_id, arguments))?;
    drop(agent);

    print(&lines, decisions, &gateway::measure(directory.path(), arguments)?, arguments)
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
    let manage = |arguments: &[&str]| cluster.any().carrack(&cluster.token, arguments);
    let selector = format!("unix.uid == {}", getuid().as_raw());
    for service in ["web", "api"] {
        let rule = ["--selector", &selector, "--bind-type", "service", "--bind-name", service];
        manage(&[&["acl", "binding-rule", "create", "--method", "unix"], &rule[..]].concat()).expect_output();
    }
    manage(&["intention", "create", "--allow", "api", "web"]).expect_output();
}

fn id_of(cluster: &Cluster, service: &str) -> anyhow::Result<String> {
    let roots = cluster.any().client().read("/v1/connect/ca/roots").map_err(anyhow::Error::msg)?;
    let trust_domain = roots["TrustDomain"].as_str().context("the roots response has no TrustDomain")?;
    Ok(format!("spiffe://{trust_domain}/ns/default/dc/dc1/svc/{service}"))
}

/// Starts HAProxy and nginx, if they are installed.
fn others(
    cluster: &Cluster,
    directory: &Path,
    to: SocketAddr,
) -> anyhow::Result<Vec<(&'static str, SocketAddr, Killed)>> {
    let path = |name: &str| directory.join(name).display().to_string();
    cluster.any().carrack(&cluster.token, &["leaf", "get", "web", "--out", &path("tls")]).expect_output();
    let [leaf, key, roots] = ["tls/web.pem", "tls/web.key", "tls/roots.pem"].map(path);
    fs::write(path("both.pem"), [fs::read(&leaf)?, fs::read(&key)?].concat())?;

    let [haproxy, nginx] = [free_address(), free_address()];
    let haproxy_text = format!(
        "defaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\nfrontend in\n bind {haproxy} ssl crt {} ca-file {roots} \
         verify required\n default_backend out\nbackend out\n server s {to}\n",
        path("both.pem")
    );
    let nginx_text = format!(
        "load_module {NGINX_STREAM};\ndaemon off;\nmaster_process off;\npid {};\nerror_log stderr;\nevents {{}}\nstream {{ server {{\n listen {nginx} \
         ssl;\n proxy_pass {to};\n ssl_certificate {leaf};\n ssl_certificate_key {key};\n ssl_client_certificate {roots};\n ssl_verify_client on;\n \
         ssl_protocols TLSv1.3;\n}} }}\n",
        path("nginx.pid")
    );
    fs::write(path("haproxy.cfg"), haproxy_text)?;
    fs::write(path("nginx.conf"), nginx_text)?;

    let mut started = Vec::new();
    for (proxy_name, address, flag, file) in
        [("HAProxy", haproxy, "-f", "haproxy.cfg"), ("nginx", nginx, "-c", "nginx.conf")]
    {
        if proxy_name == "nginx" && !PathBuf::from(NGINX_STREAM).exists() {
            continue;
        }

        let log = fs::File::create(path(&format!("{file}.log")))?;
        let mut command = Command::new(proxy_name.to_lowercase());
        let process = command.args([flag, &path(file)]).stdout(Stdio::null()).stderr(log).spawn();
        // Skip a proxy that is not installed.
        let Ok(process) = process else { continue };
        started.push((proxy_name, address, Killed(process)));
        wait::until(&format!("{proxy_name} to listen"), || {
            TcpStream::connect(address).map_err(|error| error.to_string())
        });
    }

    Ok(started)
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
                stream.read_to_end(&mut Vec::new()).map(drop)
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

fn print(
    lines: &[RoundResult],
    decisions: f64,
    gateways: &[GatewayRound],
    arguments: &ProxyArguments,
) -> anyhow::Result<()> {
    if arguments.json {
        let rounds = lines.iter().map(|line| {
            json!({
                "proxy": line.proxy_name,
                "megabytes_per_second": line.megabytes,
                "cpu_seconds_per_gigabyte": line.cpu_seconds,
            })
        });
        let all =
            json!({ "rounds": rounds.collect::<Vec<_>>(), "decisions_per_second": decisions, "gateways": gateways });
        return Ok(writeln!(std::io::stdout(), "{all:#}")?);
    }

    let mut table = Table::new();
    table.set_header(["proxy", "MB/s", "CPU s/GB"]);
    for line in lines {
        table.add_row([
            line.proxy_name.to_owned(),
            format!("{:.0}", line.megabytes),
            format!("{:.2}", line.cpu_seconds),
        ]);
    }

    writeln!(
        std::io::stdout(),
        "{table}\n{} streams at the agent's socket: {decisions:.0} decisions/s",
        arguments.streams
    )?;
    writeln!(std::io::stdout(), "{}", gateway::table(gateways))?;
    Ok(())
}
