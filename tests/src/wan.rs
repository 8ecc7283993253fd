//! Simulates the WAN between datacenters with a TCP proxy in front of each server's WAN port. The proxies add latency,
//! can be partitioned, and record the traffic.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

use crate::{http::runtime, ports::free_address};

/// Size of the read buffer.
const CHUNK_BYTES: usize = 16 * 1024;
/// Maximum number of chunks in flight per connection and direction. At intercontinental latency, this allows a few
/// hundred Mbit/s.
const CHUNKS_MAX: usize = 512;
/// Maximum amount of traffic to record. A typical test transfers a few hundred KiB.
const RECORDED_BYTES_MAX: usize = 64 << 20;

/// A handle to a simulated WAN. Clones share the same network.
#[derive(Clone)]
pub struct Wan(Arc<WanState>);

struct WanState {
    delay: watch::Sender<Duration>,
    is_cut: watch::Sender<bool>,
    recorded_traffic: Mutex<Vec<u8>>,
}

impl Wan {
    /// Creates a WAN with the given one-way delay.
    pub fn new(delay: Duration) -> Self {
        Self(Arc::new(WanState {
            delay: watch::Sender::new(delay),
            is_cut: watch::Sender::new(false),
            recorded_traffic: Mutex::default(),
        }))
    }

    /// Changes the one-way delay, also for open connections.
    pub fn set_delay(&self, delay: Duration) {
        self.0.delay.send_replace(delay);
    }

    /// Starts a proxy in front of `server`, and returns the proxy's address.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub fn proxy_for(&self, server: SocketAddr) -> SocketAddr {
        let state = self.0.clone();
        runtime().block_on(async move {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind a loopback port");
            let address = listener.local_addr().expect("the listener has no address");
            tokio::spawn(accept(state, listener, server));
            address
        })
    }

    /// Partitions the WAN: closes all connections and rejects new ones.
    pub fn cut(&self) {
        self.0.is_cut.send_replace(true);
    }

    /// Heals the partition, so that new connections succeed.
    pub fn heal(&self) {
        self.0.is_cut.send_replace(false);
    }

    /// Returns the traffic recorded so far, in both directions.
    pub fn recorded_traffic(&self) -> Vec<u8> {
        self.0.recorded_traffic.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Starts a relay that forwards its first connection to `server` and refuses all later ones. Returns its address.
///
/// # Panics
/// Panics if no port is free.
pub fn relay_one_connection(server: SocketAddr) -> SocketAddr {
    // A later listener could take an ephemeral port once this one has closed it.
    let address = free_address();
    let listener = runtime().block_on(TcpListener::bind(address)).expect("failed to bind a loopback port");

    runtime().spawn(async move {
        let (stream, _) = listener.accept().await.expect("failed to accept a connection");
        drop(listener);

        connect(&Wan::new(Duration::ZERO).0, stream, server).await;
    });
    address
}

async fn accept(state: Arc<WanState>, listener: TcpListener, server: SocketAddr) {
    while let Ok((stream, _)) = listener.accept().await {
        let state = state.clone();
        tokio::spawn(async move {
            let mut cut = state.is_cut.subscribe();
            tokio::select! {
                () = connect(&state, stream, server) => {}
                _ = cut.wait_for(|is_cut| *is_cut) => {}
            }
        });
    }
}

async fn connect(state: &WanState, stream: TcpStream, server: SocketAddr) {
    // The TCP handshake takes one round trip.
    let connected_at = Instant::now() + *state.delay.borrow() * 2;
    sleep_until(connected_at).await;

    // If the server is down, close the client's connection.
    let Ok(upstream) = TcpStream::connect(server).await else { return };
    // Nagle's algorithm would add its own delay. The call fails only if the peer has already closed the connection.
    let _ = (stream.set_nodelay(true), upstream.set_nodelay(true));

    let (from_client, to_client) = stream.into_split();
    let (from_server, to_server) = upstream.into_split();
    tokio::join!(forward(state, from_client, to_server), forward(state, from_server, to_client));
}

/// Forwards one direction of a connection. Each chunk is delayed independently, so delays do not accumulate.
async fn forward(state: &WanState, from: impl AsyncRead + Unpin, to: impl AsyncWrite + Unpin) {
    let (sender, in_flight) = mpsc::channel(CHUNKS_MAX);
    tokio::join!(send(state, from, sender), deliver(state, in_flight, to));
}

async fn send(state: &WanState, mut from: impl AsyncRead + Unpin, sender: mpsc::Sender<(Instant, Vec<u8>)>) {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match from.read(&mut chunk).await {
            Ok(0) | Err(_) => break,
            Ok(count) => {
                let arrives_at = Instant::now() + *state.delay.borrow();
                if sender.send((arrives_at, chunk[..count].to_vec())).await.is_err() {
                    break;
                }
            }
        }
    }
}

async fn deliver(state: &WanState, mut in_flight: mpsc::Receiver<(Instant, Vec<u8>)>, mut to: impl AsyncWrite + Unpin) {
    while let Some((arrives_at, chunk)) = in_flight.recv().await {
        sleep_until(arrives_at).await;

        {
            let mut recorded_traffic = state.recorded_traffic.lock().unwrap_or_else(PoisonError::into_inner);
            if recorded_traffic.len() + chunk.len() <= RECORDED_BYTES_MAX {
                recorded_traffic.extend_from_slice(&chunk);
            }
        }

        if to.write_all(&chunk).await.is_err() {
            break;
        }
    }

    // The peer may have closed the connection already.
    let _ = to.shutdown().await;
}
