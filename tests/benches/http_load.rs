//! A closed-loop HTTP/1.1 client with low overhead. Requests are pre-encoded, connections stay open, and only the
//! status and the length of a response are parsed. All clients share one thread.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, bail, ensure};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
    time::Instant,
};

use crate::latencies::Latencies;

/// The blank line that terminates the response headers.
const HEAD_END: &[u8] = b"\r\n\r\n";
/// The last chunk of a chunked body. JSON cannot contain these bytes.
const LAST_CHUNK: &[u8] = b"\r\n0\r\n\r\n";
/// The size of the read buffer.
const READ_BYTES: usize = 16 * 1024;

/// A keep-alive connection with its read buffer.
pub(crate) struct Connection {
    stream: TcpStream,
    read: Vec<u8>,
}

/// The results of one round of load.
pub(crate) struct Round {
    /// The number of concurrent clients.
    pub(crate) clients: usize,
    /// The duration of the round.
    pub(crate) seconds: f64,
    /// The latency of each response with status 200.
    pub(crate) latencies: Latencies,
    /// The start time and latency of each request that got status 200.
    pub(crate) samples: Vec<(Instant, Duration)>,
    /// The number of responses with a status other than 200, and the first such response.
    pub(crate) refused: (usize, Option<String>),
}

impl Round {
    /// Returns the successful responses per second.
    pub(crate) fn rate(&self) -> f64 {
        self.latencies.rate(self.seconds)
    }

    /// Fails if any request was refused.
    pub(crate) fn require_success(self) -> anyhow::Result<Self> {
        match &self.refused {
            (count, Some(first)) => bail!("{count} requests failed; the first response was: {first}"),
            (_, None) => Ok(self),
        }
    }
}

/// Encodes a request that carries its token in `X-Consul-Token`.
pub(crate) fn request(method: &str, path: &str, token: &str, body: &str) -> Vec<u8> {
    request_with_header(method, path, ("X-Consul-Token", token), body)
}

/// Encodes a request that carries its token in the given header.
pub(crate) fn request_with_header(method: &str, path: &str, (header, token): (&str, &str), body: &str) -> Vec<u8> {
    let length = body.len();
    let token = if token.is_empty() { String::new() } else { format!("{header}: {token}\r\n") };
    format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{token}Content-Length: {length}\r\n\r\n{body}").into_bytes()
}

impl Connection {
    /// Opens a TCP connection with `TCP_NODELAY`.
    pub(crate) async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await.with_context(|| address.to_string())?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, read: Vec::with_capacity(READ_BYTES) })
    }

    /// Sends a request, and returns the status and the body of the response.
    pub(crate) async fn send(&mut self, request: &[u8]) -> anyhow::Result<(u16, &[u8])> {
        self.write(request).await?;
        self.read_response().await
    }

    /// Sends a request without reading the response.
    pub(crate) async fn write(&mut self, request: &[u8]) -> anyhow::Result<()> {
        self.stream.write_all(request).await.context("a request could not be sent")
    }

    /// Reads the next response. A chunked body is returned with its framing.
    pub(crate) async fn read_response(&mut self) -> anyhow::Result<(u16, &[u8])> {
        self.read.clear();
        let head = loop {
            self.read_more().await?;
            let found = self.read.windows(HEAD_END.len()).position(|window| window == HEAD_END);
            if let Some(end) = found {
                break end + HEAD_END.len();
            }
        };

        let (status, length) = read_head(&self.read[..head])?;
        while length.map_or_else(|| !self.read.ends_with(LAST_CHUNK), |length| self.read.len() < head + length) {
            self.read_more().await?;
        }
        Ok((status, &self.read[head..]))
    }

    async fn read_more(&mut self) -> anyhow::Result<()> {
        self.read.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.read).await.context("cannot read a response")? {
            0 => bail!("the server closed a connection"),
            _ => Ok(()),
        }
    }
}

/// Returns the status and the body length of a response. A chunked body has no length.
fn read_head(head: &[u8]) -> anyhow::Result<(u16, Option<usize>)> {
    let head = std::str::from_utf8(head).context("the response headers are not valid UTF-8")?;
    let mut lines = head.split("\r\n");
    let status =
        lines.next().and_then(|line| line.split(' ').nth(1)).context("the response has no status code")?.parse()?;

    let length = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().ok()).flatten()
    });
    ensure!(length.is_some() || head.contains("chunked"), "a response has neither a length nor a chunked body");
    Ok((status, length))
}

/// Runs `clients` clients for `length`, spread over `addresses`. Each has one connection and sends one request at a
/// time. `encode` builds a request from the client's index and the request's sequence number.
pub(crate) async fn round(
    addresses: &[SocketAddr],
    clients: usize,
    length: Duration,
    encode: impl Fn(usize, usize) -> Vec<u8> + Clone + Send + 'static,
) -> anyhow::Result<Round> {
    let mut connections = Vec::new();
    for address in addresses.iter().cycle().take(clients) {
        connections.push(Connection::open(*address).await?);
    }

    let started_at = Instant::now();
    let end = started_at + length;
    let mut running = JoinSet::new();
    for (client, connection) in connections.into_iter().enumerate() {
        let encode = encode.clone();
        running.spawn(run(connection, end, move |number| encode(client, number)));
    }

    let mut samples = Vec::new();
    let mut refused = (0, None);
    while let Some(client) = running.join_next().await {
        let (client_samples, (count, first)) = client??;
        samples.extend(client_samples);
        refused = (refused.0 + count, refused.1.or(first));
    }

    let seconds = started_at.elapsed().as_secs_f64();
    let latencies = Latencies::new(samples.iter().map(|(_, latency)| *latency).collect());
    Ok(Round { clients, seconds, latencies, samples, refused })
}

type ClientResults = (Vec<(Instant, Duration)>, (usize, Option<String>));

async fn run(
    mut connection: Connection,
    end: Instant,
    encode: impl Fn(usize) -> Vec<u8>,
) -> anyhow::Result<ClientResults> {
    let mut latencies = Vec::new();
    let mut refused = (0, None);
    for number in 0.. {
        let request = encode(number);
        let started_at = Instant::now();
        if started_at >= end {
            break;
        }

        match connection.send(&request).await? {
            (200, _) => latencies.push((started_at, started_at.elapsed())),
            (status, body) => {
                refused.0 += 1;
                refused.1.get_or_insert_with(|| format!("{status} {}", String::from_utf8_lossy(body)));
            }
        }
    }
    Ok((latencies, refused))
}

/// Creates a single-threaded runtime, so that the load generator uses at most one core.
pub(crate) fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}
