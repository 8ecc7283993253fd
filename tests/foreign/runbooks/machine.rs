//! Machines with their own host name, address, `/etc`, `/run` and `/var`. `machine.sh` creates the namespaces.

use std::{cell::RefCell, collections::BTreeMap, fs, net::SocketAddr, path::PathBuf, process::Command, thread};

use carrack_tests::{binary, key_encryption::write_wrapping_key, ports::free_address, wait};
use serde_json::Value;

use crate::isolation;

pub(super) const WRAPPING_KEY: &str = "/run/secrets/carrack/wrapping-key";

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/foreign/runbooks/machine.sh");
/// Ends a shell block that would wait forever.
const COMMAND_TIMEOUT: &str = "300s";
const LOG_LINES_SHOWN: usize = 20;

/// Reruns the current test in new namespaces, and calls `scenario` there. The runbooks' example addresses then reach
/// only the test's machines, and every process exits with the test.
pub(super) fn isolated(scenario: fn()) {
    let create_bridge = "
        ip link add name lan address 02:00:00:00:00:01 type bridge
        ip address add 10.0.255.1/16 dev lan
        ip link set dev lan up";

    isolation::with_network(create_bridge, scenario);
}

/// A machine, and an operator's root shell on it.
pub(super) struct Machine {
    pub(super) name: String,
    /// The address of the HTTP API, in the machine's network.
    pub(super) http: SocketAddr,
    root: PathBuf,
    variables: RefCell<BTreeMap<String, String>>,
}

impl Machine {
    /// Creates a machine with its own network and its own wrapping key.
    pub(super) fn for_server(address: &str) -> Self {
        let name = format!("ip-{}", address.replace('.', "-"));
        let machine = Self::new("create", name, SocketAddr::from(([127, 0, 0, 1], 8500)));
        machine.call_script("connect", address).expect("failed to connect the machine");

        write_wrapping_key(&machine.path(WRAPPING_KEY));
        machine.run(&format!("chown carrack {WRAPPING_KEY}; chmod 400 {WRAPPING_KEY}"));
        machine
    }

    /// Creates a machine in the test's network, because the workloads can reach an agent only on a loopback port.
    pub(super) fn for_agent(name: &str) -> Self {
        let machine = Self::new("create", name.into(), free_address());
        machine.run(&format!("umask 027; echo \"listen.http = '{}'\" > /etc/carrack/agent.toml", machine.http));
        machine
    }

    /// Creates a machine with its own network, on which the operator has yet to install the package.
    pub(super) fn blank(name: &str, address: &str) -> Self {
        let machine = Self::new("create-blank", name.into(), SocketAddr::from(([127, 0, 0, 1], 8500)));
        machine.call_script("connect", address).expect("failed to connect the machine");
        machine
    }

    fn new(action: &str, name: String, http: SocketAddr) -> Self {
        let machines = isolation::directory();
        let root = machines.join(&name);

        let machine = Self { name, http, root, variables: RefCell::default() };
        machine.call_script(action, &binary::carrack().to_string_lossy()).expect("failed to create the machine");
        machine
    }

    /// Sets a variable in the operator's shell.
    pub(super) fn export(&self, name: &str, value: &str) {
        self.variables.borrow_mut().insert(name.into(), value.into());
    }

    /// Returns the test's path to a file of this machine. A relative path starts in the operator's working directory.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        match path.strip_prefix('/') {
            Some(below_root) => self.root.join(below_root),
            None => self.root.join("var/operator").join(path),
        }
    }

    /// Copies a file or a directory to the same path on `target`, with its owner and mode.
    pub(super) fn copy_to(&self, target: &Self, path: &str) {
        let status = Command::new("cp").arg("-aT").arg(self.path(path)).arg(target.path(path)).status();
        assert!(status.expect("failed to run cp").success(), "failed to copy {path} to {}", target.name);
    }

    /// Runs shell commands until one fails. Returns their standard output, or all output after a failure.
    pub(super) fn try_run(&self, commands: &str) -> Result<String, String> {
        self.call_script("run", commands)
    }

    #[track_caller]
    pub(super) fn run(&self, commands: &str) -> String {
        self.try_run(commands).unwrap_or_else(|failure| panic!("{failure}"))
    }

    #[track_caller]
    pub(super) fn run_until_success(&self, commands: &str) -> String {
        wait::until("the commands to succeed", || self.try_run(commands))
    }

    /// Runs a `carrack` command until it succeeds, and returns its JSON output.
    #[track_caller]
    pub(super) fn query(&self, command: &str) -> Value {
        let output = self.run_until_success(&format!("carrack {command} --format json"));
        serde_json::from_str(&output).expect("the output is not JSON")
    }

    #[track_caller]
    pub(super) fn wait_until_ready(&self) {
        self.run_until_success("curl --fail-with-body --silent $CARRACK_HTTP_ADDR/readyz");
    }

    /// Disconnects the machine, kills its server, and deletes its files.
    pub(super) fn destroy(self) {
        self.run("ip link delete dev eth0; systemctl kill --signal KILL carrack-server");
        self.call_script("delete", "").expect("failed to delete the machine");
    }

    fn call_script(&self, action: &str, argument: &str) -> Result<String, String> {
        let output = Command::new("timeout")
            .args([COMMAND_TIMEOUT, SCRIPT, action])
            .arg(&self.root)
            .arg(argument)
            .env_clear()
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("CARRACK_HTTP_ADDR", format!("http://{}", self.http))
            .envs(self.variables.borrow().iter())
            .output()
            .expect("failed to run machine.sh");

        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(stdout.into_owned())
        } else {
            Err(format!("`{argument}` failed on {} with {}:\n{stdout}{stderr}", self.name, output.status))
        }
    }
}

impl Drop for Machine {
    #[expect(clippy::print_stderr, reason = "the logs of a failed test belong to its output")]
    fn drop(&mut self) {
        if thread::panicking() {
            let log = fs::read_to_string(self.path("/var/log/carrack.log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
            eprintln!("--- last lines of the log of {}:\n{}", self.name, tail.join("\n"));
        }
    }
}
