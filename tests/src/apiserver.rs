//! Runs a real Kubernetes API server and its etcd on loopback, and provides `kubectl` access to it.

use std::{
    fs,
    io::Write,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::{http::Http, ports::free_address, program, tls::root_store, wait};

/// The conda-forge packages to install if the programs are not on `PATH`.
pub const SERVER: &str = "kubernetes-server=1.34.3";
pub const CLIENT: &str = "kubernetes-client=1.34.3";
pub const ETCD: &str = "etcd=3.4.16";
/// The bearer token of the cluster administrator.
pub const ADMINISTRATOR: &str = "of-the-administrator";
/// The token of the kubelet on the node `n1`.
pub const KUBELET: &str = "kubelet-n1";
/// Startup timeout. Initializing an empty etcd is slow on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(180);

/// A running API server.
pub struct RealApiServer {
    /// The listen address.
    pub address: SocketAddr,
    directory: TempDir,
    kubectl: PathBuf,
    processes: Vec<Child>,
}

impl RealApiServer {
    /// Starts the API server and waits until it is ready.
    pub fn start() -> anyhow::Result<Self> {
        Self::start_with(&[])
    }

    /// Like [`Self::start`], with additional flags for the API server.
    pub fn start_with(flags: &[&str]) -> anyhow::Result<Self> {
        let kubectl = program::find("kubectl", CLIENT)?;
        let etcd = program::find("etcd", ETCD)?;

        let directory = TempDir::new()?;
        let path = |name: &str| directory.path().join(name);
        let key = rcgen::KeyPair::generate()?;
        fs::write(path("accounts.key"), key.serialize_pem())?;
        fs::write(path("accounts.pub"), key.public_key_pem())?;
        fs::write(
            path("tokens.csv"),
            format!("{ADMINISTRATOR},administrator,1,system:masters\n{KUBELET},system:node:n1,2,system:nodes\n"),
        )?;

        let address = free_address();
        let clients = free_address();
        let peers = free_address();
        let clients = format!("http://{clients}");
        let peers = format!("http://{peers}");
        let etcd = Command::new(etcd)
            .arg("--data-dir")
            .arg(path("etcd"))
            .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers])
            .args(["--initial-cluster", &format!("default={peers}")])
            .stdout(Stdio::null())
            .stderr(fs::File::create(path("etcd.log"))?)
            .spawn()
            .context("failed to start etcd")?;

        let mut started = Self { address, directory, kubectl, processes: vec![etcd] };
        let server = started.spawn_server(&clients, flags)?;
        started.processes.push(server);

        wait::until_within("the API server to be ready", READY_TIMEOUT, || {
            started.kubectl(&["get", "--raw", "/readyz"])
        });
        Ok(started)
    }

    fn spawn_server(&self, etcd: &str, flags: &[&str]) -> anyhow::Result<Child> {
        let path = |name: &str| self.directory.path().join(name).display().to_string();
        let port = self.address.port().to_string();
        let keys = [path("accounts.key"), path("accounts.pub")];

        Command::new(program::find("kube-apiserver", SERVER)?)
            .args(["--bind-address", "127.0.0.1", "--advertise-address", "127.0.0.1", "--secure-port", &port])
            .args([
                "--etcd-servers",
                etcd,
                "--cert-dir",
                &path("certificates"),
                "--token-auth-file",
                &path("tokens.csv"),
            ])
            .args(["--service-account-issuer", "https://kubernetes.default.svc", "--authorization-mode", "Node,RBAC"])
            .args(["--service-account-signing-key-file", &keys[0], "--service-account-key-file", &keys[1]])
            .args(["--service-cluster-ip-range", "10.96.0.0/16"])
            .args(flags)
            .stdout(Stdio::null())
            .stderr(fs::File::create(path("server.log"))?)
            .spawn()
            .context("failed to start kube-apiserver")
    }

    /// Sends a signal to the API server. SIGSTOP starts an outage, and SIGCONT ends it.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let server = self.processes.last().context("the API server is not running")?;
        Ok(kill_process(Pid::from_child(server), signal)?)
    }

    /// Returns the path of the file with the server's certificate and its CA.
    pub fn ca(&self) -> PathBuf {
        self.directory.path().join("certificates/apiserver.crt")
    }

    /// Returns an HTTP client that authenticates with `token`.
    pub fn client(&self, token: &str) -> anyhow::Result<Http> {
        let client = Http::for_url(format!("https://{}", self.address), root_store(&fs::read_to_string(self.ca())?)?);
        Ok(client.with_header("Authorization", &format!("Bearer {token}")))
    }

    /// Runs `kubectl` as the administrator. Returns its standard output, or its error message.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String, String> {
        self.run(arguments, None).map_err(|error| format!("{error:#}"))
    }

    /// Applies resources in YAML.
    pub fn apply(&self, resources: &str) -> anyhow::Result<String> {
        self.run(&["apply", "--filename", "-"], Some(resources))
    }

    fn run(&self, arguments: &[&str], input: Option<&str>) -> anyhow::Result<String> {
        let server = format!("https://{}", self.address);
        let mut command = Command::new(&self.kubectl);
        command.args(["--server", &server, "--token", ADMINISTRATOR, "--certificate-authority"]).arg(self.ca());
        command.args(arguments).env("HOME", self.directory.path()).env_remove("KUBECONFIG");
        command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });

        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("failed to start kubectl")?;
        if let (Some(input), Some(mut pipe)) = (input, child.stdin.take()) {
            pipe.write_all(input.as_bytes())?;
        }

        let output = child.wait_with_output()?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kubectl {arguments:?}: {stderr}{}", self.log_tails());
        Ok(stdout.into_owned())
    }

    fn log_tails(&self) -> String {
        let tail = |path: &Path| {
            let text = fs::read_to_string(path).unwrap_or_default();
            text.lines().rev().take(3).map(|line| format!("\n{line}")).collect::<String>()
        };
        ["etcd.log", "server.log"].map(|name| tail(&self.directory.path().join(name))).concat()
    }
}

impl Drop for RealApiServer {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().rev() {
            // Killing fails if the process has already exited, in which case its log has the reason.
            drop(process.kill());
            drop(process.wait());
        }
    }
}
