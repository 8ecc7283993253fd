//! Runs a datacenter in which proxies register services and connect to them by name. Each application sends its own
//! name to a client, so a test can see which instances receive connections.

pub mod federation;

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::process::getuid;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{io::AsyncWriteExt, net::TcpListener, task::JoinHandle};

use crate::{agent::Agent, cluster::Cluster, command::Carrack, http::runtime, ports::free_address, proxy::Proxy, wait};

/// Socket read timeout, which fails a test instead of letting it hang.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of consecutive connections from which a test concludes which instances a proxy uses.
const SAMPLE_SIZE: usize = 8;

/// A datacenter to which a test adds hosts.
pub struct Datacenter {
    pub cluster: Cluster,
}

impl Datacenter {
    /// Starts one server, with an intention that allows `api` to connect to `web`.
    pub fn form() -> Self {
        let datacenter = Self { cluster: Cluster::form(1) };
        datacenter.run("intention create --allow api web");
        datacenter
    }

    /// Runs a command with the management token, and returns its output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.cluster.carrack(&Vec::from_iter(line.split_whitespace())).expect_output()
    }

    /// Starts an agent whose socket grants the identities of `services` to the current user.
    ///
    /// # Panics
    /// Panics if the agent does not start.
    #[track_caller]
    pub fn add_host(&self, node: &str, services: &[&str]) -> Host {
        self.add_host_running(None, node, services)
    }

    /// Like [`Self::add_host`], with another binary for the agent. `None` selects the build under test.
    ///
    /// # Panics
    /// Panics if the agent does not start.
    #[track_caller]
    pub fn add_host_running(&self, program: Option<&Path>, node: &str, services: &[&str]) -> Host {
        let selector = format!("unix.uid == {} and node.name == \"{node}\"", getuid().as_raw());
        for service in services {
            let rule = ["--method", "unix", "--selector", &selector, "--bind-type", "service", "--bind-name", service];
            self.cluster.carrack(&[&["acl", "binding-rule", "create"], &rule[..]].concat()).expect_output();
        }

        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let socket = directory.path().join("agent.sock");
        let mut agent = Agent::new(node, directory.path());
        agent.program = program.map(Path::to_owned);
        agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
        agent.start(Some(&self.cluster.agent_token(node)));
        agent.wait_until_ready();

        Host { agent, socket, directory }
    }

    /// Waits until `service` has exactly one instance for each health in `expected`, in alphabetical order. Returns the
    /// output of `carrack service list SERVICE`.
    #[track_caller]
    pub fn wait_for_health(&self, service: &str, expected: &[&str]) -> Vec<Value> {
        wait::until(&format!("the instances of {service} to be {expected:?}"), || {
            let output = self.cluster.carrack(&["service", "list", service, "--format", "json"]).output_or_reason()?;
            let instances: Vec<Value> = serde_json::from_str(&output).map_err(|error| error.to_string())?;

            let mut health: Vec<_> = instances.iter().filter_map(|instance| instance["Health"].as_str()).collect();
            health.sort_unstable();
            wait::holds(health == expected, || output)?;
            Ok(instances)
        })
    }
}

/// An agent and its socket.
pub struct Host {
    pub agent: Agent,
    pub socket: PathBuf,
    pub directory: TempDir,
}

impl Host {
    /// Starts a proxy, and waits until it listens.
    #[track_caller]
    pub fn start_proxy(&self, service: &str, flags: &str) -> Proxy {
        let proxy = Proxy::start(service, &self.socket, &Vec::from_iter(flags.split_whitespace()));
        proxy.wait_for_log("proxy of");
        proxy
    }

    /// Starts a proxy with `--sidecar-for`. It may have to wait for its registration.
    #[track_caller]
    pub fn start_sidecar(&self, id: &str) -> Proxy {
        Proxy::start_command(Carrack::new(["proxy", "--sidecar-for", id]), id, &self.socket)
    }

    /// Restarts the agent with additional flags.
    ///
    /// # Panics
    /// Panics if the agent does not stop cleanly.
    #[track_caller]
    pub fn restart_agent(&mut self, flags: &[&str]) {
        assert!(self.agent.stop(), "{}", self.agent.log());
        self.agent.flags.extend(flags.iter().map(ToString::to_string));

        self.agent.start(None);
        self.agent.wait_until_ready();
    }

    /// Starts the application `name` behind a proxy that registers it as `service`.
    #[track_caller]
    pub fn start_instance(&self, service: &str, name: &str) -> Instance {
        let application = Application::start(name);
        let address = free_address();

        let proxy = self.start_proxy(service, &format!("--listen {address} --to {} --register", application.address));
        Instance { proxy, application, address }
    }

    /// Starts a proxy for `service` that finds `upstream` in the catalog.
    #[track_caller]
    pub fn start_caller(&self, service: &str, upstream: &str) -> Caller {
        let address = free_address();
        Caller { proxy: self.start_proxy(service, &format!("--upstream {upstream}={address}")), address }
    }
}

/// An application and the proxy that registers it. Both are killed on drop.
pub struct Instance {
    pub proxy: Proxy,
    pub application: Application,
    /// The proxy's mTLS listener.
    pub address: SocketAddr,
}

/// A TCP server that sends its name to each client, and closes the connection.
pub struct Application {
    pub address: SocketAddr,
    name: String,
    task: Option<JoinHandle<()>>,
}

impl Application {
    pub fn start(name: &str) -> Self {
        let mut application = Self { address: free_address(), name: name.into(), task: None };
        application.listen();
        application
    }

    /// Opens the listener of a stopped application.
    ///
    /// # Panics
    /// Panics if the address is in use.
    pub fn listen(&mut self) {
        let listener = runtime().block_on(TcpListener::bind(self.address)).expect("failed to bind a loopback port");
        let greeting = format!("{}\n", self.name);

        self.task = Some(runtime().spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                // A health check closes its connection without reading.
                let _ = stream.write_all(greeting.as_bytes()).await;
            }
        }));
    }

    /// Closes the listener.
    pub fn stop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            // The result only reports the cancellation.
            let _ = runtime().block_on(task);
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A proxy with one upstream.
pub struct Caller {
    pub proxy: Proxy,
    /// The upstream's plaintext listener.
    pub address: SocketAddr,
}

impl Caller {
    /// Opens one connection, and returns the name of the application that it reached.
    pub fn call(&self) -> Result<String, String> {
        read_name(self.address).map_err(|error| format!("{error}\n{}", self.proxy.log()))
    }

    /// Opens several connections, and returns the applications that they reached. Fails if any connection fails.
    pub fn sample(&self) -> Result<BTreeSet<String>, String> {
        (0..SAMPLE_SIZE).map(|_| self.call()).collect()
    }

    /// Waits until connections reach exactly the applications in `expected`, in alphabetical order, and none fails.
    #[track_caller]
    pub fn wait_to_reach(&self, expected: &[&str]) {
        wait::until(&format!("connections to reach {expected:?}"), || {
            let reached = self.sample()?;
            wait::holds(reached.iter().eq(expected), || format!("{reached:?}\n{}", self.proxy.log()))
        });
    }
}

/// Connects to an [`Application`], directly or through proxies, and returns its name.
pub fn read_name(address: SocketAddr) -> Result<String, String> {
    let text = |error: std::io::Error| error.to_string();
    let stream = TcpStream::connect(address).map_err(text)?;
    stream.set_read_timeout(Some(READ_TIMEOUT)).map_err(text)?;

    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).map_err(text)?;
    line.strip_suffix('\n').map(str::to_owned).ok_or_else(|| "the connection closed without a name".into())
}
