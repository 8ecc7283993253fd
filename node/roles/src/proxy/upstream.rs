//! Other services, for the programs of this host: they connect in plain text, and the proxy shows their leaf to the service that was named, and to
//! no other.

use std::{io, sync::Arc, time::Duration};

use carrack_host::{
    log,
    network::{Listen, Network},
    tls::mesh::MeshDialer,
};
use carrack_raft::ports::BoxedStream;
use tokio::{io::copy_bidirectional_with_sizes, sync::Semaphore, time::sleep};

use super::{
    CONNECTIONS_MAX, COPY_BYTES, Upstream, connect,
    metered::Metered,
    metrics::{Direction, Outcome, ProxyMetrics},
};

/// After the system has refused to accept.
const PAUSE: Duration = Duration::from_millis(100);

/// Serves the programs of this host until it is dropped.
pub(super) async fn run(
    mut listener: Box<dyn Listen>,
    network: Arc<dyn Network>,
    upstream: Upstream,
    dialer: MeshDialer,
    metrics: Arc<ProxyMetrics>,
) {
    let (places, upstream) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Arc::new(upstream));
    loop {
        // While there is none, programs wait in the listener's backlog.
        let place = places.clone().acquire_owned().await;
        match listener.accept().await {
            Ok((stream, _)) => {
                let (upstream, dialer, metrics) = (upstream.clone(), dialer.clone(), metrics.clone());
                let network = network.clone();
                tokio::spawn(async move {
                    let _place = place;
                    let name = upstream.service.to_string();
                    if let Err(error) = serve(stream, &*network, &upstream, &dialer, &metrics).await {
                        metrics.count(Direction::Out, &name, Outcome::Refused);
                        log::warn!(service = name, remote = upstream.remote, %error, "a connection to a service has failed");
                    }
                });
            }
            Err(error) => {
                log::warn!(%error, "a connection could not be accepted");
                sleep(PAUSE).await;
            }
        }
    }
}

async fn serve(
    program: BoxedStream,
    network: &dyn Network,
    upstream: &Upstream,
    dialer: &MeshDialer,
    metrics: &Arc<ProxyMetrics>,
) -> io::Result<()> {
    let name = upstream.service.to_string();
    let mut service = dialer.connect(connect(network, &upstream.remote).await?).await?;
    metrics.count(Direction::Out, &name, Outcome::Allowed);
    let _open = metrics.opened(Direction::Out, &name);
    let mut program = Metered::new(program, metrics.bytes(Direction::Out, &name));
    // Either side may end as it likes.
    if let Err(error) = copy_bidirectional_with_sizes(&mut program, &mut service, COPY_BYTES, COPY_BYTES).await {
        log::debug!(service = name, %error, "a connection to a service has ended");
    }
    Ok(())
}
