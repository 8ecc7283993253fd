//! Measures the memory of an idle connection, and the CPU time of a new connection and of an HTTP request. Each round
//! starts a new proxy, because an allocator keeps the memory of earlier rounds.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use anyhow::{Context, ensure};
use carrack_tests::wait;
use comfy_table::Table;
use serde::Serialize;

use super::{
    BLOCK_BYTES, ProxyArguments,
    sidecars::{Host, Sidecar, SidecarKind},
};
use crate::process::{memory, usage};

/// Each connection takes two files in each process, and the usual limit is 1,024.
const IDLE_CONNECTIONS: u32 = 400;
const SMALL_BODY_BYTES: usize = 100;
/// The time after which a proxy has released the buffers that it would release.
const SETTLE_TIME: Duration = Duration::from_secs(2);

#[derive(Serialize)]
pub(super) struct CostRound {
    proxy: &'static str,
    idle_connection_kib: f64,
    connection: CpuTime,
    request: CpuTime,
}

/// The CPU time of one operation.
#[derive(Serialize)]
struct CpuTime {
    proxy_microseconds: f64,
    agent_microseconds: f64,
}

pub(super) fn measure(host: &Host, arguments: &ProxyArguments) -> anyhow::Result<Vec<CostRound>> {
    let application = start_application()?;
    let kinds = Vec::from_iter(SidecarKind::selected(arguments));

    let mut rounds = Vec::new();
    for &kind in kinds.iter().cycle().take(kinds.len() * arguments.repeat) {
        let sidecar = host.start_sidecar(kind, application)?;
        let first_request = || Connection::open(sidecar.upstream)?.post(BLOCK_BYTES);
        wait::until("the first request", || first_request().map_err(|error| format!("{error:#}")));

        rounds.push(CostRound {
            proxy: kind.name(),
            idle_connection_kib: measure_idle_memory(&sidecar)?,
            connection: measure_cpu_time(host, &sidecar, false, arguments)?,
            request: measure_cpu_time(host, &sidecar, true, arguments)?,
        });
    }
    Ok(rounds)
}

/// Each connection first carries 64 KiB in both directions.
fn measure_idle_memory(sidecar: &Sidecar) -> anyhow::Result<f64> {
    let mib_before = memory(sidecar.process_id())?.resident_mib;

    let mut idle = Vec::new();
    for _ in 0..IDLE_CONNECTIONS {
        let mut connection = Connection::open(sidecar.upstream)?;
        connection.post(BLOCK_BYTES)?;
        idle.push(connection);
    }
    thread::sleep(SETTLE_TIME);

    Ok((memory(sidecar.process_id())?.resident_mib - mib_before) * 1024.0 / f64::from(IDLE_CONNECTIONS))
}

/// Sends small requests for one round, either on open connections or each on a new one.
fn measure_cpu_time(
    host: &Host,
    sidecar: &Sidecar,
    reuses_connections: bool,
    arguments: &ProxyArguments,
) -> anyhow::Result<CpuTime> {
    let cpu_seconds = |process| anyhow::Ok(usage(process)?.cpu_seconds);
    let (proxy, agent) = (sidecar.process_id(), host.agent.process_id());
    let (proxy_before, agent_before) = (cpu_seconds(proxy)?, cpu_seconds(agent)?);

    let upstream = sidecar.upstream;
    let deadline = wait::now() + Duration::from_secs(arguments.seconds);
    let client = move || -> anyhow::Result<u32> {
        let mut count = 0;
        while wait::now() < deadline {
            let mut connection = Connection::open(upstream)?;
            loop {
                connection.post(SMALL_BODY_BYTES)?;
                count += 1;
                if !reuses_connections || wait::now() >= deadline {
                    break;
                }
            }
        }
        Ok(count)
    };

    let mut requests = 0.0;
    for client in Vec::from_iter((0..arguments.connections).map(|_| thread::spawn(client))) {
        requests += f64::from(client.join().ok().context("a client has panicked")??);
    }
    Ok(CpuTime {
        proxy_microseconds: (cpu_seconds(proxy)? - proxy_before) * 1e6 / requests,
        agent_microseconds: (cpu_seconds(agent)? - agent_before) * 1e6 / requests,
    })
}

/// One end of an HTTP/1.1 connection.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    fn open(address: SocketAddr) -> io::Result<Self> {
        Self::new(TcpStream::connect(address)?)
    }

    fn post(&mut self, body_bytes: usize) -> anyhow::Result<()> {
        self.send("POST /v1/orders HTTP/1.1\r\nhost: web\r\naccept: */*\r\nuser-agent: bench", body_bytes)?;

        let (status_line, echoed_bytes) = self.receive()?;
        ensure!(status_line.contains(" 200 ") && echoed_bytes == body_bytes, "unexpected response: {status_line}");
        Ok(())
    }

    fn send(&mut self, head: &str, body_bytes: usize) -> io::Result<()> {
        let message = format!("{head}\r\ncontent-length: {body_bytes}\r\n\r\n{}", "x".repeat(body_bytes));
        self.0.get_mut().write_all(message.as_bytes())
    }

    /// Returns a message's first line, and the size of its body.
    fn receive(&mut self) -> anyhow::Result<(String, usize)> {
        let mut lines = self.0.by_ref().lines();
        let first_line = lines.next().context("the connection is closed")??;

        let mut body_bytes = 0;
        for line in lines {
            let line = line?;
            if line.is_empty() {
                break;
            }
            if let Some(length) = line.strip_prefix("content-length: ") {
                body_bytes = length.parse()?;
            }
        }

        self.0.read_exact(&mut vec![0; body_bytes])?;
        Ok((first_line, body_bytes))
    }
}

/// Starts an HTTP server whose responses are as large as the requests.
fn start_application() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let address = listener.local_addr()?;

    // The client reports a connection that fails.
    let serve = |stream| -> anyhow::Result<()> {
        let mut connection = Connection::new(stream)?;
        loop {
            let (_, body_bytes) = connection.receive()?;
            connection.send("HTTP/1.1 200 OK\r\ncontent-type: text/plain", body_bytes)?;
        }
    };
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(stream));
        }
    });
    Ok(address)
}

pub(super) fn table(rounds: &[CostRound]) -> Table {
    let describe = |time: &CpuTime| format!("{:.0} + {:.0}", time.proxy_microseconds, time.agent_microseconds);

    let mut table = Table::new();
    table.set_header([
        "proxy",
        "KiB/idle connection",
        "CPU µs/connection, proxy + agent",
        "CPU µs/request, proxy + agent",
    ]);
    for round in rounds {
        let memory = format!("{:.0}", round.idle_connection_kib);
        table.add_row([round.proxy.to_owned(), memory, describe(&round.connection), describe(&round.request)]);
    }
    table
}
