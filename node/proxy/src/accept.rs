//! The accept loop of the proxy's listeners and of the gateway.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use carrack_base::log;
use tokio::{
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};

use crate::network::{BoxedRelayStream, RelayListener};

/// Delay before retrying after an `accept` error.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Counts the open connections of one or more listeners. Each connection holds a receiver of the channel.
#[derive(Clone, Default)]
pub(super) struct ConnectionTracker(watch::Sender<()>);

impl ConnectionTracker {
    /// Waits until no connection is open, for at most `limit`.
    pub(super) async fn drain(&self, limit: Duration) {
        log::info!(connections = self.0.receiver_count(), "waiting for the open connections to close");

        if timeout(limit, self.0.closed()).await.is_err() {
            log::info!(connections = self.0.receiver_count(), "resetting the connections that are still open");
        }
    }
}

/// Serves each connection in its own task, until the future is dropped. Each connection holds one of the permits.
pub(super) async fn serve_connections<F>(
    mut listener: Box<dyn RelayListener>,
    permits: Arc<Semaphore>,
    tracker: &ConnectionTracker,
    serve: impl Fn(BoxedRelayStream, SocketAddr) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        // At the connection limit, clients wait in the listener's backlog.
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, from)) => {
                let serving = serve(stream, from);
                let registration = tracker.0.subscribe();

                tokio::spawn(async move {
                    let _permit = permit;
                    let _registration = registration;
                    serving.await;
                });
            }
            Err(error) => {
                log::warn!(%error, "cannot accept a connection");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}
