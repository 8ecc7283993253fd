//! `carrack diagnose` and the live traffic, with real agents and proxies.

mod datacenters;
mod faults;
mod live_traffic;
mod permissions;

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use carrack_tests::{
    command::CommandResult,
    discovery::{Caller, Datacenter, Host},
    ports::free_address,
    proxy::Proxy,
    wait,
};
use serde_json::Value;

const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `carrack diagnose` with one token.
struct Diagnoser<'a> {
    datacenter: &'a Datacenter,
    token: &'a str,
    arguments: &'a str,
}

impl<'a> Diagnoser<'a> {
    fn new(datacenter: &'a Datacenter, arguments: &'a str) -> Self {
        Self { datacenter, token: &datacenter.cluster.token, arguments }
    }

    fn run(&self, flags: &[&str]) -> CommandResult {
        let arguments = Vec::from_iter(["diagnose"].into_iter().chain(self.arguments.split(' ')));
        self.datacenter.cluster.any().carrack(self.token, &[&arguments, flags].concat())
    }

    /// Waits until the command exits with `exit_code`, and its first line has each phrase. Returns the JSON form.
    #[track_caller]
    fn wait_for(&self, exit_code: i32, code: Option<&str>, phrases: &[&str]) -> Value {
        wait::until(&format!("the diagnosis of {} to be {code:?}", self.arguments), || {
            let text = self.run(&[]);
            let first_line = text.output.lines().next().unwrap_or_default();
            let has_phrases = phrases.iter().all(|phrase| first_line.contains(phrase));
            wait::holds(text.code == Some(exit_code) && has_phrases, || format!("{}{}", text.output, text.errors))?;

            let json = self.run(&["--format", "json"]);
            let diagnosis: Value = serde_json::from_str(&json.output).map_err(|error| error.to_string())?;
            wait::holds(json.code == text.code && diagnosis["Cause"]["Code"].as_str() == code, || json.output)?;
            Ok(diagnosis)
        })
    }

    #[track_caller]
    fn wait_for_fault(&self, code: &str, phrases: &[&str]) -> Value {
        self.wait_for(3, Some(code), phrases)
    }

    #[track_caller]
    fn wait_until_passed(&self) -> Value {
        self.wait_for(0, None, &["every step has passed"])
    }

    /// Runs the command that a diagnosis has suggested.
    #[track_caller]
    fn repair(&self, diagnosis: &Value) {
        let command = diagnosis["Cause"]["Command"].as_str().expect("the cause has no command");
        self.datacenter.run(command.strip_prefix("carrack ").expect("the command is not one of carrack's"));
    }
}

fn step_status<'a>(diagnosis: &'a Value, name: &str) -> &'a str {
    let steps = diagnosis["Steps"].as_array().expect("the diagnosis has no steps");
    steps.iter().find(|step| step["Name"] == name).and_then(|step| step["Status"].as_str()).unwrap_or_default()
}

#[track_caller]
fn wait_until_calls_fail(caller: &Caller) {
    wait::until("a connection to fail", || wait::holds(caller.call().is_err(), || "it succeeded".into()));
}

/// An HTTP server behind a registered proxy of `web`. It responds to `/STATUS` with that status, to `/cut` with a part
/// of a body, and never to `/hang`.
struct HttpInstance {
    _proxy: Proxy,
    port: u16,
}

impl HttpInstance {
    fn start(host: &Host, is_declared: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a loopback port");
        let address = listener.local_addr().expect("the listener has no address");
        thread::spawn(move || {
            let mut unanswered = Vec::new();
            for stream in listener.incoming().flatten() {
                if !respond(&stream) {
                    unanswered.push(stream);
                }
            }
        });

        let declaration = if is_declared { format!("--http-port {}", address.port()) } else { String::new() };
        let flags = format!("--listen {} --to {address} --register {declaration}", free_address());
        Self { _proxy: host.start_proxy("web", &flags), port: address.port() }
    }
}

/// Returns whether the connection can be closed.
fn respond(mut stream: &TcpStream) -> bool {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let (status, length) = match head.first().and_then(|line| line.split(' ').nth(1)?.strip_prefix('/')) {
        None => return true,
        Some("hang") => return false,
        Some("cut") => ("200", 100),
        Some(status) => (status, 0),
    };

    // The client reports a missing response.
    let _ = write!(stream, "HTTP/1.1 {status} Status\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n");
    true
}

/// Returns the status of the response, or `None` if the connection fails.
fn get(address: SocketAddr, path: &str) -> Option<u16> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").as_bytes()).ok()?;

    let status_line = BufReader::new(stream).lines().next()?.ok()?;
    status_line.split(' ').nth(1)?.parse().ok()
}

#[track_caller]
fn wait_for_status(caller: &Caller, path: &str, expected: Option<u16>) {
    wait::until(&format!("{path} to return {expected:?}"), || {
        let status = get(caller.address, path);
        wait::holds(status == expected, || format!("{status:?}\n{}", caller.proxy.log()))
    });
}
