//! Connects to another server of this datacenter by dialing its recorded address and all of its learned addresses
//! concurrently. The first connection that authenticates as that server is used.

use std::{io, sync::Arc};

use carrack_authority::id::NodeId;
use carrack_base::tls::dialer::ServerDialer;
use carrack_ports::BoxedStream;
use carrack_raft::ports::Dialer;
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt},
    stream::FuturesUnordered,
};

use super::peers::Peers;

/// A Raft dialer that tries a peer's recorded and learned addresses.
pub struct PeerDialer {
    pub dialer: ServerDialer,
    pub peers: Arc<Peers>,
}

impl PeerDialer {
    fn dial_address(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let dialer = self.dialer.clone();
        let address = address.to_owned();
        Box::pin(async move { Ok(Box::new(dialer.connect(node, &address).await?) as BoxedStream) })
    }
}

impl Dialer for PeerDialer {
    fn dial(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let peers = self.peers.clone();
        let recorded =
            self.dial_address(node, address).inspect(move |result| peers.record_dial_result(node, result)).boxed();

        let learned = self.peers.learned_addresses(node).into_iter().filter(|addresses| addresses.raft != address);
        let learned: Vec<_> = learned.map(|addresses| self.dial_address(node, &addresses.raft)).collect();
        if learned.is_empty() {
            return recorded;
        }

        async move {
            let mut dialing: FuturesUnordered<_> = std::iter::once(recorded).chain(learned).collect();
            let mut failure = io::Error::from(io::ErrorKind::NotConnected);
            while let Some(dialled) = dialing.next().await {
                match dialled {
                    Ok(stream) => return Ok(stream),
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        }
        .boxed()
    }
}
