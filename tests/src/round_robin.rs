//! An HTTP load balancer that sends each request to the next server, even within one connection.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use hyper::{Request, Response, body::Incoming, client, server, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use crate::{http::runtime, server::Server};

/// A proxy for the servers' plain HTTP listeners. It keeps the `Host` header, and stops listening on drop.
pub struct RoundRobinProxy {
    /// The loopback address of the listener.
    pub address: SocketAddr,
    listener: JoinHandle<()>,
}

impl RoundRobinProxy {
    /// Starts the proxy on a free loopback port.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub fn start(servers: &[Server]) -> Self {
        let socket = runtime().block_on(TcpListener::bind("127.0.0.1:0")).expect("failed to bind a loopback port");
        let address = socket.local_addr().expect("the listener has no address");

        let addresses = servers.iter().map(|server| server.http).collect();
        let backends = Arc::new(Backends { addresses, request_count: AtomicUsize::new(0) });

        Self { address, listener: runtime().spawn(listen(socket, backends)) }
    }
}

impl Drop for RoundRobinProxy {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

struct Backends {
    addresses: Vec<SocketAddr>,
    request_count: AtomicUsize,
}

impl Backends {
    fn next_address(&self) -> SocketAddr {
        self.addresses[self.request_count.fetch_add(1, Ordering::Relaxed) % self.addresses.len()]
    }
}

async fn listen(socket: TcpListener, backends: Arc<Backends>) {
    while let Ok((stream, _)) = socket.accept().await {
        let backends = backends.clone();
        let service = service_fn(move |request| forward(request, backends.next_address()));

        // An error closes the connection, which the client reports.
        tokio::spawn(server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn forward(request: Request<Incoming>, backend: SocketAddr) -> anyhow::Result<Response<Incoming>> {
    let stream = TokioIo::new(TcpStream::connect(backend).await?);
    let (mut sender, connection) = client::conn::http1::handshake(stream).await?;
    tokio::spawn(connection);

    Ok(sender.send_request(request).await?)
}
