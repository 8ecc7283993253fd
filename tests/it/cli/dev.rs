//! Checks the startup summary of `carrack dev`, and runs the commands that it suggests.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Child,
};

use carrack_tests::{
    command::Carrack,
    discovery::{Application, read_name},
    http::Http,
    ports::{free_address, free_offset},
    wait,
};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// The ports of one server and its agent, in each of two datacenters.
const PORTS: [u16; 12] = [8300, 8302, 8500, 8501, 8503, 8550, 9300, 9302, 9500, 9501, 9503, 9550];

/// A running `carrack dev` of two datacenters with a server each.
struct Dev<'a> {
    child: Child,
    directory: &'a Path,
}

impl<'a> Dev<'a> {
    fn start(directory: &'a Path, offset: u16) -> Self {
        let data = directory.join("data").display().to_string();
        let numbers = ["--servers", "1", "--port-offset", &offset.to_string()].map(str::to_owned);
        let arguments = ["dev".to_owned(), "--data-dir".into(), data].into_iter().chain(numbers);

        let file = |name: &str| File::create(directory.join(name)).expect("failed to create the output file");
        let mut command = Carrack::new(arguments).into_command();
        let child = command.stdout(file("output")).stderr(file("errors")).spawn();
        let dev = Self { child: child.expect("failed to start carrack"), directory };

        wait::until("the startup summary", || {
            let is_complete = dev.output().ends_with("Ctrl-C stops it.\n");
            wait::holds(is_complete, || format!("{}\n{}", dev.output(), dev.read("errors")))
        });

        dev
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn output(&self) -> String {
        self.read("output")
    }

    /// The variables that `source <data directory>/env` sets.
    fn variables(&self) -> Vec<(String, String)> {
        let parse_export = |line: &str| {
            let (name, value) = line.strip_prefix("export ")?.split_once('=')?;
            Some((name.to_owned(), value.trim_matches('\'').replace(r"'\''", "'")))
        };

        self.read("data/env")
            .lines()
            .filter(|text| !text.starts_with("export PATH="))
            .map(|text| parse_export(text).unwrap_or_else(|| panic!("{text}")))
            .collect()
    }

    /// Runs a command with the variables from the `env` file, as a user would in a second terminal.
    fn carrack(&self, arguments: &[&str]) -> String {
        let command = Carrack::new(arguments);
        let variables = self.variables();
        variables.iter().fold(command, |command, (name, value)| command.env(name, value)).run().expect_output()
    }

    /// Starts a command in the background with the variables from the `env` file. Its output goes to the file `name`.
    fn start_in_background(&self, arguments: &[&str], name: &str) -> BackgroundCommand {
        let command = Carrack::new(arguments);
        let variables = self.variables();
        let command = variables.iter().fold(command, |command, (name, value)| command.env(name, value));

        let file = File::create(self.path(name)).expect("failed to create the output file");
        let errors = file.try_clone().expect("failed to clone the file handle");
        let child = command.into_command().stdout(file).stderr(errors).spawn();
        BackgroundCommand(child.expect("failed to start carrack"))
    }

    /// Returns the suggested commands that start with `prefix`.
    fn lines(&self, prefix: &str) -> Vec<String> {
        let output = self.output();
        let (_, next) = output.split_once("In a second terminal:").expect("the output suggests no commands");
        let lines = next.lines().map(str::trim).filter(|line| line.starts_with(prefix));
        lines.map(|line| line.split(" #").next().unwrap_or(line).trim().to_owned()).collect()
    }

    /// Sends SIGINT, as Ctrl-C does. Returns whether the process exited successfully.
    fn stop(mut self) -> bool {
        kill_process(Pid::from_child(&self.child), Signal::INT).expect("failed to send SIGINT to `carrack dev`");
        self.child.wait().is_ok_and(|status| status.success())
    }
}

impl Drop for Dev<'_> {
    fn drop(&mut self) {
        // Errors are ignored because the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A child process that is killed on drop.
struct BackgroundCommand(Child);

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        // Errors are ignored because the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn expect_startup_summary(output: &str) {
    assert!(output.contains("Running 2 datacenters with 1 server and an agent each."), "{output}");
    assert!(output.lines().count() < 30 && output.contains("The service api in dc2 has connected to web"), "{output}");
}

/// Runs the two suggested proxies on free ports, and connects through them.
fn expect_suggested_proxies_to_connect(dev: &Dev<'_>) {
    let application = Application::start("mine");
    let inbound = free_address();
    let outbound = free_address();

    let start = |(number, line): (usize, &String)| {
        let arguments = line.trim_end_matches('&').split_whitespace().skip(1).map(|argument| match argument {
            "127.0.0.1:8443" => inbound.to_string(),
            "localhost:8080" => application.address.to_string(),
            "web=127.0.0.1:9000" => format!("web={outbound}"),
            argument => argument.to_owned(),
        });
        let arguments = Vec::from_iter(arguments);
        dev.start_in_background(&Vec::from_iter(arguments.iter().map(String::as_str)), &format!("proxy-{number}"))
    };
    let _proxies: Vec<_> = dev.lines("carrack proxy").iter().enumerate().map(start).collect();

    let name = wait::until("a connection through the suggested proxies", || {
        read_name(outbound).map_err(|error| format!("{error}\n{}\n{}", dev.read("proxy-0"), dev.read("proxy-1")))
    });
    assert_eq!(name, "mine");

    wait::until("the demo's own instance to be deregistered", || {
        let addresses = dev.carrack(&["service", "list", "web", "--field", "MeshAddress"]);
        wait::holds(addresses.trim() == inbound.to_string(), || addresses)
    });
}

#[test]
fn the_suggested_commands_work_and_a_restart_keeps_changes() {
    let directory = TempDir::with_prefix("it's a ").expect("failed to create a temporary directory");
    let offset = free_offset(&PORTS);
    let dev = Dev::start(directory.path(), offset);
    expect_startup_summary(&dev.output());

    let rules = dev.carrack(&["acl", "binding-rule", "list", "--field", "ID"]);
    assert_eq!(rules.trim(), "", "the demo left binding rules, which would affect the user's programs");

    // Skip the suggested `ca rotate`, which has its own test. The shell's `PATH` does not include the carrack binary.
    let commands = [dev.lines("source "), dev.lines("carrack ")].concat();
    let lines = commands.into_iter().filter(|line| !line.contains(" ca rotate ") && !line.ends_with('&'));
    let script = Vec::from_iter(lines).join("\n");
    let shell = |script: &str| Carrack::of(Path::new("bash"), ["-e", "-c", script]).run().expect_output();
    let printed = shell(&script);
    assert!(printed.contains("Trust domain") && printed.contains("api => web: allowed"), "{printed}");

    expect_suggested_proxies_to_connect(&dev);

    let source = &dev.lines("source ")[0];
    wait::until("`carrack edges` to list the connection from api to web", || {
        let edges = shell(&format!("{source}\ncarrack edges web"));
        wait::holds(edges.contains("api     web"), || edges.clone())
    });

    let link = dev
        .output()
        .split_whitespace()
        .find(|word| word.contains("/ui/link?"))
        .expect("the output has no web UI link")
        .to_owned();
    let (address, path) = link.trim_start_matches("http://").split_once('/').expect("the link has no path");
    let followed =
        Http::new(address.parse().expect("failed to parse the link's address")).send("GET", &format!("/{path}"), None);
    assert!(followed.expect("the HTTP request failed").header("set-cookie").is_some());

    let second = |arguments: &[&str]| {
        Carrack::new([&["dev", "--port-offset", &offset.to_string()], arguments].concat()).run().errors
    };
    assert!(second(&[]).contains("pass --port-offset"));
    assert!(second(&["--data-dir", &dev.path("data").display().to_string()]).contains("is using"));

    // Restarting `carrack dev` keeps the user's changes, even on other ports. No server or agent has to join again.
    for command in ["intention create --deny api web", "intention create --allow web api", "ca halt"] {
        dev.carrack(&Vec::from_iter(command.split(' ')));
    }
    assert!(dev.stop(), "`carrack dev` did not exit successfully");

    let restarted = Dev::start(directory.path(), free_offset(&PORTS));
    assert!(restarted.carrack(&["intention", "explain", "api", "web"]).contains("api => web: denied"));
    restarted.carrack(&["ca", "unhalt"]);
    wait::until("a healthy status", || {
        let command = format!("{}\ncarrack status --quiet", restarted.lines("source ")[0]);
        Carrack::of(Path::new("bash"), ["-e", "-c", &command]).run().output_or_reason()
    });
    assert!(!restarted.read("errors").contains("joining"), "{}", restarted.read("errors"));
    assert!(restarted.stop(), "`carrack dev` did not exit successfully");
}

#[test]
fn a_first_start_that_failed_is_repeated() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let offset = free_offset(&PORTS);
    let busy = std::net::TcpListener::bind(("127.0.0.1", 9300 + offset)).expect("failed to bind a local port");
    let data = directory.path().join("data").display().to_string();

    let failed =
        Carrack::new(["dev", "--servers", "1", "--data-dir", &data, "--port-offset", &offset.to_string()]).run();
    assert!(failed.errors.contains("a port of server dc2/a is in use"), "{failed:?}");

    drop(busy);
    expect_startup_summary(&Dev::start(directory.path(), free_offset(&PORTS)).output());
}

#[test]
fn the_servers_read_their_raft_timing_from_the_environment() {
    // Without the busy port, a `carrack dev` that ignores the variable would never exit.
    let offset = free_offset(&PORTS);
    let _busy = std::net::TcpListener::bind(("127.0.0.1", 9300 + offset)).expect("failed to bind a local port");

    let dev = Carrack::new(["dev", "--servers", "1", "--port-offset", &offset.to_string()]);
    let failed = dev.env("CARRACK_RAFT_HEARTBEAT_INTERVAL", "soon").run();

    assert!(failed.errors.contains("`soon` is not a duration"), "{failed:?}");
}

/// Parses the numbers of successful and failed handshakes from an output line.
fn handshake_counts(line: &str) -> Option<(u64, u64)> {
    let (_, counts) = line.split_once("handshakes: ")?;
    let number = |end: &str| {
        let text = counts.split_once(end)?.0.rsplit(' ').next()?;
        text.replace(',', "").parse().ok()
    };
    Some((number(" succeeded")?, number(" failed")?))
}

#[test]
fn a_rotation_is_shown_live_with_its_handshakes_and_none_fails() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let offset = free_offset(&PORTS);
    let dev = Dev::start(directory.path(), offset);

    let line = dev.lines("carrack ca rotate")[0].clone();
    let mut arguments: Vec<&str> = line.split_whitespace().skip(1).collect();
    assert_eq!(arguments, ["ca", "rotate", "--watch"]);
    arguments.extend(["--pause-before", "activate", "--key-type", "ec-p384"]);
    let live = || dev.output().split_once("Ctrl-C stops it.\n").map(|(_, live)| live.to_owned()).unwrap_or_default();
    assert_eq!(live(), "", "expected no progress output before the rotation");

    let mut watching = dev.start_in_background(&arguments, "watched");
    wait::until("the rotation to be shown as paused, with handshakes", || {
        let is_paused = |line: &str| line.starts_with("rotation ") && line.contains(": paused: ");
        let has_handshakes = |line: &str| handshake_counts(line).is_some_and(|(succeeded, _)| succeeded > 0);
        let live = live();
        wait::holds(live.lines().any(|line| is_paused(line) && has_handshakes(line)), || {
            format!("{live}\n{}", dev.read("errors"))
        })
    });

    dev.carrack(&["ca", "resume"]);
    let status = wait::until("`ca rotate --watch` to exit", || {
        let exit_status = watching.0.try_wait().expect("failed to poll the child process");
        exit_status.ok_or_else(|| format!("{}\n{}", dev.read("watched"), live()))
    });

    let watched = dev.read("watched");
    assert!(status.success(), "{watched}");
    let summary = watched.lines().last().expect("the output has no summary line");
    assert!(summary.starts_with("handshakes: "), "{watched}");
    assert!(handshake_counts(summary).is_some_and(|(succeeded, failed)| succeeded > 0 && failed == 0), "{watched}");
    assert!(watched.lines().any(|line| line.starts_with("rotation ") && line.contains(" finished: all ")), "{watched}");

    let progress = wait::until("the end of the rotation to be shown", || {
        let live = live();
        let is_finished = live.lines().any(|line| line.starts_with("rotation ") && line.contains(" finished: all "));
        wait::holds(is_finished, || live.clone())?;
        Ok(live)
    });
    let counts: Vec<(u64, u64)> = progress.lines().filter_map(handshake_counts).collect();
    assert!(counts.iter().all(|(_, failed)| *failed == 0), "{progress}");
    assert!(counts.is_sorted() && counts.last().is_some_and(|(succeeded, _)| *succeeded > 0), "{progress}");
    assert!(dev.stop(), "`carrack dev` did not exit successfully");
}
