//! Opens a listener, and accepts its connections.

use std::{io, net::SocketAddr};

use carrack_base::{
    network::{Listen, Network},
    telemetry::labels::Port,
    tls::{acceptor::Acceptor, connection::Connection},
};
use carrack_ports::BoxedStream;
use tokio::{sync::mpsc, task::JoinSet};
use tokio_stream::wrappers::ReceiverStream;

/// The maximum number of accepted connections that wait to be served. The queue absorbs a burst while the server is
/// busy.
pub const ACCEPT_QUEUE_MAX: usize = 64;

/// A listener cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} for {port}: set `listen.{port}` to another address, or stop the process that is \
     using the address"
)]
pub struct ListenError {
    pub port: Port,
    pub address: SocketAddr,
    pub source: io::Error,
}

pub type AcceptedConnections = ReceiverStream<io::Result<Connection<BoxedStream>>>;

pub async fn bind(network: &dyn Network, port: Port, address: SocketAddr) -> Result<Box<dyn Listen>, ListenError> {
    network.listen(address).await.map_err(|source| ListenError { port, address, source })
}

pub async fn bind_optional(
    network: &dyn Network,
    port: Port,
    address: Option<SocketAddr>,
) -> Result<Option<Box<dyn Listen>>, ListenError> {
    match address {
        Some(address) => bind(network, port, address).await.map(Some),
        None => Ok(None),
    }
}

/// Spawns the acceptor and returns its stream of connections. The acceptor exits when the stream is dropped.
pub fn accept(acceptor: Acceptor, listener: Box<dyn Listen>, tasks: &mut JoinSet<()>) -> AcceptedConnections {
    let (accepted, connections) = mpsc::channel(ACCEPT_QUEUE_MAX);
    tasks.spawn(acceptor.run(listener, accepted));
    ReceiverStream::new(connections)
}
