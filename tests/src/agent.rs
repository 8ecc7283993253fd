//! Runs a real agent process with its own data directory, port and log. The process is killed on drop.

use std::{
    fs::{self, OpenOptions},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use rustix::process::{Pid, Signal, getuid, kill_process};

use crate::{
    binary,
    cluster::Cluster,
    command::{Carrack, CommandResult},
    http::Http,
    ports::free_address,
    wait,
};

/// An agent process, running or not.
pub struct Agent {
    /// The address of the HTTP listener.
    pub http: SocketAddr,
    /// Extra flags that are passed on every start.
    pub flags: Vec<String>,
    /// The binary to run. `None` selects the build under test.
    pub program: Option<PathBuf>,
    directory: PathBuf,
    child: Option<Child>,
}

impl Agent {
    /// Creates a stopped agent with a free port and its own subdirectory of `directory`.
    pub fn new(name: &str, directory: &Path) -> Self {
        Self { http: free_address(), flags: Vec::new(), program: None, directory: directory.join(name), child: None }
    }

    /// Starts a new agent that joins `cluster` as `node`, and waits until it is ready.
    #[track_caller]
    pub fn join(cluster: &Cluster, node: &str, directory: &Path) -> Self {
        let mut agent = Self::new(node, directory);
        agent.start(Some(&cluster.agent_token(node)));
        agent.wait_until_ready();
        agent
    }

    /// Starts the agent `n1` with the Unix socket `agent.sock` in `directory`, and grants the current Unix user the
    /// identities in `services`.
    #[track_caller]
    pub fn join_with_socket(cluster: &Cluster, directory: &Path, services: &[&str]) -> Self {
        let mut agent = Self::new("n1", directory);
        agent.flags = vec!["--listen-socket".into(), directory.join("agent.sock").display().to_string()];
        agent.start(Some(&cluster.agent_token("n1")));
        agent.wait_until_ready();

        let selector = format!("unix.uid == {}", getuid().as_raw());
        for service in services {
            let rule = ["--selector", &selector, "--bind-type", "service", "--bind-name", service];
            cluster
                .carrack(&[&["acl", "binding-rule", "create", "--method", "unix"], &rule[..]].concat())
                .expect_output();
        }
        agent
    }

    fn arguments(&self, token: Option<&str>) -> Vec<String> {
        let mut arguments = vec![
            "agent".to_owned(),
            "--data-dir".into(),
            self.data_directory().display().to_string(),
            "--listen-http".into(),
            self.http.to_string(),
        ];
        if let Some(token) = token {
            arguments.extend(["--join".into(), token.into()]);
        }
        arguments.extend(self.flags.clone());
        arguments
    }

    /// Returns the process ID.
    ///
    /// # Panics
    /// Panics if the process is not running.
    pub fn process_id(&self) -> u32 {
        self.child.as_ref().expect("the agent is not running").id()
    }

    /// Returns the path of the data directory.
    pub fn data_directory(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Starts the process. The first start needs a join token.
    ///
    /// # Panics
    /// Panics if the process cannot be started.
    #[track_caller]
    pub fn start(&mut self, token: Option<&str>) {
        assert!(self.child.is_none(), "the agent is already running");

        fs::create_dir_all(&self.directory).expect("failed to create a temporary directory");
        let log =
            OpenOptions::new().create(true).append(true).open(self.log_file()).expect("failed to create the log file");
        let errors = log.try_clone().expect("failed to clone the log file handle");

        let program = self.program.as_deref().unwrap_or_else(|| binary::carrack());
        let mut command = Carrack::of(program, self.arguments(token)).env("RUST_BACKTRACE", "1").into_command();
        self.child = Some(command.stdout(log).stderr(errors).spawn().expect("failed to start carrack"));
    }

    /// Restarts the agent on a simulated full disk. Its log is discarded.
    ///
    /// # Panics
    /// Panics if the process cannot be started.
    #[track_caller]
    pub fn start_on_full_disk(&mut self) {
        assert!(self.child.is_none(), "the agent is already running");

        let mut command = Carrack::new(self.arguments(None)).on_full_disk().into_command();
        command.stdout(Stdio::null()).stderr(Stdio::null());
        self.child = Some(command.spawn().expect("failed to start carrack"));
    }

    /// Runs the agent's first start on a simulated full disk, and waits for the process to exit.
    pub fn run_until_exit_on_full_disk(&self, token: &str) -> CommandResult {
        Carrack::new(self.arguments(Some(token))).on_full_disk().run()
    }

    /// Runs an agent that is expected to fail at startup, and waits for the process to exit.
    pub fn run_until_exit(&self, token: Option<&str>) -> CommandResult {
        fs::create_dir_all(&self.directory).expect("failed to create a temporary directory");
        Carrack::new(self.arguments(token)).run()
    }

    /// Waits until `/readyz` returns 200.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_until_ready(&self) {
        let client = self.client();
        wait::until("the agent to be ready", || {
            let response = client.send("GET", "/readyz", None)?;
            wait::holds(response.status == 200, || format!("{} {}\n{}", response.status, response.body, self.log()))
        });
    }

    /// Returns a client for the agent's HTTP listener.
    pub fn client(&self) -> Http {
        Http::new(self.http)
    }

    /// Builds a `carrack` command that connects to this agent.
    pub fn command(&self, token: &str, arguments: &[&str]) -> Carrack {
        let command = Carrack::new(arguments).env("CARRACK_HTTP_ADDR", format!("http://{}", self.http));
        command.env("CARRACK_TOKEN", token)
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // These calls fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Stops the process with SIGTERM. Returns whether it exited successfully.
    ///
    /// # Panics
    /// Panics if the process is not running.
    #[track_caller]
    pub fn stop(&mut self) -> bool {
        self.signal(Signal::TERM);
        let mut child = self.child.take().expect("the process is not running");
        child.wait().is_ok_and(|status| status.success())
    }

    /// Waits until the process exits on its own. Returns whether it exited successfully.
    ///
    /// # Panics
    /// Panics on timeout, or if the process was not started.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> bool {
        let status = wait::until("the agent to exit", || {
            let child = self.child.as_mut().expect("the process is not running");
            child.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| self.log())
        });

        self.child = None;
        status.success()
    }

    /// Pauses the process with SIGSTOP, which simulates a suspended machine.
    ///
    /// # Panics
    /// Panics if the process is not running.
    #[track_caller]
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
    }

    /// Resumes a paused process with SIGCONT.
    ///
    /// # Panics
    /// Panics if the process is not running.
    #[track_caller]
    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGHUP, which reloads the configuration.
    ///
    /// # Panics
    /// Panics if the process is not running.
    #[track_caller]
    pub fn send_sighup(&self) {
        self.signal(Signal::HUP);
    }

    #[track_caller]
    fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the process is not running");
        kill_process(Pid::from_child(child), signal).expect("failed to signal the process");
    }

    fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Returns the contents of the log file.
    pub fn log(&self) -> String {
        fs::read(self.log_file()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.kill();
    }
}
