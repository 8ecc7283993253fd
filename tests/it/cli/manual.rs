//! Runs the shell blocks of the README and of `docs/guides/servers.md`, so that a new user's first commands work.

use std::{
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use carrack_tests::{
    binary, cluster::Cluster, command::Carrack, ports::free_offset, raft_timing, script, tokens, wait,
};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

/// The ports of `carrack dev`: three servers and an agent in each of two datacenters.
fn dev_ports() -> Vec<u16> {
    let servers = [0, 10, 20].into_iter().flat_map(|step| [8300, 8302, 8500, 8501, 8503].map(|port| port + step));
    servers.chain([8550]).flat_map(|port| [port, port + 1000]).collect()
}

/// A working directory for shell blocks, with `carrack` and a stub `cargo` on `PATH`.
struct Terminal {
    directory: TempDir,
}

/// A running shell block. Dropping it kills its whole process group.
struct RunningBlock {
    child: Child,
    output: PathBuf,
}

/// Returns the `sh` code blocks of a Markdown page.
fn shell_blocks(page: &str) -> Vec<String> {
    let blocks = page.split("\n```sh\n").skip(1);
    blocks.map(|rest| rest.split("\n```").next().expect("the shell block is empty").to_owned()).collect()
}

impl Terminal {
    fn open() -> Self {
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let programs = directory.path().join("programs");
        fs::create_dir(&programs).expect("failed to create the directory");
        std::os::unix::fs::symlink(binary::carrack(), programs.join("carrack")).expect("failed to create the symlink");

        // `cargo run --features quick-start -- ...` runs the binary under test, and `dev` gets free ports.
        let offset = free_offset(&dev_ports());
        let cargo = format!(
            "set -e\n[ \"$1 $2 $3 $4\" = 'run --features quick-start --' ]\nshift 4\n\
             [ \"$1\" != dev ] || set -- \"$@\" --port-offset {offset}\nexec carrack \"$@\""
        );
        script::write(&programs.join("cargo"), &cargo);
        Self { directory }
    }

    /// Runs a block in bash, which exits at the first failing command.
    fn start(&self, name: &str, block: &str) -> RunningBlock {
        let directory = self.directory.path();
        let path = std::env::var("PATH").expect("PATH is not set");
        let output = directory.join(name);
        let file = File::create(&output).expect("failed to create the output file");
        let errors = file.try_clone().expect("failed to clone the file handle");

        // `Carrack::of` keeps this machine's carrack settings out of the environment.
        let mut command =
            Carrack::of(Path::new("bash"), ["-e", "-o", "pipefail", "-c", block]).directory(directory).into_command();
        command.envs(raft_timing::variables());
        command.env("PATH", format!("{}:{path}", directory.join("programs").display()));
        command.stdout(file).stderr(errors).stdin(Stdio::null()).process_group(0);
        RunningBlock { child: command.spawn().expect("failed to start bash"), output }
    }
}

impl RunningBlock {
    fn text(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    #[track_caller]
    fn expect_success(&mut self) -> String {
        let status = wait::until("the shell block to exit", || {
            self.child.try_wait().expect("failed to poll the child process").ok_or_else(|| self.text())
        });
        assert!(status.success(), "{}", self.text());
        self.text()
    }
}

impl Drop for RunningBlock {
    fn drop(&mut self) {
        // The kill fails harmlessly if the processes have already exited.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

#[test]
fn the_first_commands_of_the_readme_work() {
    let blocks = shell_blocks(include_str!("../../../README.md"));
    let [dev, second] = &blocks[..] else { panic!("expected two shell blocks in the README: {blocks:?}") };

    let terminal = Terminal::open();
    let mut dev = terminal.start("first", &format!("exec {dev}"));
    wait::until("the datacenters to be ready", || {
        wait::holds(dev.text().contains("\nCtrl-C stops it.\n"), || dev.text())
    });

    let printed = terminal.start("second", second).expect_success();
    for expected in ["Trust domain", "api.pem: OK", "\"ActiveRootID\"", " finished: all ", " 0 failed"] {
        assert!(printed.contains(expected), "{expected} is missing from the output:\n{printed}");
    }
    assert!(!printed.contains("note:") && !printed.contains("no agent renews"), "{printed}");

    kill_process(Pid::from_child(&dev.child), Signal::INT).expect("failed to send SIGINT to carrack dev");
    let printed = dev.expect_success();
    assert!(!printed.contains("ERROR"), "{printed}");
}

#[test]
fn the_servers_guide_forms_a_three_server_datacenter() {
    let blocks = shell_blocks(include_str!("../../../docs/guides/servers.md"));
    let [block] = &blocks[..] else { panic!("expected one shell block in the guide: {blocks:?}") };

    // Derive the loopback addresses from the process ID, so that concurrent test runs do not collide.
    let [high, low] = [std::process::id() / 250 % 250, std::process::id() % 250].map(|part| part + 2);
    let block = block.replace("127.0.1.", &format!("127.{high}.{low}."));

    let terminal = Terminal::open();
    let printed = terminal.start("output", &block).expect_success();

    for expected in ["web/web.pem: OK", "Leaves             1 in the issuance log"] {
        assert!(printed.contains(expected), "{expected} is missing from the output:\n{printed}");
    }
    let voters = printed.lines().filter(|line| line.contains("follower  yes    yes")).count();
    assert_eq!(voters, 2, "{printed}");
}

#[test]
fn the_example_policy_grants_what_the_access_control_guide_says() {
    let blocks = shell_blocks(include_str!("../../../docs/guides/access-control.md"));
    let [block] = &blocks[..] else { panic!("expected one shell block in the guide: {blocks:?}") };

    let cluster = Cluster::form(1);
    let environment = format!("export CARRACK_HTTP_ADDR=http://{} CARRACK_TOKEN={}", cluster.any().http, cluster.token);
    let terminal = Terminal::open();
    terminal.start("output", &format!("{environment}\n{block} --format json > token.json")).expect_success();
    let token = fs::read(terminal.directory.path().join("token.json")).unwrap();
    let token: serde_json::Value = serde_json::from_slice(&token).unwrap();

    for (line, is_allowed) in [
        ("leaf get payments-api --out files", true),
        ("leaf get payments-ledger --out files", false),
        ("leaf get web --out files", false),
        ("intention create web payments-api --allow", true),
        ("intention create web payments-ledger --allow", false),
        ("intention create payments-api web --allow", false),
        ("status", true),
        ("ca halt", false),
        ("acl token list", false),
    ] {
        let arguments: Vec<&str> = line.split(' ').chain(["--format", "json"]).collect();
        let command = cluster.any().command(tokens::secret(&token), &arguments);
        let result = command.directory(terminal.directory.path()).run();

        let expected = if is_allowed { (Some(0), None) } else { (Some(1), Some("permission_denied".to_owned())) };
        assert_eq!((result.code, result.error_code()), expected, "{result:?}");
    }
}
