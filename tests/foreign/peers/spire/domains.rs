//! Runs two federated trust domains, each with a server, an agent and a workload: carrack's `example.org` and SPIRE's
//! `partner.org`. The ports are fixed, because the scenario has its own network namespace.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    process::{Child, Command},
};

use carrack_tests::{agent::Agent, binary, cluster::Cluster, proxy::start_echo_server, script, wait};
use serde_json::Value;

use crate::{
    isolation::directory,
    peers::required_program,
    programs::{code_blocks, substitute},
};

pub(super) const WEB: &str = "spiffe://example.org/ns/default/dc/dc1/svc/web";
pub(super) const BILLING: &str = "spiffe://partner.org/billing";
/// The Workload API sockets, relative to the scenario's directory.
pub(super) const CARRACK_SOCKET: &str = "carrack.sock";
pub(super) const SPIRE_SOCKET: &str = "spire.sock";
/// The plaintext listeners that lead to the other workload over mTLS.
pub(super) const WEB_TO_BILLING: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7001);
pub(super) const BILLING_TO_WEB: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7002);

const GUIDE: &str = include_str!("../../../../docs/guides/clouds.md");
const CARRACK_ENDPOINT: &str = "127.0.0.1:9443";

const SERVER_CONFIG: &str = r#"
server {
  trust_domain = "partner.org"
  bind_address = "127.0.0.1"
  socket_path = "admin.sock"
  data_dir = "spire-server"
  log_level = "WARN"
  FEDERATION
}
plugins {
  KeyManager "memory" {}
  NodeAttestor "join_token" {}
  DataStore "sql" { plugin_data { database_type = "sqlite3", connection_string = "spire.db" } }
}"#;

const AGENT_CONFIG: &str = r#"
agent {
  trust_domain = "partner.org"
  server_address = "127.0.0.1"
  server_port = 8081
  trust_bundle_path = "bootstrap.pem"
  data_dir = "spire-agent"
  log_level = "WARN"
}
plugins {
  KeyManager "memory" {}
  NodeAttestor "join_token" {}
  WorkloadAttestor "unix" {}
}"#;

/// Creates a stand-in for a publicly trusted CA, and one certificate for both bundle endpoints.
const WEB_PKI: &str = "
    create='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $create -subj /CN=public -keyout public.key -out public.pem
    $create -subj /CN=endpoint -keyout endpoint.key -out endpoint.pem -CA public.pem -CAkey public.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";

/// The profile of both bundle endpoints.
#[derive(Clone, Copy)]
pub(super) enum Profile {
    Spiffe,
    Web,
}

pub(super) struct Domains {
    cluster: Cluster,
    agent: Agent,
    /// These processes exit with the scenario's PID namespace.
    children: Vec<Child>,
}

impl Domains {
    pub(super) fn federate(profile: Profile) -> Self {
        for program in ["spire-server", "spire-agent", "ghostunnel"] {
            required_program(program);
        }
        output_of(shell(WEB_PKI)).expect("failed to create the Web PKI certificates");

        let cluster = start_carrack(profile);
        let mut domains = Self { cluster, agent: Agent::new("n1", &directory()), children: Vec::new() };
        domains.start_spire_server(profile);

        domains.exchange_bundles(profile);
        domains.run(&substitute(&guide_block("entry create"), &[("uid:1000", "uid:$UID")]));
        domains.retry(&guide_block("bundle list"));

        domains.start_agents();
        domains.start_workloads();
        domains
    }

    fn start_spire_server(&mut self, profile: Profile) {
        let mut federation = substitute(&guide_block("federation {"), &[("0.0.0.0", "127.0.0.1"), ("5m", "1s")]);
        if matches!(profile, Profile::Web) {
            let web = substitute(&guide_block("serving_cert_file"), &[("/etc/spire/", "")]);
            federation = substitute(&federation, &[(r#"profile "https_spiffe" {}"#, &web)]);
        }
        let config = substitute(SERVER_CONFIG, &[("FEDERATION", &federation)]);
        fs::write(directory().join("server.conf"), config).expect("failed to write the server's configuration");

        self.spawn("exec spire-server run -config server.conf");
        self.retry("spire-server healthcheck");
    }

    fn exchange_bundles(&self, profile: Profile) {
        let https = self.cluster.any().https.to_string();
        let (commands, endpoint) = match profile {
            Profile::Spiffe => (
                guide_block("bundle show") + &guide_block("Profile https_spiffe"),
                ("carrack.example.org:8443", CARRACK_ENDPOINT),
            ),
            Profile::Web => (guide_block("Profile https_web"), ("carrack.example.org:8501", https.as_str())),
        };

        self.run(&substitute(&commands, &[endpoint, ("spire.partner.org", "127.0.0.1")]));
    }

    fn start_agents(&mut self) {
        let generate = "spire-server token generate -spiffeID spiffe://partner.org/host-1 -output json";
        let token = self.expect_field(generate, "/value");
        self.run("spire-server bundle show > bootstrap.pem");
        fs::write(directory().join("agent.conf"), AGENT_CONFIG).expect("failed to write the agent's configuration");
        self.spawn(&format!("spire-agent run -config agent.conf -socketPath {SPIRE_SOCKET} -joinToken {token}"));

        self.run(
            r#"carrack acl binding-rule create --method unix --selector "unix.uid == $UID" \
            --bind-type service --bind-name web"#,
        );
        self.agent.flags = vec!["--listen-socket".into(), path_of(CARRACK_SOCKET)];
        self.agent.start(Some(&self.cluster.agent_token("n1")));

        for socket in [SPIRE_SOCKET, CARRACK_SOCKET] {
            self.retry(&format!("spire-agent api fetch x509 -socketPath {socket}"));
        }
    }

    fn start_workloads(&mut self) {
        let echo = start_echo_server();
        let web = "127.0.0.1:7003";
        let billing = "127.0.0.1:7004";

        let upstream = format!("{BILLING}={WEB_TO_BILLING}@{billing}");
        self.spawn(&format!(
            "carrack proxy --socket $PWD/{CARRACK_SOCKET} --listen {web} --to {echo} --upstream {upstream}"
        ));

        let ghostunnel = format!("ghostunnel --quiet conns --use-workload-api-addr unix://{}", path_of(SPIRE_SOCKET));
        self.spawn(&format!("{ghostunnel} server --listen {billing} --target {echo} --allow-uri {WEB}"));
        self.spawn(&format!("{ghostunnel} client --listen {BILLING_TO_WEB} --target {web} --verify-uri {WEB}"));
    }

    fn spawn(&mut self, script: &str) {
        self.children.push(shell(script).spawn().expect("failed to start bash"));
    }

    /// Runs shell commands as the operator of both trust domains, and returns their output.
    pub(super) fn try_run(&self, script: &str) -> Result<String, String> {
        let mut command = shell(script);
        command.env("CARRACK_HTTP_ADDR", format!("http://{}", self.cluster.any().http));
        command.env("CARRACK_TOKEN", &self.cluster.token);

        output_of(command).map_err(|reason| format!("`{script}` failed: {reason}"))
    }

    #[track_caller]
    pub(super) fn run(&self, script: &str) {
        self.try_run(script).unwrap_or_else(|reason| panic!("{reason}"));
    }

    #[track_caller]
    pub(super) fn retry(&self, script: &str) {
        wait::until("a command to succeed", || self.try_run(script));
    }

    /// Returns the value at a JSON pointer in a command's output.
    pub(super) fn field(&self, script: &str, pointer: &str) -> Result<String, String> {
        let output = self.try_run(script)?;
        let document: Value = serde_json::from_str(&output).map_err(|error| format!("{error} in {output}"))?;
        let value = document.pointer(pointer).ok_or_else(|| format!("{pointer} is not in {output}"))?;

        Ok(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    #[track_caller]
    pub(super) fn expect_field(&self, script: &str, pointer: &str) -> String {
        self.field(script, pointer).unwrap_or_else(|reason| panic!("{reason}"))
    }
}

/// Starts a server whose system trust store holds the CA of [`WEB_PKI`].
fn start_carrack(profile: Profile) -> Cluster {
    let endpoint = match profile {
        Profile::Spiffe => format!("--listen-bundle {CARRACK_ENDPOINT}"),
        Profile::Web => "--bundle-polled --https-cert-file endpoint.pem --https-key-file endpoint.key".into(),
    };

    // The partner wait of three refresh intervals exceeds SPIRE's shortest polling interval, which is 15 seconds.
    let lines = format!(
        r#"cd '{}'
        [ "$1" != server ] || set -- "$@" --trust-domain example.org --bundle-refresh-hint 7s {endpoint}
        SSL_CERT_FILE=public.pem exec '{}' "$@""#,
        directory().display(),
        binary::carrack().display()
    );
    let wrapper = directory().join("carrack");
    script::write(&wrapper, &lines);

    Cluster::builder(1).program(&wrapper).form()
}

/// Returns the guide's first code block for SPIRE that contains `text`.
fn guide_block(text: &str) -> String {
    let found = code_blocks(GUIDE, "Federating with SPIRE").into_iter().find(|block| block.contains(text));
    found.unwrap_or_else(|| panic!("the guide has no code block with `{text}`"))
}

fn path_of(file: &str) -> String {
    directory().join(file).display().to_string()
}

/// Builds a shell in the scenario's directory, in which the guide's commands work unchanged.
fn shell(script: &str) -> Command {
    const FUNCTIONS: &str = r#"
        carrack() { "$0" "$@"; }
        spire-server() { command spire-server "$@" -socketPath admin.sock; }"#;

    let mut command = Command::new("bash");
    command.arg("-ec").arg(format!("{FUNCTIONS}\n{script}")).arg(binary::carrack());
    command.current_dir(directory()).env("SSL_CERT_FILE", path_of("public.pem"));
    command
}

fn output_of(mut command: Command) -> Result<String, String> {
    let output = command.output().expect("failed to start bash");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();

    if output.status.success() { Ok(text) } else { Err(format!("{text}{}", String::from_utf8_lossy(&output.stderr))) }
}
