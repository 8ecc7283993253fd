//! Invariant: a revoked server of a secondary cannot stop the primary by claiming that its datacenter was promoted.
//! Source: docs/reference/datacenters.md, "Revoked servers".

use std::sync::Arc;

use carrack_proto::server::{SupersedeRequest, reports_client::ReportsClient};
use carrack_server::context::ServerContext;
use futures::FutureExt;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::{client::channel, trace::Kind, workloads::RESPONSE_TIMEOUT, world::shared::RunContext};

const NAME: &str = "revoked_server_cannot_fence";
const WAN_PORT: u16 = 8302;

/// The attacker's connection to the primary, with the key of a secondary's server. The attacker opens it before the
/// revocation, because TLS rejects that server as soon as its datacenter has removed it.
pub(crate) struct StolenConnection(pub(crate) Channel);

impl StolenConnection {
    pub(crate) async fn open(shared: &RunContext, server: Arc<ServerContext>, primary: usize) -> Result<Self, String> {
        let leader = shared.oldest_leader(primary).ok_or("the primary has no leader")?;
        let dial = move || {
            let dialer = server.cluster.peer_discovery.dialer.clone();
            let address = format!("{leader}:{WAN_PORT}");
            async move { dialer.dial_unverified(&address).await.map(|(stream, _)| stream) }.boxed()
        };

        channel(dial).await.map(Self).map_err(|status| status.message().to_owned())
    }

    /// Claims a promotion, after the operator has revoked the server `host`.
    pub(crate) async fn claim_promotion(self, shared: &RunContext, host: &str) {
        match timeout(RESPONSE_TIMEOUT, ReportsClient::new(self.0).supersede(SupersedeRequest::default())).await {
            Ok(Ok(_)) => {
                shared.violate(NAME, format!("the primary accepts a promotion from the revoked server {host}"))
            }
            Ok(Err(status)) => {
                shared.note(host, Kind::Client, format!("the promotion claim fails: {}", status.message()))
            }
            Err(_) => shared.note(host, Kind::Client, "the promotion claim times out".to_owned()),
        }
    }
}
