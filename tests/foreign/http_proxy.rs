//! `carrack proxy --http-port` between real clients and real servers. This file has the fixtures.

mod clients;
mod comparison;
mod forwarded;
mod pools;

use std::{
    io::Write,
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use carrack_tests::{
    discovery::{Datacenter, Host},
    http::Http,
    ports::free_address,
    proxy::Proxy,
    wait,
};
use serde_json::Value;

use crate::identities::Killed;

/// A datacenter with one host, on which the current user has the identities `api` and `web`.
struct Mesh {
    datacenter: Datacenter,
    host: Host,
}

/// The proxy of `web`, and the address at which `api` reaches it.
struct Route {
    upstream: SocketAddr,
    web: Proxy,
    _api: Proxy,
}

impl Mesh {
    fn form() -> Self {
        let datacenter = Datacenter::form();
        let host = datacenter.add_host("n1", &["api", "web"]);
        Self { datacenter, host }
    }

    /// Replaces the intention from `api` to `web`.
    #[track_caller]
    fn set_rules(&self, permissions: &Value) {
        let file = self.host.directory.path().join("rules.json");
        std::fs::write(&file, permissions.to_string()).expect("failed to write the rules");

        self.datacenter.run(&format!("intention create --permissions {} api web", file.display()));
    }

    fn route_to(&self, application: SocketAddr) -> Route {
        let (web, inbound) = self.start_web(application, "");
        let (api, upstream) = self.start_api(inbound);
        Route { upstream, web, _api: api }
    }

    fn start_web(&self, application: SocketAddr, flags: &str) -> (Proxy, SocketAddr) {
        let inbound = free_address();
        let flags = format!("--listen {inbound} --to {application} --http-port {} {flags}", application.port());
        (self.host.start_proxy("web", &flags), inbound)
    }

    fn start_api(&self, inbound: SocketAddr) -> (Proxy, SocketAddr) {
        let upstream = free_address();
        (self.host.start_proxy("api", &format!("--upstream web={upstream}@{inbound}")), upstream)
    }
}

/// A running server.
struct Application {
    address: SocketAddr,
    _process: Killed,
}

impl Application {
    #[track_caller]
    fn start(command: &mut Command, address: SocketAddr) -> Self {
        let process = Killed(command.stdout(Stdio::null()).spawn().expect("failed to start the application"));
        wait::until("the application to listen", || TcpStream::connect(address).map_err(|error| error.to_string()));
        Self { address, _process: process }
    }

    #[track_caller]
    fn start_node(name: &str) -> Self {
        let address = free_address();
        Self::start(Command::new("node").arg(source("server.js")).args([&address.port().to_string(), name]), address)
    }
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("foreign/http_proxy").join(name)
}

#[track_caller]
fn wait_for_status(upstream: SocketAddr, target: &str, expected: u16) {
    wait::until(&format!("{target} to get the status {expected}"), || {
        let response = Http::new(upstream).send("GET", target, None)?;
        wait::holds(response.status == expected, || format!("{} {}", response.status, response.body))
    });
}

/// Sends exactly these bytes on a new connection.
#[track_caller]
fn send(upstream: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(upstream).expect("failed to connect to the proxy");
    stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT)).expect("failed to set the read timeout");
    stream.write_all(request.as_bytes()).expect("failed to send the request");
    stream
}
