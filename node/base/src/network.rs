//! Abstraction over the transport below TLS. Production uses TCP, and the simulator uses a simulated network.

pub mod relay;

use std::{io, net::SocketAddr};

use carrack_ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt};
use tokio::net::{TcpListener, TcpStream};

use crate::log::debug;

/// Opens outgoing connections and listeners.
pub trait Network: Send + Sync {
    /// Listens on a local address.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listen>>>;

    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<BoxedStream>>;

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
        async move { Ok(Box::new(TcpListener::bind(address).await?) as Box<dyn Listen>) }.boxed()
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let address = address.to_owned();
        async move {
            let stream = TcpStream::connect(address).await?;
            enable_nodelay(&stream);
            Ok(Box::new(stream) as BoxedStream)
        }
        .boxed()
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let address = address.to_owned();
        async move { Ok(tokio::net::lookup_host(address).await?.collect()) }.boxed()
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

/// Sets `TCP_NODELAY`. With Nagle's algorithm, a small request would wait for the ACK of the previous one.
fn enable_nodelay(stream: &TcpStream) {
    if let Err(error) = stream.set_nodelay(true) {
        debug!(%error, "cannot set TCP_NODELAY; the connection works, but may have higher latency");
    }
}
