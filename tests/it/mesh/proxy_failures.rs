//! `carrack proxy` when connections break, certificates are revoked, addresses are dead, and peers belong to other
//! trust domains.

mod draining;
mod health;
mod http;
mod instance;
mod partners;
mod resets;
mod revocations;
mod tls;

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    time::Duration,
};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    leaf::LeafFiles,
    ports::free_address,
    proxy::{EchoClient, Proxy, start_echo_server, start_echo_server_at},
    wait,
};
use rustix::process::getuid;
use tempfile::TempDir;

use self::{instance::Instance, tls::Credential};

/// Socket read timeout, which fails a test instead of letting it hang.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The trust domain `ours.test` with one agent, which grants the current Unix user the identities `api` and `web`. An
/// intention allows `api` to reach `web`.
struct Host {
    cluster: Cluster,
    agent: Agent,
    socket: PathBuf,
    directory: TempDir,
}

impl Host {
    fn form() -> Self {
        let cluster = Cluster::builder(1).flags(&["--trust-domain", "ours.test"]).form();
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let socket = directory.path().join("agent.sock");

        let selector = format!("unix.uid == {}", getuid().as_raw());
        for service in ["api", "web"] {
            let rule = ["--method", "unix", "--selector", &selector, "--bind-type", "service", "--bind-name", service];
            cluster.carrack(&[&["acl", "binding-rule", "create"], &rule[..]].concat()).expect_output();
        }
        cluster.carrack(&["intention", "create", "--allow", "api", "web"]).expect_output();

        let mut agent = Agent::new("n1", directory.path());
        agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
        agent.start(Some(&cluster.agent_token("n1")));
        agent.wait_until_ready();

        Self { cluster, agent, socket, directory }
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.cluster.carrack(&line.split(' ').collect::<Vec<_>>()).expect_output()
    }

    /// Starts a proxy, and waits until it listens.
    #[track_caller]
    fn proxy(&self, service: &str, line: &str) -> Proxy {
        let proxy = Proxy::start(service, &self.socket, &line.split(' ').collect::<Vec<_>>());
        proxy.wait_for_log("proxy of");
        proxy
    }

    /// Starts a gateway that routes every service to `instances`, and returns it with its address.
    fn gateway(&self, instances: &[SocketAddr]) -> (Proxy, SocketAddr) {
        let routes = self.directory.path().join("routes.toml");
        let addresses: Vec<String> = instances.iter().map(ToString::to_string).collect();
        std::fs::write(&routes, format!("[routes]\n'*.ours.test' = {addresses:?}"))
            .expect("failed to write the routes");

        let address = free_address();
        (Proxy::start_gateway(address, &routes, &[]), address)
    }

    /// Issues a certificate for `service` that is never renewed.
    fn credential(&self, service: &str) -> Credential {
        let directory = tempfile::tempdir_in(self.directory.path()).expect("failed to create a temporary directory");
        Credential::read(&LeafFiles::generate(&self.cluster, service, directory.path()))
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("failed to connect to the proxy");
    stream.set_read_timeout(Some(READ_TIMEOUT)).expect("failed to set the read timeout");
    stream
}

/// Connects through an outbound proxy to a [`Credential::serve`] server, and returns the connection and the server's
/// name.
fn greet(address: SocketAddr) -> Result<(TcpStream, String), String> {
    let stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
    stream.set_read_timeout(Some(READ_TIMEOUT)).expect("failed to set the read timeout");

    let mut name = String::new();
    BufReader::new(&stream).read_line(&mut name).map_err(|error| error.to_string())?;
    Ok((stream, name.trim_end().to_owned()))
}

#[track_caller]
fn assert_reset(stream: &mut impl Read) {
    assert_eq!(stream.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
fn an_upstream_is_balanced_across_its_live_addresses() {
    let host = Host::form();
    let web = host.credential("web");
    let listen = free_address();
    let refusing = free_address();
    let silent = TcpListener::bind("127.0.0.1:0").expect("failed to bind a free port");
    let silent = silent.local_addr().expect("failed to get the listener's address");
    let impostor = host.credential("db").serve("db");
    let one = web.serve("one");
    let two = web.serve("two");
    let remotes = format!("{refusing},{silent},{impostor},{one},localhost:{}", two.port());
    let _api = host.proxy("api", &format!("--upstream web={listen}@{remotes}"));

    let mut reached = BTreeSet::new();
    let mut reach = |expected: &[&str]| {
        wait::until("every live address to be used", || {
            reached.insert(greet(listen).expect("a connection through the proxy failed").1);
            wait::holds(reached.iter().eq(expected), || format!("{reached:?}"))
        });
    };

    reach(&["one", "two"]);

    web.serve_at(refusing, "recovered");
    reach(&["one", "recovered", "two"]);
}

#[test]
fn localhost_reaches_a_program_on_either_loopback_address() {
    let host = Host::form();
    let inbound = free_address();
    let outbound = free_address();
    let _api = host.proxy("api", &format!("--upstream web={outbound}@{inbound}"));

    let web = host.proxy("web", &format!("--listen {inbound} --to localhost:{}", start_echo_server().port()));
    EchoClient::connect(outbound).expect("failed to reach a program on 127.0.0.1 through the proxy");
    drop(web);

    // Skip the rest of the test if this machine has IPv6 disabled.
    let Ok(program) = TcpListener::bind(("::1", free_address().port())) else {
        eprintln!("skipped: the IPv6 half of this test, because ::1 cannot be bound");
        return;
    };
    let port = program.local_addr().expect("failed to get the listener's address").port();
    let _web = host.proxy("web", &format!("--listen {inbound} --to localhost:{port}"));

    let mut client = connect(outbound);
    std::thread::spawn(move || program.accept().and_then(|(mut stream, _)| stream.write_all(b"6")));
    client.read_exact(&mut [0]).expect("failed to reach a program on ::1 through the proxy");
}
