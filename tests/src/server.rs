//! Runs a real server process with its own data directory, ports and log. The process is killed on drop.

use std::{
    fs::{self, File, OpenOptions},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, ExitStatus},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{
    binary,
    command::{Carrack, CommandResult},
    http::Http,
    ports::free_address,
    raft_timing, wait,
};

/// How long to wait for a server process to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of a log is shown when a test fails.
const LOG_BYTES_SHOWN: usize = 8 * 1024;

/// How a server is started.
#[derive(Clone, Copy, Debug)]
pub enum Start<'a> {
    /// Bootstraps a new datacenter.
    Bootstrap,
    /// Bootstraps a secondary datacenter with this federation token.
    BootstrapSecondary(&'a str),
    /// Restarts from the existing data directory, and attaches to a new primary with this federation token.
    Reattach(&'a str),
    /// Joins an existing datacenter with this join token.
    Join(&'a str),
    /// Restarts from the existing data directory.
    Again,
}

/// A server process, running or not.
pub struct Server {
    /// The node name.
    pub name: String,
    /// The address of the Raft listener.
    pub raft: SocketAddr,
    /// The address of the gRPC listener.
    pub grpc: SocketAddr,
    /// The address of the WAN listener.
    pub wan: SocketAddr,
    /// The WAN address advertised to other datacenters, if it differs from the listener's.
    pub advertised_wan: Option<SocketAddr>,
    /// The addresses at which other servers reach its Raft and gRPC listeners, if there is a forwarder in between.
    pub advertised_raft_and_grpc: Option<(SocketAddr, SocketAddr)>,
    /// The address of the plain HTTP listener.
    pub http: SocketAddr,
    /// The address of the HTTPS listener.
    pub https: SocketAddr,
    /// Extra flags that are passed on every start.
    pub flags: Vec<String>,
    /// Whether the server keeps the default Raft timing even if it is unoptimized. See [`raft_timing`].
    pub has_default_timing: bool,
    /// The file descriptor limit of the process. `None` inherits the limit of the tests.
    pub open_files_max: Option<usize>,
    /// The binary for the next start. `None` selects the build under test.
    pub program: Option<PathBuf>,
    directory: PathBuf,
    child: Option<Child>,
    is_paused: bool,
}

impl Server {
    /// Creates a stopped server with free ports and its own subdirectory of `directory`.
    pub fn new(name: &str, directory: &Path) -> Self {
        Self {
            name: name.into(),
            raft: free_address(),
            grpc: free_address(),
            wan: free_address(),
            advertised_wan: None,
            advertised_raft_and_grpc: None,
            http: free_address(),
            https: free_address(),
            flags: Vec::new(),
            has_default_timing: false,
            open_files_max: None,
            program: None,
            directory: directory.join(name),
            child: None,
            is_paused: false,
        }
    }

    /// Returns the process ID.
    ///
    /// # Panics
    /// Panics if the process is not running.
    pub fn process_id(&self) -> u32 {
        self.child.as_ref().expect("the server is not running").id()
    }

    /// Returns the path of the data directory.
    pub fn data_directory(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Returns the path of the log file. Every start appends to it.
    pub fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Starts the process without waiting for it to become ready.
    ///
    /// # Panics
    /// Panics if the process is already running or cannot be started.
    #[track_caller]
    pub fn start(&mut self, start: Start<'_>) {
        assert!(self.child.is_none(), "{} is already running", self.name);

        fs::create_dir_all(&self.directory).expect("failed to create a temporary directory");
        let log =
            OpenOptions::new().create(true).append(true).open(self.log_file()).expect("failed to create the log file");
        let errors = log.try_clone().expect("failed to clone the log file handle");

        let program = self.program.as_deref().unwrap_or_else(|| binary::carrack());
        let command = Carrack::of(program, self.arguments(start)).env("RUST_BACKTRACE", "1");
        let mut command = match self.open_files_max {
            Some(max) => command.with_open_files(max).into_command(),
            None => command.into_command(),
        };
        if !self.has_default_timing {
            command.envs(raft_timing::variables());
        }

        self.child = Some(command.stdout(log).stderr(errors).spawn().expect("failed to start carrack"));
    }

    /// Returns the `carrack snapshot recover` command that writes this server's data directory.
    pub fn recover_command(&self, backup: &str, recovery_key: &str) -> Carrack {
        let command = ["snapshot", "recover", backup, "--recovery-key", recovery_key].map(str::to_owned);
        Carrack::new(command.into_iter().chain(self.arguments(Start::Again).into_iter().skip(1)))
    }

    fn arguments(&self, start: Start<'_>) -> Vec<String> {
        let mut arguments = vec!["server".to_owned()];
        match start {
            Start::Bootstrap => arguments.push("--bootstrap".into()),
            Start::BootstrapSecondary(token) => {
                arguments.extend(["--bootstrap".into(), "--join-primary".into(), token.into()]);
            }
            Start::Reattach(token) => arguments.extend(["--join-primary".into(), token.into()]),
            Start::Join(token) => arguments.extend(["--join".into(), token.into()]),
            Start::Again => {}
        }

        let settings = [
            ("--data-dir", self.data_directory().display().to_string()),
            ("--node-name", self.name.clone()),
            ("--listen-address", "127.0.0.1".into()),
            ("--listen-raft", self.raft.to_string()),
            ("--listen-grpc", self.grpc.to_string()),
            ("--listen-wan", self.wan.to_string()),
            ("--listen-http", self.http.to_string()),
            ("--listen-https", self.https.to_string()),
        ];
        arguments.extend(settings.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]));

        if let Some(address) = self.advertised_wan {
            arguments.extend(["--advertise-wan".into(), address.to_string()]);
        }
        if let Some((raft, grpc)) = self.advertised_raft_and_grpc {
            arguments.extend([
                "--advertise-raft".into(),
                raft.to_string(),
                "--advertise-grpc".into(),
                grpc.to_string(),
            ]);
        }

        arguments.extend(self.flags.clone());
        arguments
    }

    /// Kills the process with SIGKILL. Unlike in a power failure, writes that were not synced survive.
    pub fn kill(&mut self) {
        self.is_paused = false;
        if let Some(mut child) = self.child.take() {
            // These calls fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Stops the process with SIGTERM, and returns its exit status.
    ///
    /// # Panics
    /// Panics if the process was not started, or does not exit in time.
    #[track_caller]
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_for_exit()
    }

    /// Waits for the process to exit, and returns its exit status.
    ///
    /// # Panics
    /// Panics if the process was not started, or does not exit in time.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let description = format!("{} to exit", self.name);
        let child = self.child.as_mut().expect("the process is not running");
        let status = wait::until_within(&description, STOP_TIMEOUT, || match child.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err("the process is still running".into()),
            Err(error) => Err(error.to_string()),
        });

        self.child = None;
        status
    }

    /// Sends SIGHUP, which reloads the configuration.
    pub fn send_sighup(&self) {
        self.signal(Signal::HUP);
    }

    /// Pauses the process with SIGSTOP. Its connections stay open but unresponsive.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        self.is_paused = true;
    }

    /// Resumes a paused process with SIGCONT.
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
        self.is_paused = false;
    }

    #[track_caller]
    pub(crate) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the process is not running");
        let pid = Pid::from_child(child);
        kill_process(pid, signal).expect("failed to signal the process");
    }

    /// Returns whether the test has started the process and not yet stopped it.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Returns whether the process is started and not paused, and so should respond to requests.
    pub fn is_running(&self) -> bool {
        self.is_started() && !self.is_paused
    }

    /// Returns the exit status if the process has exited on its own.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut().and_then(|child| child.try_wait().ok().flatten())
    }

    /// Returns a client for the server's plain HTTP listener.
    pub fn client(&self) -> Http {
        Http::new(self.http)
    }

    /// Fetches the server's status from the HTTP API.
    pub fn status(&self, token: &str) -> Result<Value, String> {
        self.client().with_token(token).read("/v1/carrack/status")
    }

    /// Runs a `carrack` command against this server.
    pub fn carrack(&self, token: &str, arguments: &[&str]) -> CommandResult {
        self.command(token, arguments).run()
    }

    /// Builds a `carrack` command that connects to this server.
    pub fn command(&self, token: &str, arguments: &[&str]) -> Carrack {
        let command = Carrack::new(arguments).env("CARRACK_HTTP_ADDR", format!("http://{}", self.http));
        if token.is_empty() { command } else { command.env("CARRACK_TOKEN", token) }
    }

    /// Waits until `/readyz` returns 200.
    ///
    /// # Panics
    /// Panics on timeout, or if the process exits.
    #[track_caller]
    pub fn wait_until_ready(&mut self) {
        let client = self.client();
        let description = format!("{} to be ready", self.name);
        wait::until(&description, || {
            if let Some(status) = self.exit_status() {
                panic!("{} exited with {status}\n{}", self.name, self.log_tail());
            }

            let response = client.send("GET", "/readyz", None)?;
            wait::holds(response.status == 200, || format!("{} {}", response.status, response.body))
        });
    }

    /// Returns the contents of the log file.
    pub fn log(&self) -> String {
        fs::read(self.log_file()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Returns the last part of the log, for failure messages.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let start = log.len().saturating_sub(LOG_BYTES_SHOWN);
        let start = (start..log.len()).find(|position| log.is_char_boundary(*position)).unwrap_or(log.len());
        format!("--- last lines of the log of {}:\n{}", self.name, &log[start..])
    }

    /// Deletes the data directory, which simulates a replaced disk.
    ///
    /// # Panics
    /// Panics if the server is running or the directory cannot be deleted.
    pub fn wipe(&mut self) {
        assert!(self.child.is_none(), "{} is still running", self.name);
        fs::remove_dir_all(self.data_directory()).expect("failed to delete the data directory");
    }

    /// Opens a file in the data directory for reading and writing, so that a test can corrupt it.
    ///
    /// # Panics
    /// Panics if there is no such file.
    pub fn open_data_file(&self, relative: &str) -> File {
        let path = self.data_directory().join(relative);
        let file = OpenOptions::new().read(true).write(true).open(&path);
        file.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let was_started = self.is_started();
        self.kill();
        if was_started && std::thread::panicking() {
            eprintln_tail(&self.log_tail());
        }
    }
}

#[expect(clippy::print_stderr, reason = "the logs of a failed test belong to its output")]
fn eprintln_tail(tail: &str) {
    eprintln!("{tail}");
}
