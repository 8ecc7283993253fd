//! The accept loop of the proxy's listeners and of the gateway.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use carrack_base::{
    log,
    network::relay::{BoxedRelayStream, RelayListener},
};
use tokio::{sync::Semaphore, time::sleep};

/// Delay before retrying after an `accept` error.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves each connection in its own task, until the future is dropped. Each connection holds one of the permits.
pub(super) async fn serve_connections<F>(
    mut listener: Box<dyn RelayListener>,
    permits: Arc<Semaphore>,
    serve: impl Fn(BoxedRelayStream, SocketAddr) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        // At the connection limit, clients wait in the listener's backlog.
        let permit = permits.clone().acquire_owned().await;
        match listener.accept().await {
            Ok((stream, from)) => {
                let serving = serve(stream, from);
                tokio::spawn(async move {
                    let _permit = permit;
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
