//! go-spiffe and java-spiffe use the Workload API in two federated trust domains.
//!
//! Each library has a probe program. A probe serves mTLS on the address in its argument, and sends each client that
//! client's SPIFFE ID. It reads one command per line, and prints `ok RESULT` or `error REASON`:
//!
//! | command | result |
//! |---|---|
//! | `issuer` | the serial number of the issuer of the probe's X.509-SVID |
//! | `roots TRUST_DOMAIN` | the number of roots in that bundle |
//! | `dial ADDRESS SERVER_ID` | the response of another probe |
//! | `jwt AUDIENCE` | a JWT-SVID |
//! | `validate AUDIENCE TOKEN`, `validate-at-agent AUDIENCE TOKEN` | the token's SPIFFE ID |

use std::{
    cell::RefCell,
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
};

use carrack_tests::{agent::Agent, binary, cluster::Cluster, ports::free_address, wait};
use tempfile::TempDir;

use super::build_go_command;
use crate::{
    identities::{Killed, add_agent, rotate},
    programs::code_blocks,
};

const GUIDE: &str = include_str!("../../../docs/guides/go-java.md");

/// A trust domain with one server and one agent. Processes of the current user have the identity `web`.
struct Domain {
    name: &'static str,
    bundle_endpoint: SocketAddr,
    cluster: Cluster,
    agent: Agent,
    socket: PathBuf,
    directory: TempDir,
}

impl Domain {
    fn form(name: &'static str) -> Self {
        let bundle_endpoint = free_address();
        let listen = format!("--listen-bundle={bundle_endpoint}");
        let cluster = Cluster::builder(1).flags(&["--trust-domain", name, &listen, "--bundle-refresh-hint=3s"]).form();

        let (cluster, agent, directory, socket) = add_agent(cluster, &["web"]);
        Self { name, bundle_endpoint, cluster, agent, socket, directory }
    }

    /// Like [`Self::form`], with the agent setting that the guide requires for Java.
    fn form_for_java(name: &'static str) -> Self {
        let mut domain = Self::form(name);
        let file = domain.path("agent.toml");
        fs::write(&file, &code_blocks(GUIDE, "Java")[0]).expect("failed to write the configuration");

        domain.agent.flags.extend(["--config".into(), file]);
        domain.restart_agent();
        domain
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn id(&self, service: &str) -> String {
        format!("spiffe://{}/ns/default/dc/dc1/svc/{service}", self.name)
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        self.cluster.carrack(arguments).expect_output()
    }

    fn restart_agent(&mut self) {
        assert!(self.agent.stop(), "{}", self.agent.log());
        self.agent.start(None);
        self.agent.wait_until_ready();
    }

    fn federate_with(&self, partner: &Self) {
        let file = self.path("partner.json");
        fs::write(&file, partner.run(&["bundle", "show"])).expect("failed to write the bundle");

        let url = format!("https://{}/v1/carrack/bundle", partner.bundle_endpoint);
        let id = format!("spiffe://{}/agent/server/dc/dc1", partner.name);
        self.run(&["bundle", "federate", partner.name, &url, "--spiffe-id", &id, "--bundle", &file]);
    }

    fn spawn(&self, command: &mut Command) -> Killed {
        command.env("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", self.socket.display()));
        Killed(command.spawn().expect("failed to start the workload"))
    }
}

struct Probe {
    name: String,
    id: String,
    address: SocketAddr,
    process: RefCell<Killed>,
    responses: Receiver<String>,
    log_file: String,
}

impl Probe {
    /// Starts a probe, and waits until it has its identity.
    fn start(domain: &Domain, library: &str, command: &mut Command) -> Self {
        let address = free_address();
        let log_file = domain.path(&format!("{library}.log"));
        let log = fs::File::create(&log_file).expect("failed to create the log file");
        command.arg(address.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut process = domain.spawn(command);

        let output = BufReader::new(process.0.stdout.take().expect("stdout is not piped"));
        let (sender, responses) = mpsc::sync_channel(1);
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));

        let name = format!("{library} in {}", domain.name);
        let probe = Self { name, id: domain.id("web"), address, process: process.into(), responses, log_file };
        wait::until("the first JWT-SVID", || probe.run("jwt db"));
        probe
    }

    fn run(&self, command: &str) -> Result<String, String> {
        let mut process = self.process.borrow_mut();
        // If the probe has exited, the missing response reports that with its log.
        let _ = writeln!(process.0.stdin.as_mut().expect("stdin is not piped"), "{command}");

        let response = self.responses.recv_timeout(wait::DEFAULT_TIMEOUT).unwrap_or_else(|error| {
            panic!("{} did not respond: {error}\n{}", self.name, fs::read_to_string(&self.log_file).unwrap_or_default())
        });
        response.strip_prefix("ok ").map(str::to_owned).ok_or_else(|| format!("{}: {response}", self.name))
    }

    fn dial(&self, server: &Self) -> Result<String, String> {
        self.run(&format!("dial {} {}", server.address, server.id))
    }

    #[track_caller]
    fn wait_for(&self, command: &str, condition: impl Fn(Option<&str>) -> bool) {
        wait::until(&format!("the result of `{command}` to change for {}", self.name), || {
            let result = self.run(command);
            wait::holds(condition(result.as_deref().ok()), || format!("{result:?}"))
        });
    }
}

/// Builds the Java probe, and returns its class path.
fn build_java_probe() -> String {
    let directory = binary::target_directory().join("foreign/java-spiffe");
    let output = Command::new("mvn")
        .args(["--batch-mode", "--quiet", "compile"])
        .arg(format!("-Doutput.directory={}", directory.display()))
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("foreign/libraries/java-spiffe"))
        .output()
        .expect("failed to run `mvn`; install Maven and JDK 17 or later");
    assert!(output.status.success(), "failed to build the probe:\n{}", String::from_utf8_lossy(&output.stdout));

    let libraries = fs::read_to_string(directory.join("classpath")).expect("Maven wrote no class path");
    format!("{}/classes:{libraries}", directory.display())
}

fn start_probes(domains: [&Domain; 2]) -> Vec<Probe> {
    let executable = build_go_command("go-spiffe", "probe");
    let class_path = build_java_probe();

    let mut probes = Vec::new();
    for domain in domains {
        probes.push(Probe::start(domain, "go-spiffe", &mut Command::new(&executable)));
        probes.push(Probe::start(domain, "java-spiffe", Command::new("java").args(["-cp", &class_path, "Probe"])));
    }
    probes
}

#[track_caller]
fn assert_all_connect(probes: &[Probe]) {
    for client in probes {
        for server in probes {
            assert_eq!(client.dial(server).as_ref(), Ok(&client.id), "the server is {}", server.name);
        }
    }
}

/// Waits until each probe accepts the JWT-SVID of every probe, and asserts that it checks the audience.
fn exchange_tokens(probes: &[Probe]) {
    for client in probes {
        let token = wait::until("a JWT-SVID", || client.run("jwt db"));

        for server in probes {
            for command in ["validate", "validate-at-agent"] {
                server.wait_for(&format!("{command} db {token}"), |subject| subject == Some(client.id.as_str()));
                server.run(&format!("{command} cache {token}")).expect_err("the wrong audience was accepted");
            }
        }
    }
}

/// Rotates the root, and removes the old one. All probes must connect while the bundle has either root or both.
fn replace_root(domain: &Domain, probes: &[Probe]) {
    let old_root = domain.run(&["ca", "roots", "--field", "ActiveRootID"]);
    let local = probes.iter().filter(|probe| probe.id == domain.id("web"));
    let old_issuers: Vec<_> = local.map(|probe| (probe, probe.run("issuer").expect("the probe has no SVID"))).collect();
    let connect_with_roots = |expected: &str| {
        for probe in probes {
            probe.wait_for(&format!("roots {}", domain.name), |count| count == Some(expected));
        }
        assert_all_connect(probes);
    };

    rotate(&domain.cluster);
    for (probe, old_issuer) in old_issuers {
        probe.wait_for("issuer", |issuer| issuer != Some(old_issuer.as_str()));
    }
    connect_with_roots("2");

    // Pruning would wait for the old certificates to expire.
    domain.run(&["ca", "revoke", "--force", "--root", old_root.trim()]);
    connect_with_roots("1");
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn go_and_java_workloads_continue_through_two_rotations_and_an_agent_restart() {
    let mut ours = Domain::form_for_java("ours.test");
    let partner = Domain::form_for_java("partner.test");
    let probes = start_probes([&ours, &partner]);
    let (our_probes, partner_probes) = probes.split_at(2);

    ours.federate_with(&partner);
    partner.federate_with(&ours);
    for probe in &probes {
        for domain in [&ours, &partner] {
            probe.wait_for(&format!("roots {}", domain.name), |count| count == Some("1"));
        }
    }
    assert_all_connect(&probes);
    exchange_tokens(&probes);

    replace_root(&ours, &probes);

    assert!(ours.agent.stop());
    assert_all_connect(&probes);
    ours.agent.start(None);
    exchange_tokens(&probes);

    replace_root(&ours, &probes);
    exchange_tokens(&probes);

    // Both streams have resumed after the restart, so they also withdraw the partner's roots and keys.
    let token = partner_probes[0].run("jwt db").unwrap();
    assert_eq!(our_probes[0].run(&format!("validate db {token}")), Ok(partner.id("web")));
    ours.run(&["bundle", "delete", partner.name]);
    for probe in our_probes {
        probe.wait_for("roots partner.test", |count| count.is_none());
        probe.wait_for(&format!("validate db {token}"), |subject| subject.is_none());
        probe.dial(&partner_probes[0]).expect_err("the former partner was accepted");
    }
    assert_all_connect(our_probes);
}

#[test]
fn the_guide_shows_the_go_example() {
    assert_eq!(code_blocks(GUIDE, "Go")[0], include_str!("go-spiffe/example/main.go").replace('\t', "    "));
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_go_example_accepts_only_its_client_before_and_after_a_rotation() {
    let executable = build_go_command("go-spiffe", "example");
    let domain = Domain::form("ours.test");
    let address = free_address().to_string();
    let _server = domain.spawn(Command::new(executable).arg(&address).arg(domain.id("api")));
    wait::until("the example to listen", || TcpStream::connect(&address).map_err(|error| error.to_string()));

    let request_as = |service: &str| {
        let directory = domain.path(service);
        domain.run(&["leaf", "get", service, "--out", &directory]);

        let output = Command::new("curl")
            .args(["--noproxy", "*", "--insecure", &format!("https://{address}")])
            .args(["--cert", &format!("{service}.pem"), "--key", &format!("{service}.key")])
            .current_dir(directory)
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let greeting = format!("hello {}\n", domain.id("api"));
    assert_eq!(request_as("api"), greeting);
    assert_eq!(request_as("db"), "");

    rotate(&domain.cluster);
    assert_eq!(request_as("api"), greeting);
}
