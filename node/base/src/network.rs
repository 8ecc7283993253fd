//! Abstraction over the transport below TLS. Production uses TCP, and the simulator uses a simulated network.

pub mod http_client;
pub mod lookup;
pub mod race;

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

use carrack_ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use rustix::io::Errno;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::log::{debug, warn};

/// Maximum number of connections that wait to be accepted. Linux lowers it to `net.core.somaxconn`. With tokio's default
/// of 128, a burst of clients loses SYN packets, and each loss delays a client by a second or more.
const LISTEN_BACKLOG: u32 = 65_535;

/// Opens outgoing connections and listeners.
pub trait Network: Send + Sync {
    /// Listens on a local address.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listen>>>;

    /// Connects to any address of `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<BoxedStream>> {
        self.connect_with_local_address(address).map_ok(|(stream, _)| stream).boxed()
    }

    /// Connects to `host:port`, and also returns the address of the local end of the connection.
    fn connect_with_local_address(&self, address: &str) -> BoxFuture<'static, io::Result<(BoxedStream, SocketAddr)>>;

    /// Returns every address that `host:port` resolves to.
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;
}

/// A listening socket.
pub trait Listen: Send {
    /// Accepts the next connection, and returns it with the peer's address.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedStream, SocketAddr)>>;
}

/// The production network, which uses the operating system's TCP stack.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Network for Tcp {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        async move { Ok(Box::new(bind(address)?) as Box<dyn Listen>) }.boxed()
    }

    fn connect_with_local_address(&self, address: &str) -> BoxFuture<'static, io::Result<(BoxedStream, SocketAddr)>> {
        let address = address.to_owned();
        async move {
            let addresses = lookup::resolve(&address).await?;
            let stream = race::connect_to_any(&addresses, TcpStream::connect).await?;
            enable_nodelay(&stream);

            let local_address = stream.local_addr()?;
            Ok((Box::new(stream) as BoxedStream, local_address))
        }
        .boxed()
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let address = address.to_owned();
        async move { lookup::resolve(&address).await }.boxed()
    }
}

impl Listen for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedStream, SocketAddr)>> {
        async {
            let (stream, address) = Self::accept(self).await?;
            enable_nodelay(&stream);
            Ok((Box::new(stream) as BoxedStream, address))
        }
        .boxed()
    }
}

/// `[::]` also works on a kernel without IPv6, so one command line suits the pods of every cluster.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let lacks_ipv6 = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);

    match bind_exactly(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6(&error) => {
            warn!(%address, "this host does not support IPv6; listening only on IPv4");
            bind_exactly((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        result => result,
    }
}

fn bind_exactly(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // A restarted process must be able to bind while its earlier connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Sets `TCP_NODELAY`. With Nagle's algorithm, a small request would wait for the ACK of the previous one.
pub fn enable_nodelay(stream: &TcpStream) {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%error, "cannot set TCP_NODELAY; the connection works, but may have higher latency");
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_listener_queues_more_than_128_connections() {
        let listener = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();

        // A connection stays in the backlog after its client has closed it.
        for number in 0..300 {
            let connected = std::net::TcpStream::connect_timeout(&address, Duration::from_secs(20));
            assert!(connected.is_ok(), "connection {number}: {connected:?}");
        }
    }
}
