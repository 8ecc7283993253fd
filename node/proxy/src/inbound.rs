//! The inbound side of the proxy. Each client presents its leaf, and the agent authorizes the connection. Open
//! connections are authorized again whenever the data behind the decision changes.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::spiffe::Name;
use carrack_base::{
    log,
    network::relay::{BoxedRelayStream, RelayListener},
    tls::mesh::MeshPeer,
};
use futures::TryFutureExt;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    time::sleep,
};

use crate::{
    CONNECTIONS_MAX,
    accept::{ConnectionTracker, serve_connections},
    agent::SharedAgent,
    application::Application,
    health::{Health, Unavailable},
    metered::Metered,
    metrics::{Direction, Outcome, ProxyMetrics},
    relay::Relay,
};

/// Delay before retrying after a failed request to the agent.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A client connection that is established or waiting for authorization.
struct OpenConnection {
    peer: MeshPeer,
    /// The reason for closing the connection. Empty while it may stay open.
    close_reason: watch::Sender<String>,
}

/// The listener through which other services reach the local program.
pub(super) struct Inbound {
    agent: SharedAgent,
    service: Name,
    to: String,
    application: Application,
    open: Mutex<BTreeMap<u64, Arc<OpenConnection>>>,
    next_number: AtomicU64,
    metrics: Arc<ProxyMetrics>,
    health: Arc<Health>,
}

/// A guard that removes a connection from the set of open connections when dropped.
struct ConnectionGuard<'a> {
    inbound: &'a Inbound,
    number: u64,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.inbound.open.lock().remove(&self.number);
    }
}

impl Inbound {
    pub(super) fn new(
        agent: SharedAgent,
        service: Name,
        application: Application,
        to: String,
        metrics: Arc<ProxyMetrics>,
        health: Arc<Health>,
    ) -> Arc<Self> {
        Arc::new(Self {
            agent,
            service,
            to,
            application,
            open: Mutex::default(),
            next_number: AtomicU64::new(0),
            metrics,
            health,
        })
    }

    /// Probes the agent and the application, until the future is dropped.
    pub(super) async fn run_health_checks(self: Arc<Self>) {
        tokio::join!(
            self.health.authorization.run(|| self.agent.probe_authorization(&self.service)),
            self.health.application.run(|| self.application.probe().map_ok(drop)),
        );
    }

    /// Accepts clients until the future is dropped. Open connections continue after that.
    pub(super) async fn accept(self: Arc<Self>, listener: Box<dyn RelayListener>, tracker: ConnectionTracker) {
        let serve = |stream, from| {
            let inbound = self.clone();
            async move {
                if let Err(error) = inbound.serve(stream).await {
                    log::debug!(%from, %error, "an inbound connection failed");
                }
            }
        };
        serve_connections(listener, Arc::new(Semaphore::new(CONNECTIONS_MAX)), &tracker, serve).await;
    }

    async fn serve(&self, stream: BoxedRelayStream) -> io::Result<()> {
        // Proxies, gateways and Envoy try another instance after a reset that precedes the ServerHello. A gateway would
        // forward a TLS alert to its client instead.
        self.check_health().await.map_err(io::Error::other)?;

        let accepted = self.agent.mesh().accept(stream).await;
        let (mut client, peer) = accepted.inspect_err(|_| self.metrics.count(Direction::In, "", Outcome::Refused))?;
        let name = peer.id.to_string();

        // Register the connection before authorizing it, so that a concurrent change is not missed.
        let open = Arc::new(OpenConnection { peer, close_reason: watch::Sender::new(String::new()) });
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(number, open.clone());
        let _registration = ConnectionGuard { inbound: self, number };

        let outcome = self.authorize(&open.peer, &name).await;
        self.metrics.count(Direction::In, &name, outcome);
        if outcome != Outcome::Allowed {
            return Ok(());
        }

        let program = self.application.connect().await.inspect_err(|error| {
            log::warn!(to = self.to, %error, "cannot connect to the application behind this proxy");
            self.health.application.mark_down(error);
        })?;
        let mut program = Metered::new(program, self.metrics.bytes(Direction::In, &name));
        let _open = self.metrics.track_open(Direction::In, &name);

        let relay = Relay::new(&mut *client, &mut program);
        let mut close_reason = open.close_reason.subscribe();
        let reason = tokio::select! {
            // A denial that arrived while the proxy was connecting must be seen before the first byte is relayed.
            biased;
            // This cannot fail, because `open` owns the sender.
            Ok(reason) = close_reason.wait_for(|reason| !reason.is_empty()) => reason.clone(),
            // The agent does not verify a federation partner's leaf that has no intermediates, so the proxy checks the
            // trust bundle itself.
            reason = self.agent.mesh().wait_until_distrusted(&open.peer) => reason,
            () = self.agent.sleep_until(open.peer.not_after) => {
                log::info!(client = name, "closing a connection because the client's certificate has expired; the client must reconnect \
                     with its current certificate");
                return Ok(());
            }
            relayed = relay.run() => return relayed,
        };

        log::info!(client = name, reason, "closing an open connection because the client is now denied");
        self.metrics.count(Direction::In, &name, Outcome::Ended);
        Ok(())
    }

    async fn check_health(&self) -> Result<(), Unavailable> {
        self.health.check_dependencies().await.inspect_err(|reason| {
            let outcome = match reason {
                Unavailable::Agent => Outcome::Undecided,
                Unavailable::CertificateExpired(_) => Outcome::Refused,
                Unavailable::Application | Unavailable::Starting | Unavailable::Draining => Outcome::Unavailable,
            };
            self.metrics.count(Direction::In, "", outcome);
        })
    }

    async fn authorize(&self, peer: &MeshPeer, name: &str) -> Outcome {
        match self.agent.authorize(&self.service, peer, false).await {
            Ok(verdict) if verdict.is_allowed => Outcome::Allowed,
            Ok(verdict) => {
                log::info!(client = name, reason = verdict.reason, "denied a client connection");
                Outcome::Denied
            }
            Err(status) => {
                log::warn!(
                    client = name,
                    reason = status.message(),
                    "rejected a client connection, because the agent returned no authorization decision"
                );

                // This client's certificate may have caused the error, so only a probe can mark the agent as down.
                self.health.authorization.request_probe();
                Outcome::Undecided
            }
        }
    }

    /// Authorizes all open connections again whenever the agent reports a change.
    pub(super) async fn reauthorize_on_change(self: Arc<Self>) {
        loop {
            if let Ok(mut changes) = self.agent.changes(&self.service).await {
                while let Ok(Some(_)) = changes.message().await {
                    while !self.reauthorize_all().await {
                        sleep(RETRY_DELAY).await;
                    }
                }
            }

            // The agent may have exited.
            self.health.authorization.request_probe();
            sleep(RETRY_DELAY).await;
        }
    }

    /// Closes the connections that are now denied. Returns whether the agent made a decision for every connection.
    async fn reauthorize_all(&self) -> bool {
        // Connections with the same leaf get the same decision.
        let mut by_leaf: BTreeMap<Vec<u8>, Vec<Arc<OpenConnection>>> = BTreeMap::new();
        for open in self.open.lock().values() {
            let leaf = open.peer.chain.first().map(|leaf| leaf.as_bytes().to_vec()).unwrap_or_default();
            by_leaf.entry(leaf).or_default().push(open.clone());
        }

        let mut all_decided = true;
        for connections in by_leaf.into_values() {
            match self.agent.authorize(&self.service, &connections[0].peer, true).await {
                Ok(verdict) if verdict.is_allowed => {}
                Ok(verdict) => {
                    connections.iter().for_each(|open| drop(open.close_reason.send_replace(verdict.reason.clone())))
                }
                Err(_) => all_decided = false,
            }
        }
        all_decided
    }
}
