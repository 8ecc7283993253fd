//! Authorizes the mTLS clients of both inbound listeners, and forwards their data for as long as they stay allowed.

use std::{io, sync::Arc};

use carrack_authority::spiffe::Name;
use carrack_base::{grpc_client::failure_reason, log, transparent::MeshCache};

use super::open_connections::{OpenConnection, OpenConnections};
use crate::{
    agent::SharedAgent,
    health::Health,
    http::HttpPort,
    metered::Metered,
    metrics::ProxyMetrics,
    network::BoxedRelayStream,
    record::{ConnectionRecord, Refusal},
    relay::Relay,
};

pub(crate) struct InboundClients {
    pub(crate) agent: SharedAgent,
    pub(crate) service: Name,
    pub(crate) connections: OpenConnections,
    pub(crate) metrics: Arc<ProxyMetrics>,
    pub(crate) health: Arc<Health>,
}

/// The reason why a connection closes, other than an error.
pub(crate) enum Ending {
    Closed,
    /// The proxy must reset the connection for this reason.
    Denied(String),
}

impl InboundClients {
    pub(crate) fn new(
        agent: SharedAgent,
        service: Name,
        mesh: Arc<MeshCache>,
        metrics: Arc<ProxyMetrics>,
        health: Arc<Health>,
    ) -> Arc<Self> {
        let connections = OpenConnections::new(agent.clone(), service.clone(), mesh);
        Arc::new(Self { agent, service, connections, metrics, health })
    }

    /// Probes the agent, and authorizes all open connections again after each change, until the future is dropped.
    pub(crate) async fn watch_agent(self: Arc<Self>) {
        tokio::join!(
            self.connections.reauthorize_on_change(&self.health),
            self.health.authorization.run(|| self.agent.probe_authorization(&self.service)),
        );
    }

    /// Requests the first decision for a connection. `name` is the client's SPIFFE ID.
    pub(crate) async fn authorize(&self, open: &OpenConnection, name: &str) -> Result<(), Refusal> {
        match self.connections.authorize(open).await {
            Ok(None) => Ok(()),
            Ok(Some(reason)) => {
                log::info!(client = name, reason, "denied a client connection");
                Err(Refusal::Denied(reason))
            }
            Err(status) => {
                let reason = failure_reason(&status);
                log::warn!(
                    client = name,
                    reason,
                    "rejected a client connection, because the agent returned no authorization decision"
                );

                // This client's certificate may have caused the error, so only a probe can mark the agent as down.
                self.health.authorization.request_probe();
                Err(Refusal::Undecided(reason))
            }
        }
    }

    /// Forwards an authorized connection until it closes, is denied, or its certificate expires.
    pub(crate) async fn serve(
        &self,
        client: BoxedRelayStream,
        program: BoxedRelayStream,
        open: &Arc<OpenConnection>,
        record: &ConnectionRecord<'_>,
        http: Option<&Arc<HttpPort>>,
    ) -> io::Result<()> {
        let (program, _open) = record.meter(program);
        let name = record.name();

        let mut denial = open.denial.subscribe();
        let ending = tokio::select! {
            // A denial that arrived while the proxy was connecting must be seen before the first byte is relayed.
            biased;
            // This cannot fail, because `open` owns the sender.
            Ok(reason) = denial.wait_for(Option::is_some) => Ending::Denied(reason.clone().unwrap_or_default()),
            // The proxy's own check does not depend on a response from the agent.
            reason = self.agent.mesh().wait_until_distrusted(&open.peer) => Ending::Denied(reason),
            () = self.agent.sleep_until(open.peer.not_after) => {
                log::info!(client = name, "closing a connection because the client's certificate has expired; the client must reconnect \
                     with its current certificate");
                return Ok(());
            }
            ending = forward(client, program, Some(open), http) => ending?,
        };

        if let Ending::Denied(reason) = ending {
            log::info!(client = name, reason, "closing an open connection because the client is now denied");
            record.ended();
        }
        Ok(())
    }
}

/// Relays bytes, or HTTP requests on a declared port. `open` is `None` for a plaintext client.
pub(crate) async fn forward(
    mut client: BoxedRelayStream,
    mut program: Metered,
    open: Option<&Arc<OpenConnection>>,
    http: Option<&Arc<HttpPort>>,
) -> io::Result<Ending> {
    if let Some(http) = http {
        return Box::pin(http.serve(client, Box::new(program), open.cloned())).await;
    }

    Relay::new(&mut *client, &mut program).run().await?;
    Ok(Ending::Closed)
}
