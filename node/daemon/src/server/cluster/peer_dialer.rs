//! Connects to the other servers of this datacenter wherever they may be: at the recorded address, and at once where each is said to be
//! since. The one that proves to be the dialled server is taken.

use std::{io, sync::Arc};

use carrack_authority::id::NodeId;
use carrack_base::tls::dialer::ServerDialer;
use carrack_raft::ports::{BoxedStream, Dialer};
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt},
    stream::FuturesUnordered,
};

use super::peers::Peers;

/// See the module.
pub struct PeerDialer {
    pub dialer: ServerDialer,
    pub peers: Arc<Peers>,
}

impl Dialer for PeerDialer {
    fn dial(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let peers = self.peers.clone();
        let recorded = self.dialer.dial(node, address).inspect(move |ended| peers.dialled(node, ended)).boxed();
        let said = self.peers.said_of(node).into_iter().filter(|place| place.raft != address);
        let said: Vec<_> = said.map(|place| self.dialer.dial(node, &place.raft)).collect();
        if said.is_empty() {
            return recorded;
        }
        async move {
            let mut dialing: FuturesUnordered<_> = std::iter::once(recorded).chain(said).collect();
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
