//! The outbound side of the proxy. Local programs connect in plaintext, and the proxy connects to an instance of the
//! upstream over mTLS. It verifies the upstream's certificate before it sends any data, and resets the connection when
//! that certificate is no longer valid.

use std::{sync::Arc, time::Duration};

use carrack_base::{
    log,
    network::relay::{BoxedRelayStream, RelayListener, RelayNetwork},
    tls::mesh::{ExpectedPeer, MeshDialer},
};
use tokio::{sync::Semaphore, time::sleep};

use super::{
    CONNECTIONS_MAX, Upstream, UpstreamTarget,
    agent::SharedAgent,
    endpoints::{Endpoints, Selection},
    metered::Metered,
    metrics::{Direction, Outcome, ProxyMetrics},
    relay::relay,
};

/// Delay before retrying after an `accept` error.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The listener of one upstream.
pub(super) struct Outbound {
    agent: SharedAgent,
    /// The upstream's name in logs and metrics: a service name in the local trust domain, or a full SPIFFE ID.
    name: String,
    dialer: MeshDialer,
    endpoints: Arc<Endpoints>,
    metrics: Arc<ProxyMetrics>,
}

impl Outbound {
    pub(super) fn new(
        agent: SharedAgent,
        upstream: Upstream,
        network: Arc<dyn RelayNetwork>,
        metrics: Arc<ProxyMetrics>,
    ) -> Arc<Self> {
        let name = upstream.target.to_string();
        let dialer = agent.mesh().dialer(match upstream.target {
            UpstreamTarget::Service(service) => ExpectedPeer::Service(service),
            UpstreamTarget::Id(id) => ExpectedPeer::Id(id),
        });
        let endpoints = Endpoints::new(network, &upstream.remotes, Selection::RoundRobin);
        Arc::new(Self { agent, name, dialer, endpoints, metrics })
    }

    /// Serves local programs until the future is dropped.
    pub(super) async fn run(self: Arc<Self>, mut listener: Box<dyn RelayListener>) {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            // At the connection limit, programs wait in the listener's backlog.
            let place = places.clone().acquire_owned().await;
            match listener.accept().await {
                Ok((stream, _)) => {
                    let outbound = self.clone();
                    tokio::spawn(async move {
                        let _place = place;
                        outbound.serve(stream).await;
                    });
                }
                Err(error) => {
                    log::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(&self, program: BoxedRelayStream) {
        let (name, metrics) = (self.name.as_str(), &self.metrics);
        let (mut service, peer) = match self.endpoints.connect(|stream| self.dialer.connect(stream)).await {
            Ok(connected) => connected,
            Err(error) => {
                metrics.count(Direction::Out, name, Outcome::Refused);
                log::warn!(service = name, %error, "cannot connect to an upstream service");
                return;
            }
        };
        metrics.count(Direction::Out, name, Outcome::Allowed);
        let _open = metrics.track_open(Direction::Out, name);
        let mut program = Metered::new(program, metrics.bytes(Direction::Out, name));
        tokio::select! {
            // A revocation that arrived during the handshake must be seen before the first byte is relayed.
            biased;
            reason = self.agent.mesh().wait_until_distrusted(&peer) => {
                log::warn!(service = name, reason, "resetting a connection because the upstream is no longer trusted");
                metrics.count(Direction::Out, name, Outcome::Ended);
            }
            // An expired certificate cannot be revoked, so a connection must not outlive it.
            () = self.agent.sleep_until(peer.not_after) => {
                log::info!(service = name, "resetting a connection because the upstream's certificate has expired");
            }
            relayed = relay(&mut program, &mut *service) => if let Err(error) = relayed {
                log::debug!(service = name, %error, "a connection to an upstream service ended with an error");
            }
        }
    }
}
