//! Measures `carrack gateway` and HAProxy as SNI routers. Each connection starts with a real ClientHello, but neither
//! end completes the handshake, because the cost of TLS at the ends would hide the router's.

use std::{
    fs,
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::Context;
use carrack_tests::{
    ports::free_address,
    program,
    proxy::{Proxy, client_hello},
    wait,
};
use comfy_table::Table;
use serde::Serialize;

use super::{Killed, ProxyArguments, Sink, seconds};
use crate::process::usage;

const SINK_NAME: &str = "sink.default.dc1.internal.example.org";
const RESPONDER_NAME: &str = "responder.default.dc1.internal.example.org";
/// The position of the random bytes in a ClientHello: after the record header, the message header and the version.
const RANDOM_OFFSET: usize = 11;
/// Number of clients that open connections concurrently.
const CLIENTS: u32 = 16;

#[derive(Serialize)]
pub(super) struct GatewayRound {
    router: &'static str,
    megabytes_per_second: f64,
    cpu_seconds_per_gigabyte: f64,
    connections_per_second: f64,
    cpu_microseconds_per_connection: f64,
}

pub(super) fn measure(directory: &Path, arguments: &ProxyArguments) -> anyhow::Result<Vec<GatewayRound>> {
    let sink = Sink::start(b"x")?;
    let responder = start_responder()?;
    let to_sink = sink.address;
    let routes = directory.join("routes.toml");
    let [own, other] = [(); 2].map(|()| free_address());
    fs::write(&routes, format!("[routes]\n'{SINK_NAME}' = '{to_sink}'\n'{RESPONDER_NAME}' = '{responder}'"))?;
    let gateway = Proxy::start_gateway(own, &routes, &[]);

    let configuration = directory.join("sni.cfg");
    let text = format!(
        "defaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\nfrontend in\n bind {other}\n \
         tcp-request inspect-delay 5s\n tcp-request content accept if {{ req.ssl_hello_type 1 }}\n \
         use_backend sink if {{ req.ssl_sni -i {SINK_NAME} }}\n use_backend responder if {{ req.ssl_sni -i {RESPONDER_NAME} }}\n\
         backend sink\n server s {to_sink}\nbackend responder\n server s {responder}\n"
    );
    fs::write(&configuration, text)?;
    let haproxy = if !arguments.no_peers && program::on_path("haproxy").is_some() {
        Some(Killed(Command::new("haproxy").arg("-f").arg(&configuration).stdout(Stdio::null()).spawn()?))
    } else {
        None
    };

    let mut routers = vec![("carrack gateway", own, gateway.process_id())];
    if let Some(Killed(process)) = &haproxy {
        wait::until("HAProxy to listen", || TcpStream::connect(other).map_err(|error| error.to_string()));
        routers.push(("HAProxy", other, process.id()));
    }

    let mut rounds = Vec::new();
    for &(router, address, process) in routers.iter().cycle().take(routers.len() * arguments.repeat) {
        let started = usage(process)?.cpu_seconds;
        let megabytes = sink.fill(address, &|| client_hello(SINK_NAME), arguments)?;
        let filled = usage(process)?.cpu_seconds;
        let connections = open_connections(address, arguments)?;
        rounds.push(GatewayRound {
            router,
            megabytes_per_second: megabytes / seconds(arguments),
            cpu_seconds_per_gigabyte: (filled - started) * 1000.0 / megabytes,
            connections_per_second: connections / seconds(arguments),
            cpu_microseconds_per_connection: (usage(process)?.cpu_seconds - filled) * 1e6 / connections,
        });
    }
    Ok(rounds)
}

/// Starts a server that responds to a ClientHello with one byte, and closes the connection.
fn start_responder() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let hello_bytes = client_hello(RESPONDER_NAME).len();
    for _ in 0..CLIENTS {
        let listener = listener.try_clone()?;
        thread::spawn(move || {
            let mut hello = vec![0; hello_bytes];
            for mut stream in listener.incoming().flatten() {
                // The client reports a connection without a response.
                let _ = stream.read_exact(&mut hello).and_then(|()| stream.write_all(b"x"));
            }
        });
    }
    listener.local_addr()
}

/// Opens connections for one round, and returns their number.
fn open_connections(address: SocketAddr, arguments: &ProxyArguments) -> anyhow::Result<f64> {
    let deadline = wait::now() + Duration::from_secs(arguments.seconds);
    let client = move || -> anyhow::Result<u32> {
        let mut hello = client_hello(RESPONDER_NAME);
        let mut count = 0_u32;
        while wait::now() < deadline {
            count += 1;
            hello[RANDOM_OFFSET..][..4].copy_from_slice(&count.to_be_bytes());
            let mut stream = TcpStream::connect(address)?;
            let mut response = Vec::new();
            stream.write_all(&hello)?;
            stream.read_to_end(&mut response)?;
            anyhow::ensure!(response == b"x", "a connection through {address} got no response");
        }
        Ok(count)
    };

    let clients: Vec<_> = (0..CLIENTS).map(|_| thread::spawn(client)).collect();
    clients.into_iter().map(|client| Ok(f64::from(client.join().ok().context("a client has panicked")??))).sum()
}

pub(super) fn table(rounds: &[GatewayRound]) -> Table {
    let mut table = Table::new();
    table.set_header(["SNI router", "MB/s", "CPU s/GB", "connections/s", "CPU µs/connection"]);
    for round in rounds {
        table.add_row([
            round.router.to_owned(),
            format!("{:.0}", round.megabytes_per_second),
            format!("{:.2}", round.cpu_seconds_per_gigabyte),
            format!("{:.0}", round.connections_per_second),
            format!("{:.0}", round.cpu_microseconds_per_connection),
        ]);
    }
    table
}
