//! The real Envoy, with the configuration from `carrack envoy bootstrap`. A real agent supplies the certificates and
//! the authorization decisions. This file has the fixtures.

mod addresses;
pub(crate) mod catalog;
mod datacenters;
mod federation;
pub(crate) mod keep_alive;
mod requests;
mod revocation;
mod sds;
mod tcp;

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use carrack_tests::{
    agent::Agent, cluster::Cluster, command::Carrack, foreign::Python, http::Http, ports::free_address, wait,
};
use serde_json::Value;
use tempfile::TempDir;

use crate::identities::{Killed, add_agent};

/// A trust domain with one agent.
pub(crate) struct Mesh {
    pub(crate) cluster: Cluster,
    pub(crate) agent: Agent,
    directory: TempDir,
    socket: PathBuf,
}

impl Mesh {
    /// Forms the trust domain `ours.test`, in which processes of the current user have the identities `web` and `api`.
    fn form() -> Self {
        Self::form_as("ours.test", &[])
    }

    fn form_as(trust_domain: &str, flags: &[&str]) -> Self {
        let flags = [&["--trust-domain", trust_domain], flags].concat();
        Self::with_servers(Cluster::builder(1).flags(&flags).form())
    }

    pub(crate) fn with_servers(cluster: Cluster) -> Self {
        let (cluster, agent, directory, socket) = add_agent(cluster, &["web", "api"]);
        Self { cluster, agent, directory, socket }
    }

    #[track_caller]
    pub(crate) fn run(&self, arguments: &[&str]) -> String {
        self.cluster.carrack(arguments).expect_output()
    }

    /// Writes a temporary file and returns its path.
    pub(crate) fn write(&self, name: &str, content: &str) -> String {
        let path = self.directory.path().join(name);
        fs::write(&path, content).expect("failed to write a test file");
        path.display().to_string()
    }

    #[track_caller]
    pub(crate) fn envoy(&self, service: &str, arguments: &[&str]) -> Envoy {
        self.edited_envoy(service, arguments, |_| {})
    }

    #[track_caller]
    fn edited_envoy(&self, service: &str, arguments: &[&str], edit: impl FnOnce(&mut Value)) -> Envoy {
        Envoy::start(&self.socket, service, arguments, edit)
    }

    /// Starts an Envoy for `web` in front of `program`, and returns it with its address.
    #[track_caller]
    fn web(&self, program: &str, arguments: &[&str]) -> (Envoy, SocketAddr) {
        let listen = free_address();
        (self.envoy("web", &[&["--listen", &listen.to_string(), "--to", program], arguments].concat()), listen)
    }

    /// Starts an Envoy for `api` with these upstreams, each a destination service and its remote addresses. Returns the
    /// Envoy and the local listen address of each upstream.
    #[track_caller]
    fn api<const N: usize>(&self, upstreams: [(&str, &dyn ToString); N]) -> (Envoy, [SocketAddr; N]) {
        let listens = [(); N].map(|()| free_address());
        let arguments: Vec<String> = upstreams
            .iter()
            .zip(listens)
            .map(|((target, remotes), listen)| format!("--upstream={target}={listen}@{}", remotes.to_string()))
            .collect();
        (self.envoy("api", &arguments.iter().map(String::as_str).collect::<Vec<_>>()), listens)
    }
}

/// A running Envoy.
pub(crate) struct Envoy {
    process: Killed,
    admin: Http,
    log: PathBuf,
}

impl Envoy {
    /// Starts an Envoy after `edit` has changed its configuration, and waits until it listens.
    /// Its files are in the directory of `socket`.
    #[track_caller]
    fn start(socket: &Path, service: &str, arguments: &[&str], edit: impl FnOnce(&mut Value)) -> Self {
        let admin = free_address();
        let address_flags = ["--admin", &admin.to_string(), "--socket", &socket.display().to_string()];
        let mut configuration =
            Carrack::new([&["envoy", "bootstrap", service], &address_flags[..], arguments].concat())
                .run()
                .expect_json();
        edit(&mut configuration);
        let file = socket.with_file_name(format!("{service}-{}.json", admin.port()));
        fs::write(&file, configuration.to_string()).expect("failed to write Envoy's configuration");

        let log = file.with_extension("log");
        let python = Python::with_clients().expect("failed to install the third-party clients");
        let mut command = Command::new(python.path().with_file_name("envoy"));
        command.arg("-c").arg(&file).args(["--disable-hot-restart", "--concurrency", "1"]);
        let process = command.stderr(File::create(&log).expect("failed to create a log file")).spawn();
        let mut envoy = Self { process: Killed(process.expect("failed to start Envoy")), admin: Http::new(admin), log };

        wait::until("Envoy to be ready", || {
            assert!(matches!(envoy.process.0.try_wait(), Ok(None)), "Envoy has exited: {}", envoy.log());
            wait::holds(envoy.count("listener_manager.workers_started")? == 1, || envoy.log())
        });
        envoy
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The sum of Envoy's statistics whose names end with `suffix`.
    pub(crate) fn count(&self, suffix: &str) -> Result<u64, String> {
        let stats = self.admin.send("GET", "/stats", None)?;
        let lines = stats.body.lines().filter_map(|line| line.split_once(": "));
        Ok(lines.filter(|(name, _)| name.ends_with(suffix)).filter_map(|(_, count)| count.parse::<u64>().ok()).sum())
    }

    #[track_caller]
    pub(crate) fn wait_for_count(&self, suffix: &str, minimum: u64) {
        wait::until(&format!("{suffix} to reach {minimum}"), || {
            let count = self.count(suffix)?;
            wait::holds(count >= minimum, || format!("the count is {count}\n{}", self.log()))
        });
    }
}

/// Handles each connection in a separate thread, until the test process exits.
pub(crate) fn serve(
    address: SocketAddr,
    handle: impl Fn(&TcpStream) -> Option<()> + Clone + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind(address).expect("failed to bind the TCP port");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = handle.clone();
            thread::spawn(move || handle(&stream));
        }
    });
    address
}

/// Serves HTTP, with `body` as the response to every request.
pub(crate) fn http_program(address: SocketAddr, body: &'static str) -> SocketAddr {
    serve(address, move |mut stream| {
        BufReader::new(stream).lines().map_while(Result::ok).find(String::is_empty)?;
        let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).ok()
    })
}

/// Requests `/` on a new connection. Any status but 200 is an error.
pub(crate) fn get(address: SocketAddr) -> Result<String, String> {
    let response = Http::new(address).send("GET", "/", None)?;
    wait::holds(response.status == 200, || format!("{} {}", response.status, response.body)).map(|()| response.body)
}

#[track_caller]
fn wait_for_status(address: SocketAddr, expected: u16) {
    wait::until(&format!("the status {expected}"), || {
        let response = Http::new(address).send("GET", "/", None)?;
        wait::holds(response.status == expected, || format!("{} {}", response.status, response.body))
    });
}
